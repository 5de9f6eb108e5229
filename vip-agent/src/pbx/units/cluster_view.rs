//! Shares the state of the cluster between the agent's loop and the units' runners.
//!
//! * The *role state* is the core's summary of what this node's role and the operator's orders allow.
//! * The *records* are values in the register, which the nodes share outside the log
//!   (`docs/internals/adr/0039-the-register.md`). An example is the version of a unit's data. The daemon sends them
//!   with its facts. A runner's change goes to the daemon with every report until the facts confirm it.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_health::status::Record;
use parking_lot::Mutex;
use tokio::sync::watch;
use vip_agent_core::{Facts, Role, RoleState, UnixMs};

use super::records::Records;
use crate::clock;

#[derive(Default)]
pub(crate) struct ClusterView {
    role_state: watch::Sender<Arc<RoleState>>,
    state: Mutex<State>,
    /// Signals each change of a record about the data's images, version or upgrade.
    version_changes: watch::Sender<()>,
    /// The number of the daemon's last request to repeat the checks of this server.
    recheck: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    /// The records in the daemon's latest facts.
    confirmed: HashMap<String, String>,
    /// The records that the daemon has yet to confirm.
    changed: HashMap<String, String>,
    /// `confirmed` with `changed` applied to it.
    merged: Records,
}

impl ClusterView {
    /// Takes over the records in the daemon's latest facts.
    pub(crate) fn update_records(&self, facts: &Facts) {
        let state = &mut *self.state.lock();
        if state.confirmed == facts.records && state.changed.is_empty() {
            return;
        }
        let is_version = |key: &str| {
            matches!(
                Record::parse(key),
                Some(Record::Images(_) | Record::Version(_) | Record::Upgrade(_))
            )
        };
        if (facts.records.iter()).any(|(key, value)| is_version(key) && state.confirmed.get(key) != Some(value)) {
            self.version_changes.send_replace(());
        }
        // A change is dropped once the daemon has confirmed it, or when this node is no longer active.
        let has_role = !matches!(facts.role, Role::Standby | Role::Lost);
        state
            .changed
            .retain(|key, value| has_role && facts.records.get(key).map_or("", String::as_str) != value);
        state.confirmed.clone_from(&facts.records);
        let mut merged = facts.records.clone();
        merged.extend(state.changed.clone());
        state.merged = merged.into();
    }

    /// Call this after each step of the core, before its duties are carried out.
    pub(crate) fn set_role_state(&self, role_state: RoleState) {
        if *self.role_state() != role_state {
            self.role_state.send_replace(role_state.into());
        }
    }

    pub(crate) fn role_state(&self) -> Arc<RoleState> {
        self.role_state.borrow().clone()
    }

    pub(crate) fn role_states(&self) -> watch::Receiver<Arc<RoleState>> {
        self.role_state.subscribe()
    }

    pub(crate) fn version_changes(&self) -> watch::Receiver<()> {
        self.version_changes.subscribe()
    }

    pub(crate) fn request_recheck(&self, number: u64) {
        self.recheck
            .send_if_modified(|last| std::mem::replace(last, number) != number);
    }

    pub(crate) fn rechecks(&self) -> watch::Receiver<u64> {
        self.recheck.subscribe()
    }

    pub(crate) fn changed_records(&self) -> HashMap<String, String> {
        self.state.lock().changed.clone()
    }

    pub(super) fn records(&self) -> Records {
        self.state.lock().merged.clone()
    }

    /// Changes these records together, so that a report to the daemon has all of the changes or none. An empty value
    /// removes a record.
    pub(super) fn record_all(&self, changes: impl IntoIterator<Item = (String, String)>) {
        let state = &mut *self.state.lock();
        state
            .changed
            .extend(changes.into_iter().filter(|(key, value)| state.merged.set(key, value)));
    }

    /// Returns when this node became active, if this agent has seen that. Every file that was changed since then has a
    /// later time, even if the clock has been set back.
    pub(super) fn role_began(&self) -> Option<UnixMs> {
        let began = self.role_state().role_began?;
        let now = clock::now();
        Some(UnixMs(
            began.unix.0.min(now.unix.0.saturating_sub(now.boot.0 - began.boot.0)),
        ))
    }
}
