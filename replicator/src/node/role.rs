//! The pure state machine of the active role: promoting, active, suspended, lost and handing over.
//! docs/internals/architecture.md has a diagram.
//!
//! `Role::step` makes the transitions that follow from elections, the lease and time. The node makes those that follow
//! from a mount, a fence or a switchover (see `active::promotion` and `active::switchover_driver`).
//!
//! A role belongs to a term. It survives a change of term only if this node won the new term and no other leader's
//! entry lies in between. No other node can have served in that case.

/// The state of the Raft core and the node that the role depends on. It is the input of `Role::step`, and is unrelated
/// to the facts for placement or for vip-agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub now_ms: u64,
    pub term: u64,
    /// True if this node is the Raft leader.
    pub leader: bool,
    /// True if an entry of this leader's own term is committed and applied.
    pub own_term_applied: bool,
    /// True if another node leads, or this node voted for another node in a later term than the role's.
    pub other_elected: bool,
    /// The term of the entry before this leader's first entry.
    pub before_own_term: u64,
    pub lease_until_ms: u64,
    /// True if this node is to take the role. It matters only while the node has none.
    pub eligible: bool,
    /// True if the disks stall and no switchover could cure that.
    pub stalled: bool,
    /// True if vip-agent kills the PBX instead of holding it.
    pub pbx_abandoned: bool,
}

/// The state of this node's active role. `term` is the Raft term to which the role belongs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// This node has no role.
    #[default]
    None,
    /// This node was elected and is mounting the file system.
    Promoting { term: u64 },
    /// The file system is mounted, and requests are answered.
    Active { term: u64 },
    /// The lease has expired or the disks stall, but no other node is known to be elected. Requests wait and the PBX is
    /// kept until `grace_until_ms`, which includes a configured hold.
    Suspended { term: u64, grace_until_ms: u64 },
    /// The role of `term` has ended. The mount is being aborted and the PBX killed.
    Lost { term: u64 },
    /// A switchover is in progress.
    HandOver { term: u64 },
}

impl Role {
    /// Returns the term of the role, or zero if there is no role.
    pub fn term(self) -> u64 {
        match self {
            Self::None => 0,
            Self::Promoting { term }
            | Self::Active { term }
            | Self::Suspended { term, .. }
            | Self::Lost { term }
            | Self::HandOver { term } => term,
        }
    }

    /// Returns true if changes are planned and sequenced in this state.
    pub fn accepts(self) -> bool {
        matches!(self, Self::Active { .. } | Self::HandOver { .. })
    }

    /// Returns the next state of the role. `grace_ms` is how long a suspension lasts, including a configured hold.
    pub fn step(self, facts: &Facts, grace_ms: u64) -> Self {
        let has_lease = facts.leader && facts.now_ms < facts.lease_until_ms;
        let may_serve = has_lease && !facts.stalled;
        match self {
            // A role begins only when every change that was ever acknowledged is applied on this node.
            Self::None if may_serve && facts.own_term_applied && facts.eligible && !facts.other_elected => {
                Self::Promoting { term: facts.term }
            }
            Self::None => self,
            // Only the daemon's report that the role is fenced ends this state.
            Self::Lost { .. } => self,
            // This precedes all the arms below, so that no role continues after another node may have served.
            _ if self.is_lost(facts) => Self::Lost { term: self.term() },
            // The file system is not mounted yet, so a grace period would preserve nothing.
            Self::Promoting { term } if !may_serve => Self::Lost { term },
            Self::Promoting { .. } => self,
            Self::Active { term } if may_serve && facts.term == term => self,
            // A stall does not suspend a switchover, which has its own time limits. vip-agent would not stop the PBX of a
            // suspended role, and the switchover would go on without that stop.
            Self::HandOver { .. } if has_lease => self,
            Self::Active { term } | Self::HandOver { term } if !may_serve => Self::Suspended {
                term,
                grace_until_ms: facts.now_ms + grace_ms,
            },
            // The agent is killing the PBX. A process that waits for the mount dies only when the mount is aborted.
            Self::Suspended { term, .. } if facts.pbx_abandoned => Self::Lost { term },
            // The role resumes, possibly in a later term that this node has won.
            Self::Suspended { .. } | Self::Active { .. } if may_serve && facts.own_term_applied => {
                Self::Active { term: facts.term }
            }
            Self::Suspended { term, grace_until_ms } if facts.now_ms >= grace_until_ms => Self::Lost { term },
            // The role moves into each term that this node wins, so that it also survives a network that fails again at
            // once.
            Self::Suspended { grace_until_ms, .. } if facts.leader => Self::Suspended {
                term: facts.term,
                grace_until_ms,
            },
            Self::Suspended { .. } | Self::Active { .. } | Self::HandOver { .. } => self,
        }
    }

