//! Decides the steps of a rolling restart from what the nodes show. This is pure.
//!
//! 1. A step begins only while all three nodes are up and the active one serves.
//! 2. A standby that needs no further restart must be able to take over. A bad package therefore reaches one node.
//! 3. Standbys are restarted first, each node at most once.
//! 4. There is at most one switchover, and none if the active node needs no restart.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Condition {
    /// The node is unreachable, restarting or catching up, or it is active and does not serve.
    #[default]
    Unavailable,
    /// The standby counts for the quorum, but could not take over.
    NotReady,
    /// The standby could take over, or is drained.
    Ready,
    Serving,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Seen {
    pub condition: Condition,
    /// This changes with each start of the daemon.
    pub instance: u64,
    /// The installed programs or settings differ from the running ones.
    pub is_outdated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    WaitFor(usize),
    WaitForElection,
    Restart(usize),
    SwitchOver,
    /// The role has returned to a node that needs a restart.
    GiveUp,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Outdated,
    All,
    /// Like `Outdated`, without a switchover. This is for a cluster whose PBX is stopped.
    InPlace,
}

pub struct Plan {
    scope: Scope,
    /// The instance of each node whose restart was requested.
    requested: [Option<u64>; 3],
    has_switched: bool,
}

impl Plan {
    pub fn new(scope: Scope) -> Self {
        Self {
            scope,
            requested: [None; 3],
            has_switched: false,
        }
    }

    pub fn next(&mut self, nodes: &[Seen; 3]) -> Step {
        let is_due =
            |node: usize| self.requested[node].is_none() && (nodes[node].is_outdated || self.scope == Scope::All);
        let is_finished = |node: usize| {
            let Seen {
                condition,
                instance,
                is_outdated,
            } = nodes[node];
            condition != Condition::NotReady && !is_outdated && self.requested[node] != Some(instance)
        };
        let unavailable = nodes.iter().position(|node| node.condition == Condition::Unavailable);
        if let Some(node) = unavailable.or((0..3).find(|&node| !is_due(node) && !is_finished(node))) {
            return Step::WaitFor(node);
        }
        let Some(active) = nodes.iter().position(|node| node.condition == Condition::Serving) else {
            return Step::WaitForElection;
        };
        match (0..3).filter(|&node| is_due(node)).min_by_key(|&node| node == active) {
            None => Step::Done,
            Some(node) if node != active || self.scope == Scope::InPlace => {
                self.requested[node] = Some(nodes[node].instance);
                Step::Restart(node)
            }
            Some(_) if std::mem::replace(&mut self.has_switched, true) => Step::GiveUp,
            Some(_) => Step::SwitchOver,
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::Condition::*;
    use super::*;

    /// The command is killed at random, standbys drop out, and some packages leave their node broken.
    #[test]
    fn two_nodes_stay_up_and_the_pbx_moves_at_most_once() {
        for seed in 0..3000 {
            let mut random = StdRng::seed_from_u64(seed);
            let scope = [Scope::Outdated, Scope::All, Scope::InPlace][random.random_range(0..3)];
            let after_restart = [Ready, Ready, NotReady, Unavailable][random.random_range(0..4)];
            let mut nodes = [(); 3].map(|()| Seen {
                condition: Ready,
                instance: 0,
                is_outdated: random.random(),
            });
            let due = nodes.map(|node| u64::from(node.is_outdated || scope == Scope::All));
            let first = random.random_range(0..3);
            let (mut plan, mut active, mut moves, mut down_until, mut step) =
                (Plan::new(scope), first, 0, [0; 3], Step::GiveUp);
            for now in 0..200 {
                if scope != Scope::All && random.random_ratio(1, 4) {
                    plan = Plan::new(scope);
                }
                if now < 100 && random.random_ratio(1, 10) {
                    down_until[(active + random.random_range(1..3)) % 3] = now + 8;
                }
                for (index, node) in nodes.iter_mut().enumerate() {
                    node.condition = match now < down_until[index] {
                        true => Unavailable,
                        false if node.instance > 0 && after_restart != Ready => after_restart,
                        false if index == active => Serving,
                        false => Ready,
                    };
                }
                step = plan.next(&nodes);
                let affected = match step {
                    Step::Restart(node) => {
                        assert!(node != active || scope == Scope::InPlace, "seed {seed}");
                        (nodes[node].instance, nodes[node].is_outdated) = (nodes[node].instance + 1, false);
                        node
                    }
                    Step::SwitchOver => {
                        (active, moves) = ((active + random.random_range(1..3)) % 3, moves + 1);
                        active
                    }
                    _ => continue,
                };
                assert!(
                    nodes.iter().all(|node| matches!(node.condition, Ready | Serving)),
                    "seed {seed}"
                );
                down_until[affected] = now + random.random_range(1..8);
            }
            let restarts = nodes.map(|node| node.instance);
            if after_restart == Ready {
                let needed_moves = if scope == Scope::InPlace { 0 } else { due[first] };
                assert_eq!((step, restarts, moves), (Step::Done, due, needed_moves), "seed {seed}");
            } else {
                assert!(
                    restarts.iter().sum::<u64>() <= 1 && (step == Step::Done) == (due == [0; 3]),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn a_step_that_has_no_effect_is_not_repeated() {
        let nodes = [Serving, Ready, Ready].map(|condition| Seen {
            condition,
            instance: 1,
            is_outdated: condition == Serving,
        });
        for (scope, steps) in [
            (Scope::Outdated, [Step::SwitchOver, Step::GiveUp]),
            (Scope::All, [Step::Restart(1), Step::WaitFor(1)]),
        ] {
            let mut plan = Plan::new(scope);
            assert_eq!([plan.next(&nodes), plan.next(&nodes)], steps);
        }
    }
}
