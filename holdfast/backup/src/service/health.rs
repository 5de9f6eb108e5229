//! Records the health of the backup job that ships with Holdfast. The records are stored in the register with the
//! operator's orders, so they survive restarts.

use std::sync::Arc;

use holdfast_cluster::node::orders::Register;
use holdfast_health::status::{Key, Pair, jobs, orders};
use holdfast_proto::snapshot::backups_server::{Backups, BackupsServer};
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_proto::snapshot::{RecordAnswer, RecordRequest};
use holdfast_replicator::register::{self, Environment as _};
use tonic::{Request, Response, Status};

/// The maximum length of a recorded failure. It is limited because every status message carries the records.
const VALUE_CHARS_MAX: usize = 500;

/// Stores a failure, which is reported until the next `holdfast clear`.
fn set_failure(register: &Register, key: Key<'_>, why: &str) {
    let value = orders::until_cleared(&register.current(), why);
    register.set_value(key, value.chars().take(VALUE_CHARS_MAX).collect());
}

/// Records the outcome of a job. A success carries the time of its snapshot.
///
/// All nodes start the job, and the one that claims it runs it. Call this before this node releases its claim, or a
/// waiting node would run the job again.
pub fn record_outcome(register: &Register, job: &str, outcome: Result<u64, String>) {
    match outcome {
        Ok(taken_unix_ms) => drop(register::record(
            register,
            &Key::JobSuccess(job).to_string(),
            true,
            taken_unix_ms.to_string(),
        )),
        Err(why) => {
            let why = format!("{} {why}", jobs::revision(&register.current(), job));
            set_failure(register, Key::JobFailure(Pair(&register.own_name(), job)), &why);
        }
    }
}

/// Returns true while the machine shuts down. A job that this interrupts has not failed, and another node can still run
/// it.
pub async fn is_shutting_down() -> bool {
    let ask = || holdfast_system::systemctl::run(&["show", "--property=SystemState", "--value"]);
    let state = tokio::task::spawn_blocking(ask).await;
    matches!(state, Ok(Ok(state)) if state.trim() == "stopping")
}

pub(super) fn mark_set_up(register: &Register) {
    register.set_value(Key::BackupsSetUp, "yes".into());
}

pub struct BackupService(Arc<Register>);

pub fn server(register: &Arc<Register>) -> BackupsServer<BackupService> {
    BackupsServer::new(BackupService(register.clone()))
}

#[tonic::async_trait]
impl Backups for BackupService {
    async fn record(&self, request: Request<RecordRequest>) -> Result<Response<RecordAnswer>, Status> {
        let (register, fact) = (&*self.0, request.into_inner().fact);
        let node = register.own_name();
        match fact.ok_or_else(|| Status::invalid_argument("the request is empty"))? {
            // The `commands::recorded` layer in front of this service has already added the command to the event
            // history.
            Fact::Finished(_) | Fact::Calls(_) => return Ok(Response::new(RecordAnswer {})),
            Fact::Started(_) => register.set_value(Key::BackupCannotStart(&node), String::new()),
            Fact::CannotStart(why) => set_failure(register, Key::BackupCannotStart(&node), &why),
            // The daemon has already recorded this failure with a more exact reason, so that record stays.
            Fact::Failed(_) if jobs::unresolved_failures(&register.current(), &node).contains_key(jobs::BACKUP) => {}
            Fact::Failed(_) if is_shutting_down().await => {}
            Fact::Failed(why) => record_outcome(register, jobs::BACKUP, Err(why)),
            Fact::MaxAgeS(seconds) => register.set_value(Key::BackupMaxAge, seconds.to_string()),
        }
        mark_set_up(register);
        Ok(Response::new(RecordAnswer {}))
    }
}
