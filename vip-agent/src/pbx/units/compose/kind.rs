//! Presents a Compose project as a kind of unit.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use holdfast_config::{Unit, UnitControl};
use holdfast_health::status::parity::OpenFiles;
use vip_agent_core::{Intervention, Observation, Reported, Seen, Verb};

use super::Compose;
use super::driver::Message;
use super::owner::{Command, Mode, Reply};
use crate::error::Result;
use crate::pbx::units::freezer::Freezer;
use crate::pbx::units::kind::{self, Reporter, UnitKind};
use crate::pbx::units::packages;

#[async_trait]
impl UnitKind for Compose {
    fn reconfigure(&self, unit: &Unit) {
        self.send(Message::Reconfigure(unit.clone().into()));
    }

    /// Begins to start the whole project. The checks show how each service fares.
    async fn start(&self) -> Result<()> {
        self.ask(Command::Start).await.map(drop)
    }

    async fn restart_part(&self, verb: Verb) -> Result<()> {
        let restart = match verb {
            Verb::RestartService(id) => Command::Restart(id, Mode::Restart),
            Verb::RestartServiceGracefully(id) => Command::Restart(id, Mode::GracefulRestart),
            _ => return Err(kind::only_as_a_whole()),
        };
        self.ask(restart).await.map(drop)
    }

    /// The owner knows the stop timeout from the unit's settings.
    async fn stop(&self, _within: Duration) -> Result<()> {
        self.ask(Command::Stop).await.map(drop)
    }

    async fn kill(&self) -> Result<()> {
        Compose::kill(self).await
    }

    async fn freeze(&self, freezer: &Freezer) -> Result<()> {
        Compose::freeze(self, |cgroups| kind::freeze_all(freezer, cgroups)).await
    }

    /// A container that is about to run counts too. A hold depends on this, so the kernel is asked first.
    async fn runs(&self) -> Result<bool> {
        Ok(Compose::cgroups(self).is_some() || matches!(self.ask(Command::Runs).await?, Reply::Runs(true)))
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
        // An update of Docker's package restarts the engine, which stops all containers.
        if observation.engine_error.is_some() && packages::is_updating().await {
            for service in observation
                .services
                .iter_mut()
                .filter(|service| service.fault.is_some())
            {
                service.intervention.get_or_insert(Intervention::Update);
            }
        }
        if observation.reported == Reported::Seen(Seen::Running) {
            observation.is_script_at_work = self.is_script_at_work().await;
        }
    }

    async fn cgroups(&self) -> Result<Option<Vec<PathBuf>>> {
        Ok(Compose::cgroups(self))
    }

    /// This fails while Docker cannot list containers.
    async fn critical_cgroups(&self, settings: &Unit) -> Result<Option<Vec<PathBuf>>> {
        let UnitControl::Compose(compose) = &settings.control else {
            return Ok(None);
        };
        let mut ids = Vec::new();
        for container in self.list().await?.iter() {
            if container.service.as_ref().is_some_and(|name| compose.is_critical(name)) {
                ids.push(container.id.clone());
            }
        }
        Ok(self.host.cgroups(&ids))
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
