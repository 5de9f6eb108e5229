//! The promises about the log hold within a timeline, which is one sequence of committed entries. A run has a single
//! timeline until one of these events may lose data:
//!
//! - An operator recovers a store by force. Only the entries that its log lacks may be lost.
//! - A recovered machine is restored from a backup taken during its recovery, or its disk loses writes. Only the
//!   entries that its log lacks may be lost.
//! - Two machines are restored from backups, either at the same time or after all stores of their timeline are gone.
//!   Only the entries that their logs lack may be lost.
//! - An operator confirms an empty file system, or two stores are emptied before their nodes have recorded that a file
//!   system exists.
//!
//! The affected machines then start a new timeline. The stores of the previous one must keep what they have committed.

use super::alone_ends_once::Alone;
use super::consensus::Consensus;
use super::{DurableStays, OneOrder, ReceivedStays, ReplicasAgree, Shadow};
use crate::machine::Machine;
use crate::world::World;
use holdfast_storage::apply::Committed;

pub const ONE_HISTORY: &str = "one history";

#[derive(Default)]
pub struct Timeline {
    /// The number of the first timeline of this file system. A timeline that begins with a restored machine has the
    /// same value here as its parent.
    pub family: usize,
    /// The timeline from which this one was forked, and the time of the fork.
    pub parent: Option<(usize, u64)>,
    /// True once all stores of this timeline were lost, so that only backups have its entries.
    pub is_lost: bool,
    pub consensus: Consensus,
    pub alone: Alone,
    pub order: OneOrder,
    pub durable: DurableStays,
    pub received: ReceivedStays,
    pub agree: ReplicasAgree,
}

/// Returns the machines of one timeline.
pub fn on(timeline: usize, machines: &[Machine]) -> impl Iterator<Item = &Machine> {
    machines.iter().filter(move |machine| machine.timeline == timeline)
}

impl World {
    pub(crate) fn timeline(&self, id: u64) -> &Timeline {
        &self.judge.timelines[self.machines[id as usize - 1].timeline]
    }

    pub(crate) fn timeline_mut(&mut self, id: u64) -> &mut Timeline {
        &mut self.judge.timelines[self.machines[id as usize - 1].timeline]
    }

    /// Starts a new timeline for these machines. It inherits the entries up to `last` from the first machine's
    /// timeline.
    pub(crate) fn fork(&mut self, ids: &[u64], last: u64, is_new_history: bool) {
        let (number, parent) = (self.judge.timelines.len(), self.timeline(ids[0]));
        let timeline = Timeline {
            family: if is_new_history { number } else { parent.family },
            parent: Some((self.machines[ids[0] as usize - 1].timeline, self.now_us)),
            order: parent.order.until(last),
            received: ReceivedStays::of(number),
            ..Timeline::default()
        };
        self.judge.timelines.push(timeline);
        self.tell(&format!("timeline {number} begins on {ids:?} after entry {last}"));
        ids.iter().for_each(|id| self.enter(*id, number));
    }

    pub(crate) fn enter(&mut self, id: u64, timeline: usize) {
        let machine = &mut self.machines[id as usize - 1];
        if std::mem::replace(&mut machine.timeline, timeline) != timeline {
            machine.shadow = Shadow::default();
        }
    }

    /// Moves a node to another timeline if it commits an entry of that timeline. This is allowed only if both timelines
    /// have the same entries before that one.
    pub(crate) fn follow_timeline(&mut self, id: u64, entry: &Committed) {
        let (own, index) = (self.timeline(id), entry.index.0);
        // The empty entries with which two leaders begin their terms can be identical, so prefer the node's own
        // timeline.
        let is_own_next = entry.data.is_empty() && index == own.order.last() + 1 && own.consensus.was_led(entry.term.0);
        if self.judge.timelines.len() == 1 || own.order.has(entry) || is_own_next {
            return;
        }
        let machine = &self.machines[id as usize - 1];
        let continues = |other: &Timeline| {
            (other.family == own.family || !machine.whole)
                && other.order.has(entry)
                && other.order.shared_with(&own.order) >= index - 1
        };
        let Some(timeline) = self.judge.timelines.iter().position(continues) else {
            return;
        };
        // A crash can make a node forget that entries were committed, although its files have their data.
        let forgotten = (index..=machine.committed).filter_map(|index| Some((index, own.order.term(index)?)));
        let written = own.order.written(forgotten);
        self.enter(id, timeline);
        let machine = &mut self.machines[id as usize - 1];
        machine.committed = index - 1;
        for ino in written {
            machine.corruption.insert_all_of(ino);
            machine.corruption.mark_unverified(ino);
        }
    }

    /// Returns true if the timeline of `source` has the entries that `id` has committed, up to this index.
    pub(crate) fn has_entries_of(&self, source: u64, id: u64, committed: u64) -> bool {
        let (theirs, own) = (self.timeline(source), self.timeline(id));
        theirs.family == own.family && theirs.order.shared_with(&own.order) >= committed
    }

    /// Returns true if the machines that have data belong to more than one timeline.
    pub(crate) fn is_split(&self) -> bool {
        let mut with_data = self.machines.iter().filter(|machine| !machine.is_blank);
        let first = with_data.next().map(|machine| machine.timeline);
        with_data.any(|machine| Some(machine.timeline) != first)
    }

    pub(crate) fn process_or_disk_is_gone(&mut self) {
        for timeline in &mut self.judge.timelines {
            timeline.received.ended(&self.machines);
        }
    }
}
