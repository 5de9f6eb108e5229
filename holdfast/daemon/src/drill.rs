//! Runs `holdfast drill` on the active node: writes and syncs a marker file, isolates the node, and observes the
//! failover.
//!
//! The daemon survives the isolation, so the drill needs no service manager and ends even if its caller is gone.

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{PeerError, Peers, admit, forward};
use holdfast_config::defaults::START_EXTENSION_MAX;
use holdfast_health::catalog::Finding;
use holdfast_health::status::{Key, words};
use holdfast_monitoring::Monitor;
use holdfast_proto::UnitState;
use holdfast_proto::control::{Failover, NodeStatus, Role};
use holdfast_proto::failover::drill_client::DrillClient;
use holdfast_proto::failover::drill_server::Drill;
use holdfast_proto::failover::{DrillEvent, DrillRequest, DrillResult, Marker, MarkerAnswer};
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use rustix::fs::OFlags;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::readiness::Recheck;

const POLL_EVERY: Duration = Duration::from_millis(50);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const MARKER_WITHIN: Duration = Duration::from_secs(30);
/// How long the new active node may take to mount and to add the VIP. The units' start timeouts are added to this.
const SERVING_WITHIN: Duration = Duration::from_secs(30);

/// How long the isolated node may take to become a ready standby. After that, status reports it like any other node
/// that is not ready.
const REJOINS_WITHIN_MS: u64 = 30_000;

type Events = mpsc::Sender<Result<DrillEvent, Status>>;

#[derive(Clone)]
pub(crate) struct DrillService {
    pub(crate) recheck: Recheck,
    pub(crate) register: Arc<Register>,
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) monitor: Arc<Monitor>,
}

#[tonic::async_trait]
impl Drill for DrillService {
    type RunStream = ReceiverStream<Result<DrillEvent, Status>>;

    async fn run(&self, request: Request<DrillRequest>) -> Result<Response<Self::RunStream>, Status> {
        let local = &self.local;
        admit(&local.live, &request)?;
        let mut request = request.into_inner();
        let active = local.active().ok_or_else(|| refusal("no node is active"))?;
        if !request.active.is_empty() && request.active != active {
            return Err(refusal(format!("the active node is now {active}")));
        }
        let (events, stream) = mpsc::channel(16);
        if active == local.node().name {
            tokio::spawn(conduct(self.clone(), request.dry_run, events));
        } else {
            // The request names the active node, so that a node that is no longer active refuses it instead of
            // forwarding it again.
            request.active.clone_from(&active);
            let request = |to| async { DrillClient::new(to).run(request).await };
            let answer = self.peers.client.call(&active, ANSWER_WITHIN, request).await;
            let answer = answer.map_err(|why| match why {
                PeerError::Unsupported => refusal(format!("{active} is being resynced")),
                why => why.forwarded_to(&active),
            });
            forward(answer?, events);
        }
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn take_marker(&self, request: Request<Marker>) -> Result<Response<MarkerAnswer>, Status> {
        admit(&self.local.live, &request)?;
        // A standby's mount does not show the replicated files, which must not be mistaken for a lost marker.
        if !self.local.is_active() {
            return Err(Status::failed_precondition("this node is not active"));
        }
        let intact = on_mount(&self.local, request.into_inner(), take_marker).await;
        Ok(Response::new(MarkerAnswer {
            intact: intact.map_err(Status::internal)?,
        }))
    }
}

fn refusal(why: impl std::fmt::Display) -> Status {
    Status::failed_precondition(format!("{why}; nothing was changed. See `holdfast status`"))
}

async fn conduct(service: DrillService, dry_run: bool, events: Events) {
    let DrillService {
        local,
        peers,
        register,
        monitor,
        recheck,
    } = service;
    recheck.run().await;
    peers.await_findings().await;
    let only_checks = true;
    if let Err(why) = local.handle.drill(only_checks).await {
        let _ = events.send(Err(refusal(why))).await;
        return;
    }
    if local.view().findings.contains(Finding::LeftAlone) {
        let node = &local.node().name;
        let clause = Finding::LeftAlone.clause();
        let why = format!("{node} is active, but {clause}, so a drill would prove nothing. Start the PBX first");
        let _ = events.send(Err(refusal(why))).await;
        return;
    }
    let mut drill = Run {
        result: DrillResult {
            from: local.node().name.clone(),
            ..DrillResult::default()
        },
        marker: Marker { token: rand::random() },
        local,
        peers,
        register,
        events,
    };
    // The dry run precedes the operator's confirmation.
    for warning in recheck.warnings("").into_iter().filter(|_| dry_run) {
        drill.report_step(warning);
    }
    let had_dropped_writes = drill.local.handle.dropped().is_some();
    drill.local.drills.fetch_add(1, Ordering::SeqCst);
    let ended = if dry_run { Ok(()) } else { drill.run().await };
    if !dry_run && drill.result.to.is_empty() {
        // No node took over. Withdraw the announcement that `begin` made, so that a later failover of this node is not
        // taken for a drill.
        drill.register.set_value(Key::DrillTerm, String::new());
    }
    let has_passed = ended.is_ok() && drill.result.failure.is_empty();
    if !drill.result.failure.is_empty() {
        monitor.record_failed_drill(&drill.result.failure);
    }
    let last = ended.map(|()| DrillEvent {
        step: String::new(),
        result: Some(drill.result.clone()),
    });
    let _ = drill.events.send(last).await;
    drop(drill.events);
    // Until this node is a standby again, its absence is still a part of the drill.
    let deadline_ms = boottime_ms() + REJOINS_WITHIN_MS;
    while !dry_run && has_passed && !has_rejoined(&drill.local) && boottime_ms() < deadline_ms {
        tokio::time::sleep(POLL_EVERY).await;
    }
    // The isolation drops the writes that were under way. The operator has asked for that, so it is no problem.
    if !dry_run && has_passed && !had_dropped_writes {
        drill.local.handle.forget_dropped();
    }
    drill.local.drills.fetch_sub(1, Ordering::SeqCst);
    end_unless_running(&drill.local, &drill.register);
}

/// Withdraws this node's announcement of a drill that it is not conducting. A restored machine gets an old announcement
/// back from its peers, so call this after every change of the register.
pub(crate) fn end_unless_running(local: &LocalNode, register: &Register) {
    if local.drills.load(Ordering::SeqCst) == 0 {
        register.set_value(Key::Drilled(&local.node().name), String::new());
    }
}

fn has_rejoined(local: &LocalNode) -> bool {
    let view = local.view();
    local.is_active() || (view.reported_role() == Role::Standby && view.findings.is_ready())
}

struct Run {
    register: Arc<Register>,
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    events: Events,
    marker: Marker,
    result: DrillResult,
}

impl Run {
    /// Runs the drill. An error means that the drill did not begin. Once it has begun, its outcome is in `result`.
    async fn run(&mut self) -> Result<(), Status> {
        let (from, term) = (self.result.from.clone(), self.local.view().term);
        let isolated_ms = match self.begin().await {
            Ok(isolated_ms) => isolated_ms,
            Err(why) => {
                let _ = on_mount(&self.local, self.marker, take_marker).await;
                return Err(refusal(why));
            }
        };
        self.report_step(format!(
            "{from} has written a test file and is now cut off from the other nodes."
        ));
        if let Err(why) = self.follow(term, isolated_ms).await {
            self.result.failure = why;
        }
        let survived = self.verify_marker().await;
        self.result.marker_survived = survived.as_ref().ok().copied();
        match survived {
            Ok(false) => self.result.failure = "the test file is missing or has changed".into(),
            Err(why) if self.result.failure.is_empty() => {
                self.result.failure = format!("cannot read the test file: {why}");
            }
            Ok(true) | Err(_) => {}
        }
        Ok(())
    }

