//! The `Monitor`: the state that event recording, alerts and the web server share, and the daemon's interface to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_config::monitoring::{self, Monitoring};
use holdfast_config::redact::Redactor;
use holdfast_config::{Config, Vip};
use holdfast_health::catalog::{Problem, Severity};
use holdfast_health::status as report;
use holdfast_health::status::Assessment;
use holdfast_proto::control::{ClusterStatus, NodeStatus};
use holdfast_proto::events::{Record, Subscription};
use holdfast_system::clock::{boottime_ms, unix_ms};
use holdfast_system::escape::printable;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::events::journal::{Entry, Journal};
use crate::events::{Draft, Event, file, kind};
use crate::roles::Roles;
use crate::targets::{self, Target};
use crate::{outages, traffic};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// A status that is older than this is neither served nor acted on.
const FRESH_MS: u64 = 5000;
/// How long a stopping daemon waits for the history to be written. The limit matters if the disk hangs.
const FLUSH_WITHIN_MS: u64 = 1000;
const PATHS_PER_EVENT: usize = 20;

/// The cluster's status at one moment.
pub(crate) struct Snapshot {
    /// When the status was taken, by `CLOCK_BOOTTIME`.
    pub(crate) at_ms: u64,
    pub(crate) status: ClusterStatus,
    pub(crate) assessment: Assessment,
}

impl Snapshot {
    /// Returns this node's part of the status.
    pub(crate) fn own(&self) -> Option<&NodeStatus> {
        let mut nodes = self.status.nodes.iter().filter_map(|node| node.status.as_ref());
        nodes.find(|node| node.name == self.status.asked)
    }
}

/// Counts since the process started.
#[derive(Default)]
pub(crate) struct Counters {
    /// Failovers, switchovers and unit restarts are counted for the whole cluster, from the events of all nodes.
    pub(crate) failovers: AtomicU64,
    pub(crate) switchovers: AtomicU64,
    pub(crate) unit_restarts: AtomicU64,
    pub(crate) repaired_blocks: AtomicU64,
    pub(crate) command: targets::Counters,
    pub(crate) webhook: targets::Counters,
}

impl Counters {
    pub(crate) fn of(&self, target: Target) -> &targets::Counters {
        match target {
            Target::Command => &self.command,
            Target::Webhook | Target::MoreWebhook(_) => &self.webhook,
        }
    }
}

/// Holds the event history, the latest status, the counters and the settings of monitoring. Each daemon has one.
pub struct Monitor {
    pub(crate) vip: std::sync::OnceLock<Vip>,
    pub(crate) certificate_end_unix_s: watch::Sender<Option<i64>>,
    pub(crate) node: String,
    pub(crate) cluster: String,
    pub(crate) started_unix_ms: u64,
    pub(crate) journal: Arc<Journal>,
    pub roles: Roles,
    pub(crate) counters: Counters,
    pub(crate) traffic: traffic::History,
    pub(crate) service: Mutex<outages::Tracker>,
    pub(crate) lease: Duration,
    settings: watch::Sender<Arc<Monitoring>>,
    redactor: watch::Sender<Redactor>,
    pub(crate) snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    sample_now: Notify,
    /// The alert targets that each peer reported last. They are kept when the peer becomes unreachable.
    pub(crate) peer_subscriptions: Mutex<BTreeMap<String, Vec<Subscription>>>,
    /// The faults of monitoring itself, by the name of the part.
    faults: Mutex<BTreeMap<&'static str, Problem>>,
    /// The sequence number of the last change of the journal that was written to disk, or whose write failed.
    pub(crate) stored: watch::Sender<u64>,
}

