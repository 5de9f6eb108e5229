//! What outlasts the program: the answered dialogs, and when Asterisk was last seen with them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::dialog::Dialog;
use super::plan::{Plan, Reason};
use super::splice::Splice;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watch {
    pub(super) node: String,
    /// The time at which that node's Asterisk has started, in its own words.
    pub(super) started: String,
    /// When it last answered.
    pub(super) unix_ms: u64,
    /// The number of its answered calls of which no dialog is known.
    pub(super) unknown_calls: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    Live,
    /// Its Asterisk is gone, and the next one is not ready.
    Orphaned,
    Restoring,
    /// This program repeats a BYE.
    Ending,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) dialog: Dialog,
    pub(super) phase: Phase,
    /// The unique id of its channel. A dialog without one may belong to another program, and is not stored.
    pub(super) channel: String,
    /// The id that Asterisk gives to all channels of a call.
    pub(super) call: String,
    pub(super) plan: Result<Plan, Reason>,
    pub(super) splice: Option<Splice>,
    /// When its last attempts have begun.
    pub(super) restores_unix_ms: Vec<u64>,
    /// When the parties last heard each other, unless they do now.
    pub(super) silent_since_unix_ms: Option<u64>,
}

/// The whole ledger, or a change to it, which is stored completely or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) watch: Watch,
    /// The entries by Call-ID. `None` removes one.
    pub(crate) entries: BTreeMap<String, Option<Entry>>,
    /// The UDP ports of Asterisk. A change lists those that it has opened or closed.
    pub(crate) ports: BTreeSet<u16>,
}

impl Ledger {
    pub(crate) fn apply(&mut self, change: Self) {
        self.watch = change.watch;
        for port in change.ports {
            if !self.ports.remove(&port) {
                self.ports.insert(port);
            }
        }
        for (call_id, entry) in change.entries {
            match entry {
                Some(entry) => self.entries.insert(call_id, Some(entry)),
                None => self.entries.remove(&call_id),
            };
        }
    }
}
