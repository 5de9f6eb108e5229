//! Decides about each start of a unit's systemd service, whoever has asked for it.

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tracing::{info, warn};
use vip_agent_core::internal::Starts;

use super::{Control, Runner};
use crate::error::{Error, Result};
use crate::pbx::units::systemd::{self, Requester, Systemd};

/// A new agent has learned its role by then.
const ROLE_KNOWN_WITHIN: Duration = Duration::from_secs(5);
const LISTEN_AGAIN: Duration = Duration::from_secs(5);

/// Returns why the role or an order forbids the start. `is_stopped` tells whether a stop through systemd is in force.
fn refusal(starts: Starts, is_stopped: bool, requester: Requester) -> Option<&'static str> {
    match (starts, requester) {
        (Starts::Unknown | Starts::Forbidden, _) => Some("this node is not active, or Holdfast keeps the PBX down"),
        (_, Requester::Automatic) if is_stopped || starts == Starts::ByHand => Some("an operator has stopped it"),
        _ => None,
    }
}

impl Runner {
    /// Keeps the service's permit up to date, and reports each skipped start that somebody has requested by name.
    pub(crate) async fn watch_starts(&self, report_skip: impl Fn()) {
        let (Control::Systemd(service), true) = (&self.control, systemd::is_booted()) else {
            return;
        };
        let withdraw = async {
            let mut mandates = self.cluster.mandates();
            mandates.mark_changed();
            while mandates.changed().await.is_ok() {
                let is_kept = || self.cluster.mandate().starts != Starts::Forbidden && service.permit.file().exists();
                if let Err(error) = service.permit.set(is_kept) {
                    warn!(unit = self.name, %error, "cannot withdraw its permit");
                }
            }
        };
        let answer = async {
            while let Err(error) = self.answer_helpers(service, &report_skip).await {
                warn!(unit = self.name, %error, "cannot hear of its starts");
                tokio::time::sleep(LISTEN_AGAIN).await;
            }
        };
        tokio::join!(withdraw, answer);
    }

    async fn answer_helpers(&self, service: &Systemd, report_skip: impl Fn()) -> std::io::Result<()> {
        let listener = service.permit.listen()?;
        loop {
            let (mut helper, _) = listener.accept().await?;
            let mut answer = "may start".to_owned();
            if let Some(requester) = service.requester().await
                && let Err(error) = self.decide_start(service, requester).await
            {
                answer = format!("is skipped, because {}", error.sentence());
                info!(unit = self.name, ?requester, "a start {answer}");
                service.permit.set(|| false)?;
                service.note_skip().await;
                if requester == Requester::ByName {
                    report_skip();
                }
            }
            // The helper may have been stopped meanwhile.
            let _ = helper.write_all(answer.as_bytes()).await;
        }
    }

    async fn decide_start(&self, service: &Systemd, requester: Requester) -> Result<()> {
        if requester == Requester::Agent && service.permit.file().exists() {
            return Ok(());
        }
        let mut mandates = self.cluster.mandates();
        drop(tokio::time::timeout(ROLE_KNOWN_WITHIN, mandates.wait_for(|it| it.starts != Starts::Unknown)).await);
        let is_stopped = self.cluster.mandate().stops.contains(&self.name);
        if let Some(why) = refusal(self.cluster.mandate().starts, is_stopped, requester) {
            return Err(Error::Unhealthy { what: why.to_owned() });
        }
        self.binds.prepare(&self.name).await?;
        let may_upgrade = requester == Requester::ByName;
        self.version
            .check_request(&self.settings.get(), &self.environment, may_upgrade)
            .await?;
        self.grant_permit()
    }

    /// Lets the service start, unless the role or an order has forbidden that meanwhile.
    pub(super) fn grant_permit(&self) -> Result<()> {
        let (Control::Systemd(service), true) = (&self.control, systemd::is_booted()) else {
            return Ok(());
        };
        let granted = service
            .permit
            .set(|| self.cluster.mandate().starts != Starts::Forbidden);
        granted.map_err(|source| Error::Io {
            doing: format!("creating {}", service.permit.file().display()),
            source,
        })
    }
}