impl Monitor {
    pub(crate) fn open(config: &Config) -> Self {
        let settings = monitoring::load(config).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read [web] and [alerts]; the web server and alerts are off");
            Monitoring::default()
        });
        let journal = Arc::new(Journal::new());
        journal.merge(file::load(&config.store.path), unix_ms());

        let monitor = Self {
            node: config.cluster.nodes[config.this].name.clone(),
            cluster: config.cluster.name.clone(),
            vip: config.vip.clone().map(Into::into).unwrap_or_default(),
            certificate_end_unix_s: watch::Sender::default(),
            started_unix_ms: unix_ms(),
            journal,
            roles: Roles::default(),
            counters: Counters::default(),
            traffic: traffic::History::default(),
            lease: config.timers.lease(),
            service: Mutex::new(outages::file::load(&config.store.path)),
            settings: watch::channel(Arc::new(settings)).0,
            redactor: watch::Sender::new(Redactor::for_operators(&config.file)),
            snapshot: watch::channel(None).0,
            sample_now: Notify::new(),
            peer_subscriptions: Mutex::default(),
            faults: Mutex::default(),
            stored: watch::Sender::default(),
        };
        let version = env!("CARGO_PKG_VERSION");
        let message = format!("the daemon on {} started, version {version}", monitor.node);
        monitor.record(Draft::new(kind::DAEMON_STARTED, Severity::Info, message).with("version", version));
        monitor
    }

    /// Notes the VIP of a daemon that has started without one.
    pub fn adopt_vip(&self, vip: &Vip) {
        self.vip.get_or_init(|| vip.clone());
    }

    /// Records a graceful stop and gives the history a moment to reach the disk.
    pub fn stop(&self) {
        let message = format!("the daemon on {} stopped", self.node);
        self.record(Draft::new(kind::DAEMON_STOPPED, Severity::Info, message));
        let last = *self.journal.changes().borrow();
        let until_ms = boottime_ms() + FLUSH_WITHIN_MS;
        while *self.stored.borrow() < last && boottime_ms() < until_ms {
            std::thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// Calls `status` periodically and publishes the result as the snapshot, until the caller's runtime ends. While a
    /// call hangs, no further one is started.
    pub async fn sample<F: Future<Output = Option<(ClusterStatus, Assessment)>>>(
        self: Arc<Self>,
        status: impl Fn() -> F,
    ) {
        loop {
            if let Some((status, assessment)) = status().await {
                self.snapshot.send_replace(Some(Arc::new(Snapshot {
                    at_ms: boottime_ms(),
                    status,
                    assessment,
                })));
            }
            tokio::select! {
                () = next_turn(SAMPLE_EVERY) => {}
                () = self.sample_now.notified() => {}
            }
        }
    }

    /// Makes `sample` take the next status at once.
    pub(crate) fn sample_now(&self) {
        self.sample_now.notify_one();
    }

    /// Returns the status, unless the daemon is still starting or has stopped answering.
    pub(crate) fn snapshot(&self) -> Option<Arc<Snapshot>> {
        let latest = self.snapshot.borrow().clone();
        latest.filter(|snapshot| boottime_ms() < snapshot.at_ms + FRESH_MS)
    }

    pub(crate) fn settings(&self) -> Arc<Monitoring> {
        self.settings.borrow().clone()
    }

    /// Returns true if the configuration has a receiver for alerts.
    pub fn sends_alerts(&self) -> bool {
        self.settings().alerts.has_receiver()
    }

    pub(crate) fn settings_changes(&self) -> watch::Receiver<Arc<Monitoring>> {
        self.settings.subscribe()
    }

    /// Reads `[web]` and `[alerts]` again. Call it whenever the daemon has accepted a configuration. This may block.
    pub fn reconfigure(&self, config: &Config, certificate_end_unix_s: Option<i64>) {
        self.certificate_end_unix_s.send_replace(certificate_end_unix_s);
        self.redactor.send_replace(Redactor::for_operators(&config.file));
        // The file may have become invalid since the daemon accepted it. The daemon reports that as a problem, so the
        // error is ignored here.
        if let Ok(next) = monitoring::load(config)
            && next != *self.settings()
        {
            tracing::info!("applied the changes to [web] and [alerts]");
            self.settings.send_replace(Arc::new(next));
        }
    }

    /// Adds an event to the history. This never waits for I/O.
    pub(crate) fn record(&self, draft: Draft) {
        self.revise(draft, 0, false);
    }

    pub fn record_failed_drill(&self, why: &str) {
        let message = format!("the drill of {} failed: {}", self.node, printable(why));
        self.record(Draft::new(kind::DRILL_FAILED, Severity::Warning, message));
    }

    /// Records that this node has changed its own files to match those that the PBX uses on `source`.
    pub fn record_used_files(&self, verb: &str, paths: &[std::path::PathBuf], source: &str) {
        // An event has a limited size.
        for group in paths.chunks(PATHS_PER_EVENT) {
            let names = report::words::list(&Vec::from_iter(group.iter().map(holdfast_system::escape::path)));
            let message = format!("{} {verb} {names}, to match {source}", self.node);
            self.record(Draft::new(kind::FILES_COPIED, Severity::Info, message));
        }
    }

    /// Returns when the units last became healthy on the active node, or 0.
    pub fn pbx_healthy_unix_ms(&self) -> u64 {
        let Some(snapshot) = self.snapshot() else {
            return 0;
        };
        let cluster = report::view::Cluster::of(&snapshot.status);
        let agent = cluster.active().and_then(|node| node.agent());
        agent.map_or(0, |agent| agent.units_healthy_unix_ms)
    }

    /// Records for how long a procedure, such as `migrate`, has kept the PBX down. Call it when that outage ends.
    pub fn record_outage(&self, command: &str, duration_ms: u64) {
        let command = printable(command);
        let duration = report::words::seconds(duration_ms);
        let message = format!("`holdfast {command}` kept the PBX down for {duration}");
        self.record(Draft::new(kind::OUTAGE, Severity::Info, message).with("duration_ms", duration_ms));
    }

    /// Adds an event to the history, where it replaces a lower `revision` with the same id. The alert for a
    /// `provisional` event is delayed, because another revision is expected.
    pub(crate) fn revise(&self, draft: Draft, revision: u64, provisional: bool) {
        let draft = draft.redacted(&self.redactor.borrow());
        let mut event = Event::new(draft, &self.cluster, &self.node, unix_ms());
        self.journal.order(&mut event, unix_ms());
        // Any node may come to send the alert, so the event is pending for the targets of all nodes.
        let mut subscriptions = targets::subscriptions(&self.settings().alerts);
        subscriptions.extend(self.peer_subscriptions.lock().values().flatten().cloned());
        self.merge(vec![Record {
            pending: targets::targets_for(event.severity, &subscriptions),
            event: serde_json::to_string(&event).expect("an event is valid JSON"),
            revision,
            provisional,
        }]);
    }

    /// Merges records into the journal, and counts the new events that happened after this process started.
    pub(crate) fn merge(&self, records: Vec<Record>) {
        let is_recent = |entry: &Arc<Entry>| entry.unix_ms >= self.started_unix_ms;
        for entry in self.journal.merge(records, unix_ms()).into_iter().filter(is_recent) {
            let counter = match entry.kind.as_str() {
                kind::FAILOVER => &self.counters.failovers,
                kind::SWITCHOVER => &self.counters.switchovers,
                kind::UNIT_RESTARTED => &self.counters.unit_restarts,
                _ => continue,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts blocks and metadata keys that this node has replaced with a peer's. Several calls become one event.
    pub fn repaired(&self, count: u64) {
        self.counters.repaired_blocks.fetch_add(count, Ordering::Relaxed);
    }

    /// Reports or withdraws a fault of the web server or of an alert target. The PBX is not affected by either.
    pub(crate) fn set_fault(&self, part: &'static str, fault: Option<Problem>) {
        let mut faults = self.faults.lock();
        faults.remove(part);
        faults.extend(fault.map(|fault| (part, fault)));
    }

    /// Returns the current faults of the web server and of the alert targets.
    pub fn problems(&self) -> Vec<Problem> {
        let faults = self.faults.lock();
        faults.values().cloned().collect()
    }
}
