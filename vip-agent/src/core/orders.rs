//! Turns changes in the operator's standing orders into actions on the PBX.

use super::notices::Notices;
use super::pbx::Pbx;
use crate::clock::Now;
use crate::lease::{Facts, Orders};
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct OrderTracker {
    /// `None` until the daemon has spoken. Orders given before this agent started are not carried out again.
    known: Option<Orders>,
    /// A stop or a restart was ordered, and not all units have stopped yet.
    stop_due: bool,
    restarted: u64,
    pub(super) part_restarts: HashMap<String, u64>,
}

impl OrderTracker {
    pub(super) fn hear(&mut self, facts: &Facts, now: Now, pbx: &mut Pbx, notices: &mut Notices) {
        for (path, revision) in &facts.part_restarts {
            let known = self.part_restarts.entry(path.clone()).or_default();
            if *revision > *known && self.known.is_some() {
                pbx.order_restart(path);
            }
            *known = (*known).max(*revision);
        }
        let new = facts.orders;
        let Some(old) = self.known.replace(new) else {
            self.restarted = new.restart_revision;
            return;
        };
        let is_cleared = new.clear_revision > old.clear_revision;
        let is_restarted = new.restart_revision > old.restart_revision;
        let is_stopped_or_started = new.stop_revision > old.stop_revision;
        if is_cleared {
            notices.clear_all();
            pbx.clear_probes();
        }
        if is_cleared || is_restarted || is_stopped_or_started || (old.maintenance && !new.maintenance) {
            pbx.forget_failures(now);
        }
        if is_restarted || is_stopped_or_started {
            pbx.allow_start();
            self.stop_due |= is_restarted || new.stopped;
        }
    }

    pub(super) fn settle(&mut self, pbx: &Pbx) {
        if self.stop_due && pbx.all_stopped() {
            self.stop_due = false;
            self.restarted = self.current().restart_revision;
        }
    }

    pub(super) fn current(&self) -> Orders {
        self.known.unwrap_or_default()
    }

    /// During maintenance a stop is carried out once, so that the vendor's scripts can start the PBX afterwards.
    pub(super) fn wants_stop(&self) -> bool {
        let orders = self.current();
        self.stop_due || (orders.stopped && !orders.maintenance)
    }

    /// The revision of the last restart for which all units have been stopped.
    pub(super) fn restarted(&self) -> u64 {
        self.restarted
    }
}
