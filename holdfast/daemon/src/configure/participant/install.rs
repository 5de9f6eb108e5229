//! Installs the configuration on which the cluster has decided, even if the node that coordinated the change is gone.

use std::time::Duration;

use holdfast_config::edit::{self, Replacement};
use holdfast_config::{ConfigError, text};
use holdfast_replicator::register::configuration::{self, Decision};
use holdfast_storage::error::chain;
use holdfast_system::escape;
use parking_lot::Mutex;
use tonic::Status;

use super::ParticipantService;

const RETRY_AFTER: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct State {
    /// The id of the decision that was installed last, and the path of its backup. The lock is held during an
    /// installation.
    last: tokio::sync::Mutex<(u64, String)>,
    fault: Mutex<Option<String>>,
}

impl ParticipantService {
    /// Returns why the last decision is not installed.
    pub(crate) fn fault(&self) -> Option<String> {
        self.installs.fault.lock().clone()
    }

    pub(crate) async fn follow_decisions(self) {
        let mut changes = self.register.changes();
        loop {
            // The error can be ignored here, because `fault` reports it to the status.
            let _ = self.install_pending().await;
            let _ = tokio::time::timeout(RETRY_AFTER, changes.changed()).await;
        }
    }

    /// Installs the decision of this transaction unless it is already installed, and returns the path of the backup.
    pub(super) async fn install_now(&self, id: u64) -> Result<String, Status> {
        let read = holdfast_replicator::register::read(&*self.register).await;
        self.install_pending().await?;
        match (&*self.installs.last.lock().await, read) {
            ((installed, backup), _) if *installed == id => Ok(backup.clone()),
            (_, Err(_)) => Err(Status::unavailable(
                "it has lost its quorum, and installs the change when that returns",
            )),
            (_, Ok(())) => Err(Status::aborted(
                "its daemon was restarted, or another change has followed",
            )),
        }
    }

    async fn install_pending(&self) -> Result<(), Status> {
        let mut last = self.installs.last.lock().await;
        let Ok(Some(decision)) = configuration::pending(&*self.register).await else {
            return Ok(());
        };
        let id = decision.id;
        let install = move |this: &Self| {
            let backup = this.install(&decision)?;
            if backup.is_some() {
                this.adopt_classes();
            }
            Ok(backup)
        };
        let installed = self.blocking(install).await;
        *self.installs.fault.lock() = installed.as_ref().err().map(|why| why.message().to_owned());
        if let Some(backup) = installed?.into_inner() {
            configuration::mark_installed(&*self.register, id);
            self.agent.request_reload();
            *last = (id, backup);
        }
        Ok(())
    }

    /// Returns the path of the backup, or `None` if another transaction has staged a file and must end first.
    fn install(&self, decision: &Decision) -> Result<Option<String>, Status> {
        let mut open = self.open();
        let replacement = match open.take_if(|open| open.id == decision.id) {
            Some(prepared) => prepared.replacement,
            None if open.is_some() => return Ok(None),
            None => self.stage_shared_settings(&decision.text)?,
        };
        let Some(replacement) = replacement else {
            return Ok(Some(String::new()));
        };
        let backup = replacement
            .commit()
            .map_err(|error| self.file_error("replace", &error))?;
        tracing::info!("`holdfast config apply` replaced the configuration file");
        Ok(Some(escape::path(backup)))
    }

    /// Stages the shared settings of a change that was decided without this node. Warnings do not stop the change,
    /// because the cluster has already decided.
    fn stage_shared_settings(&self, source: &str) -> Result<Option<Replacement>, Status> {
        let file = &self.local.config.file;
        let original = text::read_bytes(file).map_err(|error| self.file_error("read", &error))?;
        let present = text::decode(&original);
        let invalid = |error: ConfigError| Status::failed_precondition(chain(&error.without_secrets()));
        let text = edit::with_shared(file, &present, source).map_err(invalid)?;
        holdfast_config::parse_without_keys(file, &text).map_err(invalid)?;
        let staged = (text != present).then(|| Replacement::prepare(file, original, &text));
        staged
            .transpose()
            .map_err(|error| self.file_error("write a copy of", &error))
    }
}
