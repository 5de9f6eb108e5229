//! A planned switch, step by step: the agent stops the PBX and releases the address, what is sequenced gets
//! committed, the lease ends, the leadership goes over. Pure.

use crate::node::AgentFacts;
use holdfast_proto::stream;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// vip-agent stops the units in order and takes the address away.
    Releasing,
    /// What the PBX has closed at its end gets its seals.
    Sealing,
    /// No new requests; those under way get committed.
    Flushing,
    Transferring,
}

/// What there is to be seen, as far as a switch depends on it.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub now_ms: u64,
    pub agent: &'a AgentFacts,
    /// Until then the node before this one may still have the address.
    pub vip_not_before_ms: u64,
    /// How long the PBX's units may take to stop, one after the other.
    pub units_stop_ms: u64,
    /// This node's disk doesn't answer readers.
    pub is_mute: bool,
    /// No closed file waits for its seal.
    pub is_sealed: bool,
    /// All that is sequenced is committed.
    pub is_flushed: bool,
    pub leader: Option<u64>,
    /// This node leads, and isn't giving that away any more.
    pub still_leads: bool,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    Wait,
    /// No new requests from here on.
    Flush,
    /// The role ends here, and the leadership goes with this message.
    Transfer(stream::Handover),
    /// The role stays here, for this reason.
    Stay(&'static str),
    Ended {
        taken: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Switchover {
    /// Of the role that is given away.
    term: u64,
    pub to: u64,
    pub step: Step,
    since_ms: u64,
    vip_released: bool,
    /// Since when no agent is connected.
    alone_since_ms: Option<u64>,
    /// One was, after this began: it may come back.
    agent_seen: bool,
    reason: String,
}

/// An agent that was started again says within this time how far it is: the PBX may be stopping, and needs its files for that.
const AGENT_BACK_MS: u64 = 3000;

/// Stopping the PBX may take as long as its units' own timeouts allow, and so much longer; this is the end of all patience.
const RELEASE_SLACK_MS: u64 = 30_000;

/// A program that waits for a disk that doesn't answer readers can't be stopped, not even killed, before its file system is gone. So long the PBX is
/// given all the same, for what of it doesn't wait.
const MUTE_MAX_MS: u64 = 10_000;

/// Recordings are read once more for it, from memory as a rule. Those that are left stay without a seal.
const SEAL_MAX_MS: u64 = 3000;

/// What is under way must get onto two disks; if it can't, the PBX is better off where it was.
const FLUSH_MAX_MS: u64 = 10_000;

const TRANSFER_MAX_MS: u64 = 10_000;

impl Switchover {
    /// `reason`: for those who ask later why the role moved.
    pub fn new(term: u64, to: u64, reason: String, now_ms: u64) -> Self {
        Self {
            term,
            to,
            step: Step::Releasing,
            since_ms: now_ms,
            vip_released: false,
            alone_since_ms: None,
            agent_seen: false,
            reason,
        }
    }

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
                })
            }
            Step::Flushing if facts.now_ms >= self.since_ms + FLUSH_MAX_MS => {
                Next::Stay("the latest writes did not become durable on two nodes in time")
            }
            Step::Flushing => Next::Wait,
            Step::Transferring => {
                let taken = facts.leader == Some(self.to);
                let failed = facts.now_ms >= self.since_ms + TRANSFER_MAX_MS || facts.still_leads;
                if taken || failed {
                    Next::Ended { taken }
                } else {
                    Next::Wait
                }
            }
        }
    }

    fn release(&mut self, facts: &Facts<'_>) -> Next {
        let agent = facts.agent;
        let released = agent.connected && agent.released_term >= self.term;
        // By then each unit was killed, too, and what is left can't be: staying would leave nobody served.
        let all_patience = facts.units_stop_ms.max(agent.units_stop_ms) + RELEASE_SLACK_MS;
        let patience = if facts.is_mute { MUTE_MAX_MS } else { all_patience };
        let is_stuck = facts.now_ms >= self.since_ms + patience;
        if agent.connected {
            (self.agent_seen, self.alone_since_ms) = (true, None);
        } else {
            self.alone_since_ms.get_or_insert(facts.now_ms);
        }
        let back = if self.agent_seen { AGENT_BACK_MS } else { 0 };
        let is_alone = self.alone_since_ms.is_some_and(|since| facts.now_ms >= since + back);
        if released || is_alone || is_stuck {
            // It has let go of what it hasn't got yet, while the one before it may still have it.
            self.vip_released = released && facts.now_ms >= facts.vip_not_before_ms;
            self.enter(Step::Sealing, facts);
            self.seal(facts)
        } else {
            Next::Wait
        }
    }

    fn seal(&mut self, facts: &Facts<'_>) -> Next {
        if facts.is_sealed || facts.is_mute || facts.now_ms >= self.since_ms + SEAL_MAX_MS {
            self.enter(Step::Flushing, facts);
            Next::Flush
        } else {
            Next::Wait
        }
    }

    fn enter(&mut self, step: Step, facts: &Facts<'_>) {
        (self.step, self.since_ms) = (step, facts.now_ms);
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
    fn what_was_closed_last_gets_its_seal_first_but_not_for_ever() {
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
    fn the_address_counts_as_released_only_by_the_agents_word_for_this_role_and_after_the_wait() {
        assert_eq!(begun().step(&facts(&agent(true, 4), 2000)), Next::Wait);
        assert!(transferred(&mut begun(), &agent(true, 5), 2000).vip_released);
        assert!(!transferred(&mut begun(), &agent(true, 5), 2001).vip_released);
        assert!(!transferred(&mut begun(), &agent(false, 5), 0).vip_released);
    }

    #[test]
    fn an_agent_that_is_started_again_meanwhile_is_waited_for() {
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
    fn a_pbx_that_waits_for_a_dead_disk_isnt_waited_for() {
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
    fn a_pbx_that_cant_be_killed_doesnt_keep_the_role() {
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
    fn writes_that_arent_durable_leave_the_role_here() {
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
    fn a_transfer_ends_when_the_other_leads_or_this_node_still_does_or_the_time_is_over() {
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
