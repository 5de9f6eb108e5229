//! Presents a Compose project as a kind of unit.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::status::parity::OpenFiles;
use vip_agent_core::{Observation, Reported, Seen, Verb};

use super::{Compose, Mode};
use crate::error::Result;
use crate::pbx::units::freezer::Freezer;
use crate::pbx::units::kind::{self, Reporter, UnitKind};

#[async_trait]
impl UnitKind for Compose {
    fn reconfigure(&self, unit: &Unit) {
        Compose::reconfigure(self, unit);
    }

    async fn start(&self) -> Result<()> {
        Compose::start(self).await
    }

    async fn restart_part(&self, verb: Verb) -> Result<()> {
        match verb {
            Verb::RestartService(id) => self.restart_service(id, Mode::Restart).await,
            Verb::RestartServiceGracefully(id) => self.restart_service(id, Mode::GracefulRestart).await,
            _ => Err(kind::only_as_a_whole()),
        }
    }

    /// The owner knows the stop timeout from the unit's settings.
    async fn stop(&self, _within: Duration) -> Result<()> {
        Compose::stop(self).await
    }

    async fn kill(&self) -> Result<()> {
        Compose::kill(self).await
    }

    async fn freeze(&self, freezer: &Freezer) -> Result<()> {
        Compose::freeze(self, |cgroups| kind::freeze_all(freezer, cgroups)).await
    }

    async fn runs(&self) -> Result<bool> {
        Compose::runs(self).await
    }

    async fn observe(&self) -> Observation {
        match self.check().await {
            Ok(check) => Observation {
                services: check.services,
                ..check.seen.into()
            },
            Err(error) => self.without_answer(&error),
        }
    }

    async fn add_history(&self, observation: &mut Observation) {
        observation.engine_error = self.engine_error();
        self.add_interventions(&mut observation.services).await;
        if observation.reported == Reported::Seen(Seen::Running) {
            observation.is_script_at_work = self.is_script_at_work().await;
        }
    }

    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        Ok(Compose::cgroups(self))
    }

    async fn critical_cgroups(&self, settings: &Unit) -> Result<Option<Vec<PathBuf>>> {
        let UnitControl::Compose(compose) = &settings.control else {
            return Ok(None);
        };
        self.cgroups_of_critical_services(compose).await
    }

    /// Each service has its own limit, which the survey reports.
    async fn open_files(&self) -> Option<OpenFiles> {
        None
    }

    async fn watch(&self, reporter: Reporter) {
        self.report_interventions(move |service, request| reporter.intervened(Some(service), request));
    }

    fn as_compose(&self) -> Option<&Compose> {
        Some(self)
    }
}
