//! The pure state machine of a switchover, which moves the active role to a standby gracefully. `switchover_driver`
//! carries out what it decides.
//!
//! The steps come in this order:
//!
//! 1. vip-agent stops the PBX and releases the VIP. The file system still works, because the PBX needs it to stop.
//! 2. The recordings that the PBX has closed are *sealed*, which stores a hash of each. That needs the file system too.
//! 3. New requests are refused, and the sequenced changes are committed, so that the successor has all of them.
//! 4. The lease ends, and the leadership is transferred.
//!
//! Each step has a time limit. The first two are then skipped. If the third does not finish, this node stays active.

use crate::node::AgentFacts;
use holdfast_proto::stream;

/// The step that a switchover has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// vip-agent stops the units gracefully and removes the VIP.
    Releasing,
    /// The files that the PBX closed while it stopped are sealed.
    Sealing,
    /// New requests are not accepted, and those in progress are committed.
    Flushing,
    /// The role has ended, and the node waits for the successor's election.
    Transferring,
}

/// The state that a switchover depends on. It is unrelated to the facts for the role, for placement or for vip-agent.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub now_ms: u64,
    pub agent: &'a AgentFacts,
    /// The previous active node may hold the VIP until this time.
    pub vip_not_before_ms: u64,
    /// How long the PBX's units may take to stop, one after another.
    pub units_stop_ms: u64,
    /// True if this node's disk does not respond to reads.
    pub is_mute: bool,
    /// True if no closed file waits to be sealed.
    pub is_sealed: bool,
    /// True if all sequenced changes are committed.
    pub is_flushed: bool,
    /// The Raft id of the leader, if one is known.
    pub leader: Option<u64>,
    /// True if this node leads and no transfer is in progress.
    pub still_leads: bool,
}

/// The action that the node must take next.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    Wait,
    /// Stop accepting requests.
    Flush,
    /// End the role, and transfer the leadership with this message.
    Transfer(stream::Handover),
    /// Keep the role, for this reason.
    Stay(&'static str),
    /// The transfer is over. `taken` is true if the chosen node has become the leader.
    Ended {
        taken: bool,
    },
}

/// One switchover, on the node that gives the role away.
#[derive(Clone, Debug)]
pub struct Switchover {
    /// The term of the role that is handed over.
    term: u64,
    /// The Raft id of the successor.
    pub to: u64,
    pub step: Step,
    /// When the current step began.
    step_since_ms: u64,
    /// True if the VIP is known to be gone from all nodes, so that the successor need not wait for it.
    vip_released: bool,
    /// The time since which no agent has been connected.
    agent_absent_since_ms: Option<u64>,
    /// True if an agent was connected during this switchover, so that it may return.
    agent_seen: bool,
    reason: String,
}

/// A restarted agent reports its progress within this time. The PBX may still be stopping and need its files.
const AGENT_RETURN_MS: u64 = 3000;

/// How long the switchover waits for the PBX beyond its units' own stop timeouts.
const RELEASE_SLACK_MS: u64 = 30_000;

/// How long the PBX may take to stop if the disk does not respond to reads. A process that waits for such a disk cannot
/// be killed until its file system is gone, but the other processes get this time to stop.
const STALLED_READS_MAX_MS: u64 = 10_000;

/// The time limit for sealing, which reads the recordings again, usually from memory. The rest stay unsealed.
const SEAL_MAX_MS: u64 = 3000;

/// The time limit for pending changes to become durable on two nodes. If they do not, the PBX is better off here.
const FLUSH_MAX_MS: u64 = 10_000;

/// The time limit for the successor's election.
const TRANSFER_MAX_MS: u64 = 10_000;

impl Switchover {
    /// Starts a switchover. `reason` is shown later to explain why the role moved.
    pub fn new(term: u64, to: u64, reason: String, now_ms: u64) -> Self {
        Self {
            term,
            to,
            step: Step::Releasing,
            step_since_ms: now_ms,
            vip_released: false,
            agent_absent_since_ms: None,
            agent_seen: false,
            reason,
        }
    }

