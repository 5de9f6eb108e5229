//! What the runners need to know about the cluster, and what they want it to remember.

use std::collections::HashMap;
use std::sync::Mutex;

use holdfast_status::internal::Record;
use tokio::sync::watch;
use vip_agent_core::internal::Starts;
use vip_agent_core::{Facts, Role};

use super::lock;
use crate::clock::{self, Now, UnixMs};

#[derive(Default)]
pub(crate) struct ClusterView {
    state: Mutex<State>,
    /// Changes when the mount has begun to serve, or the PBX has been fenced.
    changes: watch::Sender<()>,
    /// Changes with the records of the data's versions.
    version_changes: watch::Sender<()>,
    starts: watch::Sender<Starts>,
}

#[derive(Default)]
struct State {
    role: Option<Role>,
    maintenance: bool,
    is_writable: bool,
    is_fenced: bool,
    is_stop_ordered: bool,
    epoch: u64,
    /// Absent without a role, and if the role is older than this agent.
    role_began: Option<Now>,
    records: HashMap<String, String>,
    /// The records that the daemon has yet to confirm.
    changed: HashMap<String, String>,
}

impl ClusterView {
    pub(crate) fn hear(&self, facts: &Facts, now: Now) {
        let mut state = lock(&self.state);
        match (state.role.replace(facts.role), facts.role) {
            (_, Role::Standby | Role::Lost) => (state.role_began, state.changed) = (None, HashMap::new()),
            (Some(Role::Standby | Role::Lost), _) | (None, Role::Promoting) => state.role_began = Some(now),
            _ => {}
        }
        let has_order_changed =
            std::mem::replace(&mut state.is_stop_ordered, facts.orders.stopped) != facts.orders.stopped;
        state.epoch += u64::from(has_order_changed || matches!(facts.role, Role::Standby | Role::Lost));
        state.maintenance = facts.orders.maintenance;
        let is_writable = facts.writable && matches!(facts.role, Role::Promoting | Role::Active);
        if std::mem::replace(&mut state.is_writable, is_writable) != is_writable {
            self.changes.send_replace(());
        }
        let is_version = |key: &str| {
            matches!(
                Record::parse(key),
                Some(Record::Images(_) | Record::Version(_) | Record::Upgrade(_))
            )
        };
        if (facts.records.iter()).any(|(key, value)| is_version(key) && state.records.get(key) != Some(value)) {
            self.version_changes.send_replace(());
        }
        state
            .changed
            .retain(|key, value| facts.records.get(key).map_or("", String::as_str) != value);
        state.records.clone_from(&facts.records);
    }

    pub(crate) fn set_fenced(&self, is_fenced: bool) {
        if std::mem::replace(&mut lock(&self.state).is_fenced, is_fenced) != is_fenced {
            self.changes.send_replace(());
        }
    }

    pub(crate) fn set_starts(&self, starts: Starts) {
        self.starts
            .send_if_modified(|last| std::mem::replace(last, starts) != starts);
    }

    pub(super) fn starts(&self) -> watch::Receiver<Starts> {
        self.starts.subscribe()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub(crate) fn version_changes(&self) -> watch::Receiver<()> {
        self.version_changes.subscribe()
    }

    pub(crate) fn changed_records(&self) -> HashMap<String, String> {
        lock(&self.state).changed.clone()
    }

    pub(super) fn records(&self) -> HashMap<String, String> {
        let state = lock(&self.state);
        state.records.clone().into_iter().chain(state.changed.clone()).collect()
    }

    /// Returns an empty text if there is no such record.
    pub(super) fn value(&self, key: &str) -> String {
        let state = lock(&self.state);
        state
            .changed
            .get(key)
            .or(state.records.get(key))
            .cloned()
            .unwrap_or_default()
    }

    pub(super) fn record(&self, key: String, value: String) {
        if self.value(&key) != value {
            lock(&self.state).changed.insert(key, value);
        }
    }

    pub(super) fn is_stopped(&self, unit: &str, service: &str) -> bool {
        !self
            .value(&Record::Stopped(&format!("{unit}/{service}")).to_string())
            .is_empty()
    }

    pub(super) fn is_upgrading(&self, unit: &str) -> bool {
        !self.value(&Record::Upgrade(unit).to_string()).is_empty()
    }

    /// Records why the version of a unit's data is in doubt. An empty text says that it is known.
    pub(super) fn record_upgrade(&self, unit: &str, why: String) {
        self.record(Record::Upgrade(unit).to_string(), why);
    }

    /// Returns the changes that end an unfinished upgrade, together with the stops that its script has left.
    pub(super) fn end_of_upgrade(&self, unit: &str) -> HashMap<String, String> {
        let is_stop = |key: &String| matches!(Record::parse(key), Some(Record::Stopped(path)) if path.split('/').next() == Some(unit));
        let keys = self
            .records()
            .into_keys()
            .filter(is_stop)
            .chain([Record::Upgrade(unit).to_string()]);
        keys.filter(|_| self.is_upgrading(unit))
            .map(|key| (key, String::new()))
            .collect()
    }

    /// Changes when another node or a restore may change the data.
    pub(super) fn epoch(&self) -> u64 {
        lock(&self.state).epoch
    }

    pub(crate) fn is_writable(&self) -> bool {
        lock(&self.state).is_writable
    }

    pub(super) fn is_fenced(&self) -> bool {
        lock(&self.state).is_fenced
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(
            lock(&self.state).role,
            Some(Role::Promoting | Role::Active | Role::Handover)
        )
    }

    pub(super) fn is_standby(&self) -> bool {
        lock(&self.state).role == Some(Role::Standby)
    }

    pub(super) fn is_in_maintenance(&self) -> bool {
        lock(&self.state).maintenance
    }

    /// Every file that was changed in this role has a later time, even if the clock has been set since.
    pub(super) fn role_began(&self) -> Option<UnixMs> {
        let (began, now) = (lock(&self.state).role_began?, clock::now());
        Some(UnixMs(
            began.unix.0.min(now.unix.0.saturating_sub(now.boot.0 - began.boot.0)),
        ))
    }
}