    async fn begin(&self) -> Result<u64, String> {
        on_mount(&self.local, self.marker, write_marker).await?;
        self.register
            .announce(Key::Drilled(&self.result.from), "yes".to_owned())
            .await;
        self.register
            .announce(Key::DrillTerm, self.local.view().term.to_string())
            .await;
        let dry_run = false;
        self.local.handle.drill(dry_run).await.map_err(|why| why.to_string())
    }

    fn report_step(&self, step: String) {
        // The drill continues even if the caller has disconnected.
        let _ = self.events.try_send(Ok(DrillEvent { step, result: None }));
    }

    /// Waits until a node that was elected after `term` has completed all phases of the failover. The first winner may
    /// pass the role on, so this function always watches the current leader.
    async fn follow(&mut self, term: u64, isolated_ms: u64) -> Result<(), String> {
        let config = self.local.live.current().config.clone();
        let starts: Duration = config.units.iter().map(|unit| unit.start_timeout).sum();
        let (began_ms, mut limit) = (boottime_ms(), SERVING_WITHIN + starts);
        let expects_pbx = !config.units.is_empty() && !self.register.is_on(Key::Stop);
        let lease_left_ms = self.local.view().lease_until_ms.saturating_sub(began_ms);
        let mut missing = "no node was elected";
        while boottime_ms() < began_ms + isolated_ms + limit.as_millis() as u64 {
            tokio::time::sleep(POLL_EVERY).await;
            if self.local.is_active() && boottime_ms() > began_ms + isolated_ms {
                return Err(format!(
                    "no other node took over, and {} is active again",
                    self.result.from
                ));
            }
            let Some(status) = self.successor_status().await else {
                continue;
            };
            let Some(failover) = status.last_failover.filter(|_| status.writable && status.term > term) else {
                missing = "the elected node did not mount the file system";
                continue;
            };
            if self.result.to != status.name {
                self.report_step(format!("{} has taken over.", status.name));
                self.result.to = status.name;
            }
            // vip-agent extends the timeout of a start that makes progress and aborts any other start, so the drill
            // keeps waiting while a unit is starting.
            let is_starting = status
                .agent
                .iter()
                .flat_map(|agent| &agent.units)
                .any(|unit| unit.state() == UnitState::Starting);
            if is_starting {
                let elapsed = Duration::from_millis(boottime_ms() - began_ms);
                limit = limit.max(elapsed.min(starts + START_EXTENSION_MAX) + SERVING_WITHIN);
            }
            let missing_phase = missing_phase(&failover, config.vip.is_some(), expects_pbx);
            let (vip_ms, units_ms) = (failover.vip_ms, if expects_pbx { failover.units_ms } else { 0 });
            self.result.failover = Some(Failover { units_ms, ..failover });
            match missing_phase {
                None => {
                    // Phones get no answer from the end of this node's lease, when it loses the VIP. The times of the
                    // failover's phases count from this node's last message, so the rest of the lease is subtracted.
                    let silence_ms = units_ms.max(vip_ms).saturating_sub(lease_left_ms);
                    self.result.silence_ms = (expects_pbx && config.vip.is_some()).then_some(silence_ms);
                    return Ok(());
                }
                Some(what) if status.agent.is_some_and(|agent| agent.gives_up) => return Err(what.into()),
                Some(what) => missing = what,
            }
        }
        Err(format!("{missing} within {}", words::duration(limit.as_secs())))
    }

