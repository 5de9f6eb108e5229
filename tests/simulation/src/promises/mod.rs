//! The invariants that must hold under all faults, called promises. Most have their own file. The first broken promise
//! ends the run.

pub mod addresses_converge;
mod alone_ends_once;
pub mod answers_are_linearizable;
mod consensus;
mod copies_end;
mod corruption_is_not_served;
mod divergence_is_repaired;
mod durable_stays;
mod every_request_ends;
mod files_have_their_history;
pub mod holds_are_safe;
mod it_recovers;
mod log_is_bounded;
mod memory_is_bounded;
mod no_stale_read;
mod one_address;
mod one_order;
mod one_side_goes_on;
pub mod one_writer;
mod orders_keep_to_their_history;
mod received_stays;
mod replicas_agree;
mod resync_keeps_a_state;
mod timeline;

pub use corruption_is_not_served::Corrupt;
pub use durable_stays::DurableStays;
pub use every_request_ends::LATE_MS;
pub use files_have_their_history::Shadow;
pub use one_order::OneOrder;
pub use received_stays::ReceivedStays;
pub use replicas_agree::ReplicasAgree;
pub use resync_keeps_a_state::StateBefore;
pub use timeline::{ONE_HISTORY, Timeline, on};

use super::world::World;
use holdfast_proto::control::Members;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    pub promise: &'static str,
    pub facts: String,
    pub at_us: u64,
}

pub struct Judge {
    pub timelines: Vec<Timeline>,
    meetings: one_side_goes_on::Meetings,
    /// The expected membership after the last change of a node's address. It is cleared when a disk is replaced,
    /// because a change that has not reached the other nodes yet may be lost with that store.
    pub addresses: Option<Members>,
    pub broken: Option<Broken>,
}

impl Default for Judge {
    fn default() -> Self {
        Self {
            timelines: vec![Timeline::default()],
            meetings: Default::default(),
            addresses: None,
            broken: None,
        }
    }
}

impl Judge {
    pub fn blame(&mut self, at_us: u64, promise: &'static str, facts: impl Into<String>) {
        let facts = facts.into();
        self.broken.get_or_insert(Broken { promise, facts, at_us });
    }

    pub fn judge(&mut self, at_us: u64, promise: &'static str, verdict: Result<(), String>) {
        if let Err(facts) = verdict {
            self.blame(at_us, promise, facts);
        }
    }
}

impl World {
    /// Checks the size of each log. This reads the disks, so it runs only at each fault and at the end of a run.
    pub(crate) fn measure_logs(&mut self) {
        let bounded = log_is_bounded::check(&self.machines);
        self.judge.judge(self.now_us, "the log is bounded", bounded);
    }

    /// Checks the promises that must hold after each event.
    pub(crate) fn suspect(&mut self) {
        for machine in &mut self.machines {
            machine.was_damaged |= machine.is_tampered || machine.has_faulty_reads || !machine.corruption.is_empty();
        }
        let now_us = self.now_us;
        let held = holds_are_safe::check(&mut self.machines);
        self.judge.judge(now_us, holds_are_safe::PROMISE, held);
        let bounded = memory_is_bounded::check(&self.machines);
        self.judge.judge(now_us, "memory is bounded", bounded);
        for number in 0..self.judge.timelines.len() {
            let (timeline, machines) = (&mut self.judge.timelines[number], || on(number, &self.machines));
            let verdicts = [
                (
                    "only the operator suspends the quorum",
                    timeline.alone.check(machines()),
                ),
                ("one writer", one_writer::check(machines(), now_us)),
                ("consensus", timeline.consensus.check(machines(), now_us)),
                ("one address", one_address::check(machines(), now_us)),
                ("what is received stays", timeline.received.look(machines())),
            ];
            for (promise, verdict) in verdicts {
                self.judge.judge(now_us, promise, verdict);
            }
        }
        if self.judge.timelines.len() > 1 {
            let decided = self.check_meetings();
            self.judge.judge(now_us, one_side_goes_on::PROMISE, decided);
        }
    }
}