    /// Advances the switchover, and returns what the node must do next.
    pub fn step(&mut self, facts: &Facts<'_>) -> Next {
        match self.step {
            Step::Releasing => self.release(facts),
            Step::Sealing => self.seal(facts),
            Step::Flushing if facts.is_flushed => {
                self.enter(Step::Transferring, facts);
                Next::Transfer(stream::Handover {
                    term: self.term,
                    vip_released: self.vip_released,
                    reason: self.reason.clone(),
                    ..stream::Handover::default()
                })
            }
            Step::Flushing if facts.now_ms >= self.step_since_ms + FLUSH_MAX_MS => {
                Next::Stay("the latest writes did not become durable on two nodes in time")
            }
            Step::Flushing => Next::Wait,
            Step::Transferring => {
                let taken = facts.leader == Some(self.to);
                let failed = facts.now_ms >= self.step_since_ms + TRANSFER_MAX_MS || facts.still_leads;
                if taken || failed {
                    Next::Ended { taken }
                } else {
                    Next::Wait
                }
            }
        }
    }

    /// Waits until the agent has stopped the PBX and released the VIP, or until that can no longer be expected.
    fn release(&mut self, facts: &Facts<'_>) -> Next {
        let agent = facts.agent;
        let released = agent.connected && agent.released_term >= self.term;
        // After this time the agent has killed every unit, and what still runs cannot be killed. Keeping the role would
        // serve no clients.
        let full_limit_ms = facts.units_stop_ms.max(agent.units_stop_ms) + RELEASE_SLACK_MS;
        let limit_ms = if facts.is_mute {
            STALLED_READS_MAX_MS
        } else {
            full_limit_ms
        };
        let is_overdue = facts.now_ms >= self.step_since_ms + limit_ms;

        // An agent that was connected during this switchover may be restarting, and gets time to return.
        if agent.connected {
            self.agent_seen = true;
            self.agent_absent_since_ms = None;
        } else {
            self.agent_absent_since_ms.get_or_insert(facts.now_ms);
        }
        let return_wait_ms = if self.agent_seen { AGENT_RETURN_MS } else { 0 };
        let is_agent_gone = self
            .agent_absent_since_ms
            .is_some_and(|since| facts.now_ms >= since + return_wait_ms);
        if released || is_agent_gone || is_overdue {
            // A release does not count while the previous active node may still hold the VIP.
            self.vip_released = released && facts.now_ms >= facts.vip_not_before_ms;
            self.enter(Step::Sealing, facts);
            self.seal(facts)
        } else {
            Next::Wait
        }
    }

    /// Waits until the closed files are sealed. Sealing reads them, so it is skipped if the disk does not respond.
    fn seal(&mut self, facts: &Facts<'_>) -> Next {
        if facts.is_sealed || facts.is_mute || facts.now_ms >= self.step_since_ms + SEAL_MAX_MS {
            self.enter(Step::Flushing, facts);
            Next::Flush
        } else {
            Next::Wait
        }
    }

    fn enter(&mut self, step: Step, facts: &Facts<'_>) {
        self.step = step;
        self.step_since_ms = facts.now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(agent: &AgentFacts, now_ms: u64) -> Facts<'_> {
        Facts {
            now_ms,
            agent,
            vip_not_before_ms: 0,
            units_stop_ms: 60_000,
            is_mute: false,
            is_sealed: true,
            is_flushed: true,
            leader: Some(1),
            still_leads: false,
        }
    }

    fn agent(connected: bool, released_term: u64) -> AgentFacts {
        AgentFacts {
            connected,
            released_term,
            ..AgentFacts::default()
        }
    }

    #[test]
    fn closed_files_are_sealed_first_within_a_time_limit() {
        let gone = agent(true, 5);
        let unsealed = |now_ms| Facts {
            is_sealed: false,
            ..facts(&gone, now_ms)
        };
        let mut handover = begun();
        assert_eq!(handover.step(&unsealed(1000)), Next::Wait);
        assert_eq!(handover.clone().step(&facts(&gone, 1100)), Next::Flush);
        assert_eq!(handover.step(&unsealed(1000 + SEAL_MAX_MS - 1)), Next::Wait);
        assert_eq!(handover.step(&unsealed(1000 + SEAL_MAX_MS)), Next::Flush);
    }