    async fn successor_status(&self) -> Option<NodeStatus> {
        let leader = self.local.active().filter(|name| *name != self.result.from)?;
        self.peers.fresh_status(&leader).await
    }

    async fn verify_marker(&self) -> Result<bool, String> {
        if self.local.is_active() {
            return on_mount(&self.local, self.marker, take_marker).await;
        }
        let active = self.local.active().ok_or("no node is active")?;
        let request = |to| async { DrillClient::new(to).take_marker(self.marker).await };
        match self.peers.client.call(&active, MARKER_WITHIN, request).await {
            Ok(answer) => Ok(answer.intact),
            Err(PeerError::Unsupported) => Err(format!(
                "{active} is being resynced; remove {} there",
                escape::path(marker_path(&self.local.config.mount.path, self.marker))
            )),
            Err(why) => Err(format!("{active}: {why}")),
        }
    }
}

fn missing_phase(failover: &Failover, expects_vip: bool, expects_pbx: bool) -> Option<&'static str> {
    if expects_vip && failover.vip_ms == 0 {
        Some("the new active node did not add the VIP")
    } else if expects_pbx && failover.units_ms == 0 {
        Some("the PBX did not become healthy on the new active node")
    } else {
        None
    }
}

fn marker_path(mount: &Path, marker: Marker) -> PathBuf {
    mount.join(format!(".holdfast-drill-{:016x}", marker.token))
}

/// Runs `work` on the marker file. The file is accessed through the mount, as the PBX's data is.
async fn on_mount<T: Send + 'static>(
    local: &LocalNode,
    marker: Marker,
    work: fn(&RootedPath, &[u8]) -> io::Result<T>,
) -> Result<T, String> {
    let path = marker_path(&local.config.mount.path, marker);
    let content = format!("This file belongs to failover drill {:016x}.\n", marker.token);
    let shown = escape::path(&path);
    let done = tokio::task::spawn_blocking(move || work(&RootedPath::anywhere(&path)?, content.as_bytes())).await;
    let done = done.map_err(io::Error::other).and_then(|done| done);
    done.map_err(|error| format!("{shown}: {error}"))
}

fn write_marker(path: &RootedPath, content: &[u8]) -> io::Result<()> {
    let mut file = path.create_new()?;
    file.write_all(content)?;
    file.sync_all()?;
    path.sync_parent()
}

/// Reads and removes the marker, and returns true if it had this content. The removal is synced, which shows that the
/// node accepts changes.
fn take_marker(path: &RootedPath, content: &[u8]) -> io::Result<bool> {
    let mut found = Vec::new();
    match path.open_file(OFlags::RDONLY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?.take(content.len() as u64 + 1).read_to_end(&mut found)?,
    };
    path.remove_file()?;
    path.sync_parent()?;
    Ok(found == content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_marker_counts_as_intact() {
        let directory = tempfile::tempdir().unwrap();
        let path = RootedPath::anywhere(&marker_path(directory.path(), Marker { token: 7 })).unwrap();
        assert!(!take_marker(&path, b"one").unwrap());
        for (written, is_intact) in [(b"one", true), (b"two", false)] {
            write_marker(&path, written).unwrap();
            assert_eq!(take_marker(&path, b"one").unwrap(), is_intact);
            assert!(!path.path().exists());
        }
    }
}
