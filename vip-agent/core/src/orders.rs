//! Turns changes in the operator's orders into actions on the PBX.
//!
//! An *order* is a command that stays in force on all nodes, such as `holdfast pbx stop` (docs/failover.md, "Stops and
//! maintenance"). Its *revision* rises each time the command is given, so an agent can tell which orders it has yet to
//! carry out.

use super::pbx::Pbx;
use super::raised_faults::RaisedFaults;
use crate::clock::Now;
use crate::lease::{Facts, Orders};
use holdfast_health::placement::Intent;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The revisions of the orders that have been carried out on this node. A new agent carries out those that are newer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Completed {
    stop: u64,
    pub(super) restart: u64,
    clear: u64,
    maintenance: bool,
    /// The restarts of single units and services, by `UNIT` or `UNIT/SERVICE`.
    parts: BTreeMap<String, u64>,
}

#[derive(Default)]
pub(super) struct OrderTracker {
    current: Orders,
    /// A stop or a restart was ordered, and not all units have stopped yet.
    stop_due: bool,
    /// The revision of each accepted restart of a single unit or service. It is completed once that has stopped.
    pub(super) parts: BTreeMap<String, u64>,
    pub(super) completed: Completed,
}

impl OrderTracker {
    /// Continues from the previous agent's record. Call this before the first `hear`. Without a record, the orders so
    /// far count as carried out.
    pub(super) fn resume(&mut self, recorded: Option<Completed>, facts: &Facts) {
        self.completed = recorded.unwrap_or_else(|| Completed {
            stop: facts.orders.stop_revision,
            restart: facts.orders.restart_revision,
            clear: facts.orders.clear_revision,
            maintenance: facts.orders.maintenance,
            parts: facts.part_restarts.clone().into_iter().collect(),
        });
        self.parts = self.completed.parts.clone();
        self.current = Orders {
            stop_revision: self.completed.stop,
            restart_revision: self.completed.restart,
            clear_revision: self.completed.clear,
            maintenance: self.completed.maintenance,
            ..Orders::default()
        };
    }

    /// Applies the orders that have changed since the last facts. Returns true if there has been a `holdfast clear`.
    pub(super) fn hear(&mut self, facts: &Facts, now: Now, pbx: &mut Pbx, faults: &mut RaisedFaults) -> bool {
        for (path, revision) in &facts.part_restarts {
            let known = self.parts.entry(path.clone()).or_default();
            // A restart that has to wait keeps its old revision, so the next facts try it again.
            if *revision <= *known || pbx.order_restart(path) {
                *known = *revision;
            }
        }
        let new = facts.orders;
        let old = std::mem::replace(&mut self.current, new);
        let is_cleared = new.clear_revision > old.clear_revision;
        let is_restarted = new.restart_revision > old.restart_revision;
        let is_stopped_or_started = new.stop_revision > old.stop_revision;
        let has_maintenance_ended = old.maintenance && !new.maintenance;
        if is_cleared {
            faults.clear_all();
            pbx.clear_probes();
        }
        if is_cleared || is_restarted || is_stopped_or_started || has_maintenance_ended {
            pbx.forget_failures(now);
        }
        if is_restarted || is_stopped_or_started || has_maintenance_ended {
            pbx.end_local_stops();
        }
        if is_restarted || is_stopped_or_started {
            pbx.allow_start();
            self.stop_due |= is_restarted || new.stopped;
        }
        is_cleared
    }

    /// Marks the orders as completed whose units have stopped.
    pub(super) fn settle(&mut self, pbx: &Pbx) {
        let completed = &mut self.completed;
        let current = self.current;
        self.stop_due &= !pbx.all_stopped();
        completed.clear = current.clear_revision;
        completed.maintenance = current.maintenance;
        for (path, revision) in &self.parts {
            if completed.parts.get(path) != Some(revision) && !pbx.is_restarting(path) {
                completed.parts.insert(path.clone(), *revision);
            }
        }
        if !self.stop_due {
            completed.stop = current.stop_revision;
            completed.restart = current.restart_revision;
        }
    }

    pub(super) fn current(&self) -> Orders {
        self.current
    }

    pub(super) fn is_stop_due(&self) -> bool {
        self.stop_due
    }

    /// Returns true if the orders require the units to stop. For a restart, and for a stop during maintenance
    /// (`Intent::StoppedOnce`), that is so only until they have stopped once.
    pub(super) fn wants_stop(&self) -> bool {
        self.stop_due || self.current.intent() == Intent::Stopped
    }
}
