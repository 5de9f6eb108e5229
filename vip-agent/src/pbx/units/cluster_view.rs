//! What the runners need to know about the cluster, and what they want it to remember.

use std::collections::HashMap;
use std::sync::Mutex;

use super::lock;
use crate::clock::{self, Now, UnixMs};
use crate::lease::{Facts, Role};

#[derive(Default)]
pub(crate) struct ClusterView(Mutex<State>);

#[derive(Default)]
struct State {
    role: Option<Role>,
    maintenance: bool,
    /// Absent without a role, and if the role is older than this agent.
    role_began: Option<Now>,
    records: HashMap<String, String>,
    /// The records that the daemon has yet to confirm.
    changed: HashMap<String, String>,
}

impl ClusterView {
    pub(crate) fn hear(&self, facts: &Facts, now: Now) {
        let mut state = lock(&self.0);
        match (state.role.replace(facts.role), facts.role) {
            (_, Role::Standby | Role::Lost) => (state.role_began, state.changed) = (None, HashMap::new()),
            (Some(Role::Standby | Role::Lost), _) | (None, Role::Promoting) => state.role_began = Some(now),
            _ => {}
        }
        state.maintenance = facts.orders.maintenance;
        state.changed.retain(|key, value| facts.records.get(key) != Some(value));
        state.records.clone_from(&facts.records);
    }

    pub(crate) fn changed_records(&self) -> HashMap<String, String> {
        lock(&self.0).changed.clone()
    }

    pub(super) fn records(&self) -> HashMap<String, String> {
        let state = lock(&self.0);
        state.records.clone().into_iter().chain(state.changed.clone()).collect()
    }

    pub(super) fn record(&self, key: String, value: String) {
        let mut state = lock(&self.0);
        if state.changed.get(&key).or(state.records.get(&key)) != Some(&value) {
            state.changed.insert(key, value);
        }
    }

    pub(super) fn is_active(&self) -> bool {
        matches!(
            lock(&self.0).role,
            Some(Role::Promoting | Role::Active | Role::Handover)
        )
    }

    pub(super) fn is_standby(&self) -> bool {
        lock(&self.0).role == Some(Role::Standby)
    }

    pub(super) fn is_in_maintenance(&self) -> bool {
        lock(&self.0).maintenance
    }

    /// Every file that was changed in this role has a later time, even if the clock has been set since.
    pub(super) fn role_began(&self) -> Option<UnixMs> {
        let (began, now) = (lock(&self.0).role_began?, clock::now());
        Some(UnixMs(
            began.unix.0.min(now.unix.0.saturating_sub(now.boot.0 - began.boot.0)),
        ))
    }
}
