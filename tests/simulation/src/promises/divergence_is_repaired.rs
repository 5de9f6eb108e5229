//! A replica that differs from the other two is detected, is not made active while another standby is eligible, and is
//! repaired by `holdfast check --repair`. No intact replica is ever reported as divergent.
//!
//! The correct side cannot be determined if the difference has spread through a resync, or if an intact replica was
//! resynced and has not been compared since. Only the alarm is required then.

use crate::clock::SECOND;
use crate::look;
use crate::machine::Machine;
use crate::promises::Corrupt;
use crate::world::World;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::Distrust;
use holdfast_replicator::integrity::check::Scope;

const NO_FALSE_ALARM: &str = "no intact replica is blamed";
const DETECTED: &str = "divergence is detected";
const NOT_CHOSEN: &str = "a divergent replica is not chosen";
const REPAIRED: &str = "divergence is repaired";

/// The time limit for detection. An idle cluster compares its digests every six seconds, confirms a difference after
/// two more, and then tells the standbys.
const DETECTED_WITHIN_US: u64 = 15 * SECOND;
const STEP_WITHIN_US: u64 = 30 * SECOND;

/// An error holds the name of the broken promise and a description of the violation.
type Verdict<T = ()> = Result<T, (&'static str, String)>;

impl Machine {
    /// Returns true if the replica may differ from the others although its checksums match.
    fn may_be_divergent(&self) -> bool {
        self.is_tampered || self.corruption.has_unverified()
    }
}

impl World {
    /// Checks that a difference between these groups of nodes, reported by the periodic comparison of digests or by a
    /// check, is no false alarm.
    pub(crate) fn difference_is_reported(&mut self, groups: &[Vec<NodeId>], divergent: Option<NodeId>) {
        self.tell(&format!("the replicas differ: {groups:?}, divergent {divergent:?}"));
        let was_damaged = |node: &NodeId| self.machines[node.0 as usize - 1].was_damaged;
        if !groups.iter().flatten().any(was_damaged) || divergent.is_some_and(|node| !was_damaged(&node)) {
            let facts = format!("{groups:?} are reported to differ, and {divergent:?} to be divergent");
            self.judge.blame(self.now_us, NO_FALSE_ALARM, facts);
        }
    }

    pub(crate) fn digest_was_stale(&mut self, id: u64) {
        if !self.machines[id as usize - 1].is_tampered {
            let facts = format!("n{id}'s digest does not match its metadata, which only the log has changed");
            self.judge.blame(self.now_us, NO_FALSE_ALARM, facts);
        }
    }

    /// Does what the manual tells an operator to do about a divergent replica. Call this after the cluster has
    /// recovered from all other faults.
    pub(crate) fn settle_divergence(&mut self) {
        if self.machines.iter().any(Machine::may_be_divergent)
            && let Err((promise, facts)) = self.find_and_repair()
        {
            self.judge.blame(self.now_us, promise, facts);
        }
    }

    fn find_and_repair(&mut self) -> Verdict {
        (1..=3).for_each(|id| self.verify_digest(id));
        self.run_for(SECOND / 4);
        let has_alarm = |world: &Self| world.machines.iter().any(|it| it.memory.digests.divergence().is_some());
        if self.replicas_differ()? {
            self.run_until(self.now_us + DETECTED_WITHIN_US, has_alarm);
        }
        let suspects = self.machines.iter().filter(|machine| machine.may_be_divergent());
        let suspects: Vec<u64> = suspects.map(|machine| machine.id).collect();
        let resynced = self.machines[self.active_or(1) as usize - 1].memory.trust.resynced.node;
        // The difference may be gone: a write may have overwritten it, or a node may have repaired the blocks that its
        // redo could not verify.
        if self.replicas_differ()? {
            if !has_alarm(self) {
                return Err((DETECTED, format!("one of {suspects:?} differs, and there is no alarm")));
            }
            match suspects[..] {
                [id] if resynced.is_none_or(|node| node.0 == id) && self.is_avoided(id)? => {
                    self.repair_divergent(id)?;
                }
                _ => return self.await_health(),
            }
        }
        // From here on, the other promises compare this replica with the model and with the others again.
        if let [id] = suspects[..] {
            let machine = &mut self.machines[id as usize - 1];
            (machine.is_tampered, machine.corruption) = (false, Corrupt::default());
        }
        self.await_health()
    }

    fn await_that(
        &mut self,
        within_us: u64,
        promise: &'static str,
        what: &str,
        is_so: impl Fn(&Self) -> bool,
    ) -> Verdict {
        let came_true = self.run_until(self.now_us + within_us, is_so);
        came_true
            .then_some(())
            .ok_or((promise, format!("expected within {within_us} µs: {what}")))
    }

    fn await_health(&mut self) -> Verdict {
        self.run_until(self.now_us + STEP_WITHIN_US, |world| world.is_well().is_ok());
        self.is_well().map_err(|why| ("it recovers", why))
    }

    fn replicas_differ(&mut self) -> Verdict<bool> {
        self.await_health()?;
        let hashes = [1, 2, 3].map(|id| look::hash(&self.replica(id).store));
        Ok(hashes[0] != hashes[1] || hashes[1] != hashes[2])
    }

    /// Returns true if every node knows that this one is divergent.
    pub(crate) fn is_known_divergent(&self, id: u64) -> bool {
        let knows = |machine: &Machine| machine.memory.trust.divergent.node == Some(NodeId(id));
        self.machines.iter().all(knows)
    }

    /// Checks that a switchover avoids the divergent node, if an intact standby is eligible. Returns false if no repair
    /// can follow, because the divergent node has to stay active or the difference has disappeared.
    fn is_avoided(&mut self, id: u64) -> Verdict<bool> {
        let what = format!("all nodes know that n{id} is divergent");
        let is_known = |world: &Self| world.is_known_divergent(id);
        if !self.run_until(self.now_us + DETECTED_WITHIN_US, is_known) {
            return if self.replicas_differ()? {
                Err((DETECTED, format!("expected in time: {what}")))
            } else {
                Ok(false)
            };
        }
        self.await_health()?;
        let from = self.active_or(id);
        let is_fit = |other: u64| other != id && other != from && self.replica(other).core().is_eligible();
        if !(1..=3).any(is_fit) {
            return Ok(from != id);
        }
        self.switch_over(from, None);
        let has_moved = |world: &Self| world.active().is_some_and(|active| active != from);
        self.await_that(STEP_WITHIN_US, NOT_CHOSEN, "the switchover succeeds", has_moved)?;
        if self.active() == Some(id) {
            return Err((
                NOT_CHOSEN,
                format!("n{from} has handed over to n{id}, although another standby is fit"),
            ));
        }
        Ok(true)
    }

    fn repair_divergent(&mut self, id: u64) -> Verdict {
        self.await_health()?;
        let scope = Scope {
            repair: true,
            ..Scope::default()
        };
        let result = self.check(self.active_or(id), scope).expect("all replicas run");
        self.await_that(STEP_WITHIN_US, REPAIRED, "the check ends", |_| result.is_closed())?;
        let summary = result.take();
        let is_complete = matches!(&summary, Some(Ok(it)) if it.differences == it.repaired && it.missing.is_empty());
        if !is_complete || self.replicas_differ()? {
            return Err((
                REPAIRED,
                format!("n{id} differs after a check that ended with {summary:?}"),
            ));
        }
        self.figures.divergences_repaired += 1;
        let is_clear = |machine: &Machine| {
            machine.memory.trust.distrust() == Distrust::default() && machine.memory.digests.divergence().is_none()
        };
        let what = "the alarm ends and all replicas are trusted";
        self.await_that(DETECTED_WITHIN_US, REPAIRED, what, |world| {
            world.machines.iter().all(is_clear)
        })
    }
}