    /// Returns true if another node may have served since this role began: one was elected, or this node leads a later
    /// term and the log has entries of another term in between.
    fn is_lost(self, facts: &Facts) -> bool {
        facts.other_elected || (facts.leader && facts.term != self.term() && facts.before_own_term != self.term())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SUSPENDED: Role = Role::Suspended {
        term: 3,
        grace_until_ms: 4000,
    };

    fn leading(term: u64) -> Facts {
        Facts {
            now_ms: 1000,
            term,
            leader: true,
            own_term_applied: true,
            before_own_term: 1,
            lease_until_ms: 2000,
            eligible: true,
            ..Facts::default()
        }
    }

    fn expired() -> Facts {
        Facts {
            lease_until_ms: 900,
            ..leading(3)
        }
    }

    #[test]
    fn a_lease_that_is_renewed_in_time_resumes_the_role() {
        assert_eq!(Role::Active { term: 3 }.step(&expired(), 3000), SUSPENDED);
        assert_eq!(SUSPENDED.step(&leading(3), 3000), Role::Active { term: 3 });
    }

    #[test]
    fn only_the_loss_of_the_lease_suspends_a_switchover() {
        let stalled = Facts {
            stalled: true,
            ..leading(3)
        };
        let handing_over = Role::HandOver { term: 3 };
        assert_eq!(Role::Active { term: 3 }.step(&stalled, 3000), SUSPENDED);
        assert_eq!(handing_over.step(&stalled, 3000), handing_over);
        assert_eq!(handing_over.step(&expired(), 3000), SUSPENDED);
    }

    #[test]
    fn winning_again_resumes_only_if_nobody_wrote_between() {
        let elected_after = |before_own_term| Facts {
            before_own_term,
            ..leading(5)
        };
        assert_eq!(SUSPENDED.step(&elected_after(3), 3000), Role::Active { term: 5 });
        assert_eq!(SUSPENDED.step(&elected_after(4), 3000), Role::Lost { term: 3 });
    }

    #[test]
    fn the_role_is_lost_when_the_grace_period_expires() {
        let cut = Facts {
            now_ms: 4000,
            leader: false,
            lease_until_ms: 0,
            ..leading(3)
        };
        assert_eq!(SUSPENDED.step(&cut, 3000), Role::Lost { term: 3 });
    }

    proptest! {
        /// A role is never active without a valid leader's lease, and `step` never leaves `Lost`.
        #[test]
        fn active_needs_a_lease(steps in prop::collection::vec((1u64..9, any::<bool>(), any::<bool>(), any::<bool>(), 0u64..9, 0u64..4000, any::<bool>()), 1..60)) {
            let mut role = Role::None;
            for (number, (term, leader, own_term_applied, other_elected, before_own_term, lease_until_ms, eligible)) in steps.into_iter().enumerate() {
                let facts = Facts { now_ms: number as u64 * 100, term, leader, own_term_applied, other_elected, before_own_term, lease_until_ms, eligible, ..Facts::default() };
                let was = role;
                role = role.step(&facts, 1000);
                if let Role::Promoting { term } = role && was == Role::None {
                    role = Role::Active { term };
                }
                if let Role::Active { .. } = role {
                    prop_assert!(leader && facts.now_ms < lease_until_ms && !other_elected);
                }
                if let Role::Lost { .. } = was {
                    prop_assert_eq!(role, was);
                    role = Role::None;
                }
            }
        }
    }
}
