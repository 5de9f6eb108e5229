//! Starts the work on call recordings when this node becomes active, and ends it with the role.
//!
//! That work uploads recordings to the archive, deletes expired ones and answers `holdfast recordings`. A `Session`
//! gives access to the files for one period as the active node.

mod carried;
mod census;
mod expiry;
mod grpc;
pub mod preview;
mod problems;
mod purge;
mod retention;
mod tally;
mod threads;

pub use crate::session::rules;
pub use preview::preview;

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::restore;
use holdfast_fuse_mount::recordings::Recordings;
use holdfast_health::catalog::Problem;
use holdfast_proto::control::{ArchiveCensus, Failover, RecordingsStatus};
use holdfast_proto::recordings::Interruption;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::View;
use holdfast_replicator::write::epoch::RoleEpoch;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;

use crate::archiver;
use crate::session::{Confirmed, Housekeeping, Inputs, Session};
use crate::sharing::Sharing;
use threads::Threads;

const TICK: Duration = Duration::from_millis(500);

/// The session of one period as the active node, and the threads that work on it.
struct Running {
    epoch: RoleEpoch,
    session: Arc<Session>,
    threads: Threads,
}

/// Holds the current session, if this node is active. It implements the gRPC services `Recordings`, `Retention` and
/// `Holds`.
pub struct Sessions {
    inputs: Arc<Inputs>,
    running: Mutex<Option<Running>>,
}

impl Sessions {
    pub fn new(
        local: Arc<LocalNode>,
        peers: Arc<Peers>,
        register: Arc<Register>,
        restore: Arc<restore::Facts>,
    ) -> Self {
        let inputs = Inputs {
            confirmed: Confirmed::new(local.live.clone(), register),
            sharing: Sharing {
                peers: peers.clone(),
                control: tokio::runtime::Handle::current(),
            },
            local,
            peers,
            restore,
        };
        Self {
            inputs: Arc::new(inputs),
            running: Mutex::default(),
        }
    }

    fn current(&self) -> Option<Arc<Session>> {
        self.running.lock().as_ref().map(|running| Arc::clone(&running.session))
    }

    pub fn end(&self) {
        let running = self.running.lock().take();
        if let Some(running) = running {
            running.session.end();
        }
    }

    /// Begins a session when the node has become active, and ends it with the role.
    ///
    /// `files` returns the recordings of the mount that belongs to this period as the active node (`view.reign`).
    /// `failover` returns the failover that began the period, if any.
    pub fn follow(
        &self,
        view: &View,
        files: impl FnOnce() -> Option<Arc<Recordings>>,
        failover: impl FnOnce() -> Option<Failover>,
    ) {
        let term = match view.role {
            Role::Active { term } => term,
            // The node may become active again with the same mount, so the session stays. Its background work pauses
            // while `Session::is_serving` is false.
            Role::Suspended { .. } | Role::HandOver { .. } => return,
            Role::Promoting { .. } | Role::Lost { .. } | Role::None => return self.end(),
        };
        if self
            .running
            .lock()
            .as_ref()
            .is_some_and(|running| running.epoch == view.role_epoch)
        {
            return;
        }
        // A session that is still running belongs to an earlier period.
        self.end();
        let Some(files) = files() else { return };
        self.inputs.confirmed.follow_file();
        let failover = failover();
        let takeover = Interruption {
            term,
            unix_ms: (failover.as_ref()).map_or_else(unix_ms, |failover| failover.began_unix_ms),
            from: failover.map(|failover| failover.from).unwrap_or_default(),
            to: self.inputs.local.node().name.clone(),
        };
        let session = Arc::new(Session::new(files, Arc::clone(&self.inputs), takeover));
        let running = Running {
            epoch: view.role_epoch,
            session: Arc::clone(&session),
            threads: Threads::new(),
        };
        let expiry_session = Arc::clone(&session);
        running
            .threads
            .keep_running("expiry", async move || expiry::run(&expiry_session).await);
        running
            .threads
            .keep_running("recordings", async move || run_housekeeping(&session).await);
        *self.running.lock() = Some(running);
    }

    /// Returns the state of the recordings and the archive for status, or `None` if this node has no session.
    pub fn status(&self) -> Option<RecordingsStatus> {
        let session = self.current()?;
        let report = session.work.report.lock().clone();
        let archive = session.settings().archive;
        let backlog = session.work.backlog.lock().status();
        Some(RecordingsStatus {
            kept_versions: report.kept_versions,
            kept_bytes: report.kept_bytes,
            backlog_age_ms: report.backlog_age_ms,
            scanning: archive.is_some() && !report.is_scan_done,
            archive_url: archive.map(|archive| archive.location.url()).unwrap_or_default(),
            census: report.census.map(|census| ArchiveCensus {
                last_upload_unix_ms: census.last_upload_unix_ms.max(report.last_upload_unix_ms),
                ..census
            }),
            purges_by_content: true,
            ..backlog
        })
    }

    /// Returns the problems about recordings. `is_cleared` tells whether `holdfast clear` has acknowledged an event at
    /// the given wall time.
    pub fn problems(&self, is_cleared: impl Fn(u64) -> bool) -> Vec<Problem> {
        let facts = self.current().map(|session| problems::Facts::of(&session));
        facts.map_or_else(Vec::new, |facts| problems::problems(facts, is_cleared))
    }
}

/// Runs the periodic maintenance of the recordings (`Housekeeping`), and an archiver for the configured archive.
async fn run_housekeeping(session: &Arc<Session>) {
    let mut housekeeping = Housekeeping::new(Arc::clone(session));
    let mut archiving = Threads::new();
    let mut last_error = String::new();
    loop {
        housekeeping.follow_settings(|archive| {
            // Dropping the previous group cancels the threads that work with the old settings.
            archiving = Threads::new();
            if let Some(archive) = archive {
                let census_session = Arc::clone(session);
                let session = Arc::clone(session);
                archiving.keep_running("archive-census", async move || census::run(&census_session).await);
                archiving.keep_running("archive", async move || archiver::run(&session, archive.clone()).await);
            }
        });
        // An error is logged only if the node still serves after it, and only if it differs from the last one.
        if session.is_serving()
            && let Err(error) = housekeeping.tick()
            && session.is_serving()
            && std::mem::replace(&mut last_error, format!("{error:#}")) != last_error
        {
            tracing::warn!(error = last_error, "cannot look after the recordings; retrying");
        }
        tokio::time::sleep(TICK).await;
    }
}
