//! Runs `holdfast check` on the active node and streams its findings to the operator.

pub mod command;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod words;

use crate::repair::Repairer;
use bytes::Bytes;
use holdfast_cluster::node::local::LocalNode;
use holdfast_proto::control::check_event::Event;
use holdfast_proto::control::{CheckDifference, CheckEvent, CheckProgress, CheckRequest, CheckVerdict};
use holdfast_replicator::integrity::IntegrityError;
use holdfast_replicator::integrity::check::{self, Observer, Progress, Report, Scope, Summary};
use holdfast_storage::error::chain;
use holdfast_storage::integrity::check::{Listed, files};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use words::Paths;

/// The operator's command gives up after a minute of silence, so the daemon sends the progress at least this often.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// One run of `holdfast check --repair` writes at most this many differences to the daemon's log.
const LOGGED_MAX: u64 = 100;

type Events = mpsc::Sender<Result<CheckEvent, Status>>;

struct Operator {
    local: Arc<LocalNode>,
    events: Events,
    progress: watch::Sender<Progress>,
    differences: AtomicU64,
    paths: Arc<Paths>,
}

pub(crate) async fn run(repairer: Arc<Repairer>, request: CheckRequest, events: Events) {
    let operator = Operator {
        local: repairer.local.clone(),
        events,
        progress: watch::Sender::default(),
        differences: AtomicU64::new(0),
        paths: Arc::default(),
    };
    let scope = Scope {
        quick: request.quick,
        repair: request.repair,
        ranges_max: request.max_ranges,
    };
    let checking = async {
        // A resynced replica is untrusted until it is found equal to both others, because it repeats any errors of its
        // source. Ask the peers first, since they may know of a resync that this node has not heard of. The comparison
        // of the digests below then shows whether the resynced replica can be trusted again.
        if scope.repair {
            repairer.peers.refresh().await;
        }
        if repairer.integrity.trust().resynced.node.is_some() {
            crate::repair::compare_now(&repairer).await;
        }
        check::run(&*repairer, &operator, scope).await
    };
    let mut checking = std::pin::pin!(checking);
    let done = loop {
        match tokio::time::timeout(PROGRESS_EVERY, &mut checking).await {
            Ok(done) => break done,
            // If the queue is full, the command has events to read anyway, and waiting for room would stall the check.
            Err(_) => drop(operator.events.try_send(progress_event(*operator.progress.borrow()))),
        }
    };
    let last = match done {
        Ok(summary) => event(Event::Verdict(verdict(&operator.local, &summary))),
        Err(error) => Err(Status::unavailable(error.to_string())),
    };
    let _ = operator.events.send(last).await;
}

fn event(event: Event) -> Result<CheckEvent, Status> {
    Ok(CheckEvent { event: Some(event) })
}

fn progress_event(progress: Progress) -> Result<CheckEvent, Status> {
    event(Event::Progress(CheckProgress {
        bytes: progress.bytes,
        bytes_total: progress.bytes_total,
        keys: progress.keys,
    }))
}

fn verdict(local: &LocalNode, summary: &Summary) -> CheckVerdict {
    let missing = summary.missing.iter();
    let missing = missing.map(|(node, why)| format!("{}: {why}", local.name_of(node.0)));
    let stopped = (summary.stopped_after).map(|ranges| format!("data after the first {ranges} ranges, as requested"));
    CheckVerdict {
        same: summary.differences == summary.repaired,
        differences: summary.differences,
        mended: summary.repaired,
        keys: summary.keys,
        bytes: summary.bytes,
        at_index: summary.at_index.0,
        not_checked: missing.chain(stopped).collect(),
    }
}

impl Observer for Operator {
    fn is_gone(&self) -> bool {
        self.events.is_closed()
    }

    async fn list_files(&self, from: Bytes, most: usize) -> Result<Listed, IntegrityError> {
        let store = self.local.handle.store().clone();
        let listed = tokio::task::spawn_blocking(move || files(&store, &from, most)).await;
        let listed = listed.map_err(|panic| IntegrityError::Reported(panic.to_string()))?;
        listed.map_err(|error| IntegrityError::Reported(chain(&error)))
    }

    async fn progress(&self, progress: Progress) {
        self.progress.send_replace(progress);
        let _ = self.events.send(progress_event(progress)).await;
    }

    async fn difference(&self, report: Report) {
        let (local, paths) = (self.local.clone(), self.paths.clone());
        let (what, ino) = words::describe_subject(&local, &report.subject);
        // Finding a path reads directories, which can take a long time.
        let path = tokio::task::spawn_blocking(move || paths.find(&local, ino?)).await;
        let path = path.ok().flatten().unwrap_or_default();
        let outcome = words::describe_outcome(&self.local, &report.outcome);
        if self.differences.fetch_add(1, Ordering::Relaxed) < LOGGED_MAX && !outcome.is_empty() {
            tracing::warn!(what, path, "the replicas differed: {outcome}");
        }
        let divergent = report.divergent.map(|node| self.local.name_of(node.0));
        let difference = CheckDifference {
            what,
            path,
            groups: self.local.group_names(&report.groups),
            odd_one_out: divergent.unwrap_or_default(),
            mended: outcome,
        };
        let _ = self.events.send(event(Event::Difference(difference))).await;
    }
}
