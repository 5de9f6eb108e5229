//! Decides which node is *on duty*: which one records the cluster's problems, and which one sends its alerts.
//!
//! It is the Raft leader, of which there is at most one with a quorum. Without a leader, it is the first node of each
//! group of nodes that reach each other, so an outage is reported too. A node that cannot do the job is skipped.

use holdfast_proto::control::{ClusterStatus, NodeStatus};

/// While there is a leader, the chosen node waits this long before it acts, so that it has received what its
/// predecessor did last.
const LEADER_SETTLES_MS: u64 = 1000;
/// Without a leader, the chosen node waits this long, because an election normally ends within this time.
const LEADERLESS_SETTLES_MS: u64 = 3000;

fn reachable(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    let nodes = status.nodes.iter().filter(|node| node.reachable && !node.removed);
    nodes.filter_map(|node| node.status.as_ref())
}

/// Returns the leader according to the reachable node with the highest term, among those that know one.
fn leader(status: &ClusterStatus) -> Option<&str> {
    let followers = reachable(status).filter(|node| !node.leader.is_empty());
    followers.max_by_key(|node| node.term).map(|node| node.leader.as_str())
}

pub(crate) fn has_quorum(status: &ClusterStatus) -> bool {
    reachable(status).count() >= 2 || leader(status).is_some()
}

#[derive(Default)]
pub(crate) struct Duty {
    /// Since when this node has been the chosen one without a gap. It is on duty only after the wait.
    chosen_since_ms: Option<u64>,
    is_on: bool,
}

impl Duty {
    /// Returns whether this node is on duty. `is_able` tells whether a node can do the job at all.
    pub(crate) fn step(&mut self, now_ms: u64, status: Option<&ClusterStatus>, is_able: impl Fn(&str) -> bool) -> bool {
        let leader = status.and_then(leader);
        let is_chosen = status.is_some_and(|status| {
            // A node that is being resynced neither records events nor sends alerts.
            let running = reachable(status).filter(|node| node.copy.is_none());
            let mut candidates = leader.into_iter().chain(running.map(|node| node.name.as_str()));
            candidates.find(|name| is_able(name)) == Some(&status.asked)
        });
        self.chosen_since_ms = is_chosen.then(|| self.chosen_since_ms.unwrap_or(now_ms));
        let settles_ms = leader.map_or(LEADERLESS_SETTLES_MS, |_| LEADER_SETTLES_MS);
        self.is_on = (self.chosen_since_ms).is_some_and(|since_ms| self.is_on || now_ms >= since_ms + settles_ms);
        self.is_on
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::control::{CopyProgress, PeerView};

    use super::*;

    /// Each reachable node is given with its term and its leader. Returns those that end up on duty.
    fn on_duty(nodes: &[(&'static str, u64, &str)], unable: &str) -> Vec<&'static str> {
        let view = |&(name, term, leader): &(&str, u64, &str)| PeerView {
            reachable: true,
            status: Some(NodeStatus {
                name: name.into(),
                term,
                leader: leader.into(),
                ..NodeStatus::default()
            }),
            ..PeerView::default()
        };
        let is_on = |asked: &&str| {
            let status = ClusterStatus {
                asked: (*asked).into(),
                nodes: nodes.iter().map(view).collect(),
                ..ClusterStatus::default()
            };
            let mut duty = Duty::default();
            assert!(!duty.step(0, Some(&status), |name| name != unable));
            duty.step(LEADERLESS_SETTLES_MS, Some(&status), |name| name != unable)
        };
        nodes.iter().map(|node| node.0).filter(is_on).collect()
    }

    #[test]
    fn exactly_one_node_of_a_group_is_on_duty() {
        let led = [("n1", 4, "n2"), ("n2", 4, "n2"), ("n3", 4, "n2")];
        assert_eq!(on_duty(&led, ""), ["n2"]);
        assert_eq!(on_duty(&led, "n2"), ["n1"]);
        assert_eq!(
            on_duty(&[("n1", 3, "n1"), ("n2", 4, "n3"), ("n3", 4, "n3")], ""),
            ["n3"]
        );
        assert_eq!(on_duty(&[("n2", 4, ""), ("n3", 4, "")], ""), ["n2"]);
        assert_eq!(on_duty(&[("n3", 4, "")], ""), ["n3"]);
    }

    #[test]
    fn a_node_that_is_being_resynced_leaves_the_duty_to_the_next() {
        let view = |name: &str, copy| PeerView {
            reachable: true,
            status: Some(NodeStatus {
                name: name.into(),
                copy,
                ..NodeStatus::default()
            }),
            ..PeerView::default()
        };
        let status = ClusterStatus {
            asked: "n2".into(),
            nodes: vec![view("n1", Some(CopyProgress::default())), view("n2", None)],
            ..ClusterStatus::default()
        };
        let mut duty = Duty::default();
        duty.step(0, Some(&status), |_| true);
        assert!(duty.step(LEADERLESS_SETTLES_MS, Some(&status), |_| true));
    }

    #[test]
    fn a_node_that_only_hears_of_the_leader_leaves_the_duty_to_it() {
        assert!(on_duty(&[("n1", 4, ""), ("n2", 4, "n3")], "").is_empty());
    }
}
