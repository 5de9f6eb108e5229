//! Election rules after an unclean shutdown.
//!
//! A node that stopped without a clean-stop mark may have lost entries that it had confirmed as received. Its vote
//! could elect a leader that lacks acknowledged changes. It therefore neither votes nor campaigns until one of these
//! conditions holds:
//! - It has persisted everything that a current leader had sequenced at their first contact.
//! - All three nodes take part, and the candidate's log is at least as up to date as each of theirs.
//! - One peer is present and the other stays away for the configured time, or no leader is elected for three times as
//!   long although a peer is heard (for example, the best candidate keeps crashing or its disk hangs). The durable logs
//!   alone then decide, and the status reports that.

/// The last entry of a log. Positions are ordered in the way that Raft compares logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

/// The state of a node that started after an unclean shutdown and has not caught up yet. Such a node is called
/// *forgetful* in JSON and the configuration.
#[derive(Debug)]
pub struct UncleanStart {
    /// How long to wait for the third node.
    wait_ms: u64,
    /// The time since which exactly one peer has been present.
    waiting_since_ms: Option<u64>,
    /// The time since which at least one peer has been present without a leader.
    leaderless_since_ms: Option<u64>,
    /// The target of the catch-up: the leader's term, and its last index when it was first heard in that term.
    catch_up_target: Option<(u64, u64)>,
    /// The index up to which that leader's entries are durable on this node.
    durable_index: u64,
}

/// Whether, and why, a node may take part in an election after an unclean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The node must neither vote nor campaign.
    No,
    /// All three nodes are present, and the candidate's log is the most up to date.
    All,
    /// The third node stayed away or could not be elected. Entries that were only on that node or in this node's memory
    /// may be missing.
    DurableAlone,
}

impl UncleanStart {
    pub fn new(wait_ms: u64) -> Self {
        Self {
            wait_ms,
            waiting_since_ms: None,
            leaderless_since_ms: None,
            catch_up_target: None,
            durable_index: 0,
        }
    }

    /// Records a message from the leader of `term`, whose log ends at `last_index`.
    pub fn leader_spoke(&mut self, term: u64, last_index: u64) {
        self.leaderless_since_ms = None;
        if self.catch_up_target.is_none_or(|(known, _)| known != term) {
            self.catch_up_target = Some((term, last_index));
            self.durable_index = 0;
        }
    }

    /// Records that this log is durable and matches that of the leader of `term` up to `index`.
    pub fn holds(&mut self, term: u64, index: u64) {
        if self.catch_up_target.is_some_and(|(target_term, _)| target_term == term) {
            self.durable_index = self.durable_index.max(index);
        }
    }

    /// Returns true if this node has recovered every entry that it may have lost.
    pub fn is_cured(&self, term: u64) -> bool {
        self.catch_up_target
            .is_some_and(|(target_term, index)| target_term == term && self.durable_index >= index)
    }

    /// Updates the timers. `others` is the number of peers that are present.
    pub fn observe(&mut self, now_ms: u64, others: usize) {
        match others {
            1 => {
                self.waiting_since_ms.get_or_insert(now_ms);
            }
            _ => self.waiting_since_ms = None,
        }
        if others == 0 {
            self.leaderless_since_ms = None;
        } else {
            self.leaderless_since_ms.get_or_insert(now_ms);
        }
    }

    /// Decides whether this node may help to elect a candidate whose log ends at `candidate`. `own` is the end of this
    /// node's log, and `others` has the ends of the logs of the present peers.
    pub fn permits(&self, now_ms: u64, candidate: Position, own: Position, others: &[Position]) -> Permission {
        if others.len() >= 2 && candidate >= own && others.iter().all(|other| candidate >= *other) {
            return Permission::All;
        }
        let waited = |since: Option<u64>, ms: u64| since.is_some_and(|since| now_ms.saturating_sub(since) >= ms);
        let stays_away = others.len() < 2 && waited(self.waiting_since_ms, self.wait_ms);
        if stays_away || (!others.is_empty() && waited(self.leaderless_since_ms, 3 * self.wait_ms)) {
            Permission::DurableAlone
        } else {
            Permission::No
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Position = Position { term: 2, index: 10 };
    const LONGER: Position = Position { term: 2, index: 12 };

    #[test]
    fn with_all_three_present_only_the_longest_log_may_win() {
        let unclean_start = UncleanStart::new(10_000);
        assert_eq!(unclean_start.permits(0, OWN, OWN, &[LONGER, OWN]), Permission::No);
        assert_eq!(unclean_start.permits(0, LONGER, OWN, &[LONGER, OWN]), Permission::All);
    }

    #[test]
    fn the_durable_logs_decide_only_after_waiting_with_one_peer_present() {
        let mut unclean_start = UncleanStart::new(10_000);
        unclean_start.observe(0, 0);
        assert_eq!(unclean_start.permits(60_000, OWN, OWN, &[]), Permission::No);
        unclean_start.observe(60_000, 1);
        assert_eq!(unclean_start.permits(69_999, OWN, OWN, &[OWN]), Permission::No);
        assert_eq!(
            unclean_start.permits(70_000, OWN, OWN, &[OWN]),
            Permission::DurableAlone
        );
    }

    #[test]
    fn the_wait_restarts_when_the_third_node_appears() {
        let mut unclean_start = UncleanStart::new(10_000);
        unclean_start.observe(0, 1);
        unclean_start.observe(9_000, 2);
        unclean_start.observe(20_000, 1);
        assert_eq!(unclean_start.permits(20_000, OWN, OWN, &[OWN]), Permission::No);
    }

    #[test]
    fn the_wait_for_a_third_node_that_is_never_elected_is_bounded() {
        let mut unclean_start = UncleanStart::new(10_000);
        for now_ms in (0..30_000).step_by(1000) {
            unclean_start.observe(now_ms, 1 + (now_ms / 1000 % 2) as usize);
            assert_eq!(unclean_start.permits(now_ms, OWN, OWN, &[OWN, LONGER]), Permission::No);
        }
        assert_eq!(
            unclean_start.permits(30_000, OWN, OWN, &[OWN, LONGER]),
            Permission::DurableAlone
        );
        unclean_start.leader_spoke(3, 12);
        unclean_start.observe(31_000, 2);
        assert_eq!(unclean_start.permits(31_000, OWN, OWN, &[OWN, LONGER]), Permission::No);
    }

    #[test]
    fn a_leader_of_a_new_term_sets_a_new_catch_up_target() {
        let mut unclean_start = UncleanStart::new(10_000);
        unclean_start.leader_spoke(3, 100);
        unclean_start.leader_spoke(3, 120);
        unclean_start.holds(3, 100);
        assert!(unclean_start.is_cured(3));
        unclean_start.leader_spoke(4, 130);
        unclean_start.holds(3, 140);
        assert!(!unclean_start.is_cured(4));
    }
}
