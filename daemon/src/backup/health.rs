//! The health of the shipped backup job. Its records are stored with the orders, so they survive restarts.

use crate::shared::Shared;
use crate::snapshot::{self, Failure};
use crate::words;
use holdfast_proto::snapshot::backups_server::{Backups, BackupsServer};
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_proto::snapshot::{RecordAnswer, RecordRequest};
use holdfast_replicator::clock::unix_ms;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The name under which the job runs once per cluster.
const JOB: &str = "backup";
const SET_UP: &str = "backup/set-up";
const MAX_AGE: &str = "backup/max-age-s";
/// A nightly backup may take twelve hours longer than the one before.
const DEFAULT_MAX_AGE_S: u64 = 36 * 3600;
/// Every status message carries the records.
const VALUE_CHARS_MAX: usize = 500;

fn cannot_start_key(shared: &Shared) -> String {
    format!("backup/cannot-start/{}", shared.node().name)
}

fn set(shared: &Shared, key: String, value: &str) {
    let value = value.chars().take(VALUE_CHARS_MAX).collect();
    shared.orders.set_value(key, value, &shared.node().name);
}

/// Stores a failure, which counts until the next `holdfast clear`.
pub(crate) fn set_failure(shared: &Shared, key: String, value: &str) {
    set(shared, key, &shared.orders.until_cleared(value));
}

pub(super) fn mark_set_up(shared: &Shared) {
    set(shared, SET_UP.into(), "yes");
}

/// Returns the job's name and why it cannot start here. Another node's success does not resolve that.
pub(crate) fn start_failure(shared: &Shared) -> Option<(String, Failure)> {
    let order = shared.orders.current().by_key.remove(&cannot_start_key(shared))?;
    let why = format!("it cannot start: {}", shared.orders.unless_cleared(&order.value)?);
    Some((
        JOB.into(),
        Failure {
            why,
            unix_ms: order.unix_ms,
        },
    ))
}

/// Describes the problem if backups are set up and none is recent enough.
pub(crate) fn overdue(shared: &Shared) -> Option<String> {
    let max_age_s = shared.orders.value(MAX_AGE).and_then(|value| value.parse().ok());
    let max_age_s = Some(max_age_s.unwrap_or(DEFAULT_MAX_AGE_S)).filter(|limit| *limit > 0)?;
    let Some(success) = snapshot::last_success(shared, JOB) else {
        return shared
            .orders
            .is_on(SET_UP)
            .then(|| "backups are set up, but none has ever succeeded".into());
    };
    // A time far in the future comes from a wrong clock and proves nothing.
    let age_s = unix_ms().abs_diff(success.unix_ms) / 1000;
    (age_s > max_age_s).then(|| format!("no backup has succeeded in the last {}", words::duration(max_age_s)))
}

pub(crate) struct BackupService(Arc<Shared>);

pub(crate) fn server(shared: &Arc<Shared>) -> BackupsServer<BackupService> {
    BackupsServer::new(BackupService(shared.clone()))
}

#[tonic::async_trait]
impl Backups for BackupService {
    async fn record(&self, request: Request<RecordRequest>) -> Result<Response<RecordAnswer>, Status> {
        let (shared, fact) = (&*self.0, request.into_inner().fact);
        match fact.ok_or_else(|| Status::invalid_argument("the request is empty"))? {
            Fact::Started(_) => set(shared, cannot_start_key(shared), ""),
            Fact::CannotStart(why) => set_failure(shared, cannot_start_key(shared), &why),
            // The daemon's own record of a failure has the more exact reason.
            Fact::Failed(_) if snapshot::unresolved_failures(shared).contains_key(JOB) => {}
            Fact::Failed(why) => snapshot::record(shared, JOB, Err(why)),
            Fact::MaxAgeS(seconds) => set(shared, MAX_AGE.into(), &seconds.to_string()),
        }
        mark_set_up(shared);
        Ok(Response::new(RecordAnswer {}))
    }
}
