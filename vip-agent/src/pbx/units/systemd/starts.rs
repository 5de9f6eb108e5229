//! Decides whether a service may start, whoever has requested that start.
//!
//! Before each start, a *helper* service connects to the agent. The agent grants or withdraws the *permit*, which is
//! the file without which systemd skips the start (see `permit`).

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tracing::{info, warn};
use vip_agent_core::{Requester, Starts};

use super::Service;
use crate::error::{Error, Result};
use crate::pbx::units::kind::Reporter;

/// How long a request waits for a new agent to learn its role.
const ROLE_KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// A killed process of the previous run lasts longer only if it is stuck in the kernel.
const PREVIOUS_RUN_GONE_WITHIN: Duration = Duration::from_secs(30);
const LISTEN_AGAIN: Duration = Duration::from_secs(5);

impl Service {
    /// Keeps the service's permit up to date, and reports each skipped start that somebody has requested by name.
    pub(super) async fn watch_starts(&self, reporter: &Reporter) {
        if super::is_booted() {
            tokio::join!(self.withdraw_permits(), self.keep_answering(reporter));
        }
    }

    /// Withdraws the permit whenever the role or an order forbids starts. It never grants one.
    async fn withdraw_permits(&self) {
        let permit = &self.systemd.permit;
        let mut role_states = self.unit.cluster.role_states();
        role_states.mark_changed();
        while role_states.changed().await.is_ok() {
            if let Err(error) = permit.set(|| self.may_have_permit() && permit.file().exists()) {
                warn!(unit = self.unit.name, %error, "cannot withdraw its permit");
            }
        }
    }

    async fn keep_answering(&self, reporter: &Reporter) {
        while let Err(error) = self.answer_helpers(reporter).await {
            warn!(unit = self.unit.name, %error, "cannot hear of its starts");
            tokio::time::sleep(LISTEN_AGAIN).await;
        }
    }

    /// Answers one helper after the other, and returns only after an error.
    async fn answer_helpers(&self, reporter: &Reporter) -> std::io::Result<()> {
        let listener = self.systemd.permit.listen()?;
        loop {
            let (mut helper, _) = listener.accept().await?;
            let mut answer = "may start".to_owned();
            if let Some(requester) = self.systemd.requester().await
                && let Err(error) = self.prepare_start(requester).await
            {
                answer = format!("is skipped, because {}", error.sentence());
                info!(unit = self.unit.name, ?requester, "a start {answer}");
                self.systemd.permit.set(|| false)?;
                self.systemd.note_skip().await;
                if requester == Requester::ByName {
                    reporter.start_skipped();
                }
            }
            // The helper may have been stopped meanwhile.
            let _ = helper.write_all(answer.as_bytes()).await;
        }
    }

    /// Grants the permit, or returns why the start must be skipped.
    async fn prepare_start(&self, requester: Requester) -> Result<()> {
        let unit = &self.unit;
        // For its own start, the agent has made the checks below before it granted the permit.
        if requester == Requester::Agent && self.systemd.permit.file().exists() {
            return Ok(());
        }
        let mut role_states = unit.cluster.role_states();
        let role_known = role_states.wait_for(|role_state| role_state.starts != Starts::Unknown);
        drop(tokio::time::timeout(ROLE_KNOWN_WITHIN, role_known).await);
        if let Some(why) = unit.cluster.role_state().refuses_start(&unit.name, requester) {
            return Err(Error::unhealthy(why));
        }
        // The start goes on if systemd does not answer, because skipping it would leave the service down for certain.
        let _ = tokio::time::timeout(PREVIOUS_RUN_GONE_WITHIN, self.end_previous_run()).await;
        unit.binds.prepare(&unit.name).await?;
        let may_upgrade = requester == Requester::ByName;
        unit.version
            .check_request(&unit.settings.get(), &unit.environment, may_upgrade)
            .await?;
        self.grant_permit()
    }

    /// Lets the service start, unless the role or an order has forbidden that meanwhile.
    pub(super) fn grant_permit(&self) -> Result<()> {
        if !super::is_booted() {
            return Ok(());
        }
        let permit = &self.systemd.permit;
        permit
            .set(|| self.may_have_permit())
            .map_err(Error::io(format!("creating {}", permit.file().display())))
    }

    fn may_have_permit(&self) -> bool {
        self.unit.cluster.role_state().starts != Starts::Forbidden
    }
}