    fn begun() -> Switchover {
        Switchover::new(5, 2, "planned".into(), 1000)
    }

    fn transferred(handover: &mut Switchover, agent: &AgentFacts, vip_not_before_ms: u64) -> stream::Handover {
        let facts = Facts {
            vip_not_before_ms,
            ..facts(agent, 2000)
        };
        assert_eq!(handover.step(&facts), Next::Flush);
        match handover.step(&facts) {
            Next::Transfer(message) => message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_vip_counts_as_released_only_if_the_agent_confirms_this_role_after_the_wait() {
        assert_eq!(begun().step(&facts(&agent(true, 4), 2000)), Next::Wait);
        assert!(transferred(&mut begun(), &agent(true, 5), 2000).vip_released);
        assert!(!transferred(&mut begun(), &agent(true, 5), 2001).vip_released);
        assert!(!transferred(&mut begun(), &agent(false, 5), 0).vip_released);
    }

    #[test]
    fn the_switchover_waits_for_a_restarted_agent() {
        let (there, gone) = (agent(true, 4), agent(false, 0));
        let mut handover = begun();
        assert_eq!(handover.step(&facts(&there, 2000)), Next::Wait);
        assert_eq!(handover.step(&facts(&gone, 3000)), Next::Wait);
        assert_eq!(
            handover.step(&facts(&there, 5000)),
            Next::Wait,
            "the PBX is still stopping"
        );
        assert_eq!(handover.step(&facts(&gone, 6000)), Next::Wait);
        assert_eq!(handover.step(&facts(&gone, 8999)), Next::Wait);
        assert_eq!(handover.step(&facts(&gone, 9000)), Next::Flush);
    }

    #[test]
    fn the_switchover_does_not_wait_for_a_pbx_on_a_dead_disk() {
        let waits = agent(true, 4);
        let at = |now_ms| Facts {
            is_mute: true,
            ..facts(&waits, now_ms)
        };
        let mut handover = begun();
        assert_eq!(handover.step(&at(10_999)), Next::Wait);
        assert_eq!(handover.step(&at(11_000)), Next::Flush);
        let Next::Transfer(message) = handover.step(&at(11_000)) else {
            panic!("all is flushed");
        };
        assert!(!message.vip_released, "the new owner has to wait for the address");
    }

    #[test]
    fn a_pbx_that_cannot_be_killed_does_not_keep_the_role() {
        let waits = agent(true, 4);
        let mut handover = begun();
        assert_eq!(handover.step(&facts(&waits, 90_999)), Next::Wait);
        assert_eq!(handover.step(&facts(&waits, 91_000)), Next::Flush);
        let Next::Transfer(message) = handover.step(&facts(&waits, 91_000)) else {
            panic!("all is flushed");
        };
        assert!(!message.vip_released, "the new owner has to wait for the address");
    }

    #[test]
    fn the_role_stays_if_writes_do_not_become_durable() {
        let gone = agent(true, 5);
        let mut handover = begun();
        let unflushed = |now_ms| Facts {
            is_flushed: false,
            ..facts(&gone, now_ms)
        };
        assert_eq!(handover.step(&unflushed(2000)), Next::Flush);
        assert_eq!(handover.step(&unflushed(11_999)), Next::Wait);
        assert!(matches!(handover.step(&unflushed(12_000)), Next::Stay(_)));
    }

    #[test]
    fn a_transfer_ends_on_success_failure_or_timeout() {
        let gone = agent(true, 5);
        let ends = |facts: Facts<'_>| {
            let mut handover = begun();
            transferred(&mut handover, &gone, 0);
            handover.step(&facts)
        };
        let at = facts(&gone, 3000);
        assert_eq!(ends(at), Next::Wait);
        assert_eq!(ends(Facts { leader: Some(2), ..at }), Next::Ended { taken: true });
        assert_eq!(
            ends(Facts {
                still_leads: true,
                ..at
            }),
            Next::Ended { taken: false }
        );
        assert_eq!(ends(facts(&gone, 12_000)), Next::Ended { taken: false });
    }
}
