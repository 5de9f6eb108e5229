//! Decides whether the active role, and with it the PBX, stays where it is or goes to another node.
//!
//! These are the rules, in the order of their precedence. The first that applies decides.
//!
//! 1. An active node without a quorum holds (freezes) its PBX. If no node has the role, the best node whose grade is
//!    better than `Unable` takes it.
//! 2. A switchover, a shutdown or a drain is obeyed, or refused with a reason. Unless it is forced, it waits for a
//!    procedure that keeps the PBX down.
//! 3. A restore, a stop, maintenance or an intervention by hand *pins* the role: it stays in place unless the node
//!    halts, or its mount, its disk, its agent or its lease fails (`Rule::EndsPin`).
//! 4. A strictly better node takes over when a finding has outlasted its patience.
//! 5. A command with `--when-idle` has its turn when there are no calls.
//! 6. A failback to a node with a higher priority runs when there are no calls.
//! 7. The PBX stays.
//!
//! A *finding* is one fault or drawback of a node. Its *patience* is how long it must last on the active node before it
//! moves the role. A node's *grade* is that of its worst finding. Grades are ordered best first, so `a < b` means that
//! `a` is better. The *holder* is the node that has the role.

use std::cmp::Reverse;

use crate::catalog::{Finding, Grade, Rule};
use serde::Serialize;

use crate::placement::Intent;
use crate::placement::facts::{Claim, Facts, Node, Pin, Role, Switchover};

/// A node with the grade `Failed` or `Broken` waits this long for a better node before it takes a vacant role. A
/// restarted daemon or agent is ready again by then.
pub(crate) const LAST_RESORT_AFTER_MS: u64 = 5000;
/// A node with a lesser drawback waits this long for a better node that has just started or has not answered the new
/// leader yet.
pub(crate) const ARRIVAL_MS: u64 = 1000;
/// A standby that became better only after the active node's fault began must stay better for this long. The ports of a
/// restarted network switch return one by one, so the active node's port may be about to return too.
pub(crate) const STEADY_MS: u64 = 5000;
/// Some faults, such as a slow disk, may appear on whichever node is active (`Finding::follows_role`). After a move for
/// such a fault, another one of the same grade causes no move for this long.
pub(crate) const SETTLE_MS: u64 = 300_000;
/// The minimum time between two failbacks. A preferred node that keeps failing must not cause one outage after another.
pub(crate) const FAILBACK_AGAIN_MS: u64 = 24 * 3_600_000;
/// The patience for `Finding::BelowFloor` while there are no calls.
const IDLE_FLOOR_MS: u64 = 1000;

/// The result of [`place`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Decision {
    pub action: Action,
    pub reason: Reason,
    /// Whether the PBX should run on the node that has the role.
    pub pbx: Intent,
    /// The grade of each node, by `Node::index`.
    pub grades: [Grade; 3],
    /// The nodes to which the role would go. If there are two, the timing decides between them. To find the successors
    /// of an active node that dies, call `place` on the result of `Facts::without`.
    pub successors: Vec<Node>,
}

/// What happens to the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Action {
    Stay,
    /// The role goes to this node in `for_ms` milliseconds, unless the facts change.
    Wait {
        to: Node,
        for_ms: u64,
    },
    /// The active node hands over.
    Move {
        to: Node,
    },
    /// This node takes the vacant role.
    Start {
        on: Node,
    },
    /// The PBX is kept where it is until that node can write again, or another one is elected.
    Hold,
    /// No node can take the role.
    Nowhere,
}

/// Why [`place`] has chosen its action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", content = "detail", rename_all = "kebab-case")]
pub enum Reason {
    NoQuorum,
    /// A quorum is reachable, but the holder has no lease or cannot write.
    Suspended,
    /// The role is vacant, and goes to the best node.
    BestNode,
    /// The role is vacant, and goes to the node that the previous leader has chosen.
    Chosen,
    NoNodeIsAble,
    Switchover,
    /// This target is worse than the active node, but `--force` would accept it.
    NeedsForce(Node),
    /// A switchover or a drain waits for the package update on this node, whose scripts would stop a PBX that has just
    /// moved there.
    AwaitsUpdate(Node),
    /// A switchover or a drain waits for a procedure that keeps the PBX down, such as a restore.
    AwaitsProcedure,
    /// Not even `--force` moves the role to this target.
    Refused(Node),
    Drained,
    /// The active node is drained, but every standby is worse.
    DrainWaits,
    Pinned(Pin),
    /// The role moves because the active node has this finding, and a standby is better.
    Fault(Finding),
    /// The active node has this finding, but no standby is better.
    NoBetterNode(Finding),
    /// A standby is better, but a move would not cure this finding. Each write needs two disks, and the third node's
    /// disk cannot replace that of the active node.
    Incurable(Finding),
    /// A command with `--when-idle` waits for the calls to end.
    WaitingOrder,
    Failback,
    /// A preferred node is ready, but there are calls or their number is unknown.
    FailbackWaits,
    Healthy,
}

type Outcome = (Action, Reason);

/// Decides where the PBX runs, and returns the reason too.
pub fn place(facts: &Facts) -> Decision {
    let rules = Rules {
        facts,
        grades: Node::ALL.map(|node| facts.findings(node).grade()),
    };
    let (action, reason) = match facts.role {
        Role::Vacant { leader, claim, for_ms } => rules.fill_vacancy(leader, claim, for_ms),
        Role::NoLeader if rules.can_elect() => rules.predict_election(),
        Role::NoLeader => (Action::Nowhere, Reason::NoQuorum),
        Role::Suspended(holder) => rules.hold(holder),
        Role::Active(holder) => rules.keep_or_move(holder),
    };
    Decision {
        action,
        reason,
        pbx: match facts.orders.intent() {
            Intent::Run if facts.pin() == Some(Pin::Intervention) => Intent::LeftAlone,
            intent => intent,
        },
        grades: rules.grades,
        successors: rules.successors(),
    }
}

/// Applies the rules to one set of facts.
struct Rules<'a> {
    facts: &'a Facts,
    grades: [Grade; 3],
}

impl Rules<'_> {
    fn grade(&self, node: Node) -> Grade {
        self.grades[node.index()]
    }

    /// Returns the grade that the target of a switchover or a drain must at least have.
    ///
    /// This is the holder's grade without the faults that are still within their patience. Such a fault may be over in
    /// a moment, and must not let the order move a working PBX to a worse node. A finding of the grade `Strained`
    /// counts at once.
    fn lasting_grade(&self, holder: Node) -> Grade {
        let mut worst = Grade::Ready;
        for (finding, age_ms) in &self.facts.node(holder).findings {
            // A finding without a patience counts only against a standby.
            let Some(patience_ms) = finding.patience_ms() else {
                continue;
            };
            if *age_ms >= patience_ms || finding.grade() == Grade::Strained {
                worst = worst.max(finding.grade());
            }
        }
        worst
    }

    /// Returns the key by which nodes are compared: the grade, then whether the node may have died, then the priority.
    /// A lower rank is better.
    fn rank(&self, node: Node) -> (Grade, bool, Reverse<u32>) {
        let facts = self.facts.node(node);
        (self.grade(node), facts.is_suspect, Reverse(facts.priority))
    }

    /// Returns the nodes without the role, best first. Among equal ranks, the node with the longer log comes first.
    fn standbys(&self) -> impl Iterator<Item = Node> {
        let mut nodes = Node::ALL;
        nodes.sort_by_key(|node| (self.rank(*node), Reverse((self.facts.node(*node).last_index, *node))));
        nodes.into_iter().filter(|node| Some(*node) != self.facts.holder())
    }

    /// Returns the standbys that could take the role, best first.
    fn candidates(&self) -> impl Iterator<Item = Node> {
        self.standbys().filter(|node| self.grade(*node) < Grade::Unable)
    }

    /// Returns the candidates that share the best rank, for `Decision::successors`.
    fn successors(&self) -> Vec<Node> {
        let best = self.candidates().next().map(|node| self.rank(node));
        let is_best = |node: Node| Some(node) != self.facts.holder() && Some(self.rank(node)) == best;
        match self.facts.role {
            Role::NoLeader if !self.can_elect() => Vec::new(),
            // A node that is still starting or catching up may be ready by the time that the winner of the election
            // decides, so it is a possible successor too.
            Role::NoLeader => Node::ALL
                .into_iter()
                .filter(|node| is_best(*node) || self.is_best_on_arrival(*node))
                .collect(),
            _ => Node::ALL.into_iter().filter(|node| is_best(*node)).collect(),
        }
    }

    /// Returns true if the node could take the role, and no other would be better, once all nodes have started and
    /// caught up.
    fn is_best_on_arrival(&self, node: Node) -> bool {
        let rank = |node: Node| (self.grade_on_arrival(node), Reverse(self.facts.node(node).priority));
        let is_able = self.grade_on_arrival(node) < Grade::Unable;
        is_able && Node::ALL.into_iter().all(|other| rank(node) <= rank(other))
    }

    /// Returns true if two nodes can store entries and reach each other.
    fn can_elect(&self) -> bool {
        let can_store = |node: Node| !self.facts.findings(node).any(Rule::NoQuorum);
        let is_quorum =
            |[one, other]: [Node; 2]| can_store(one) && can_store(other) && self.facts.are_linked(one, other);
        self.facts.is_alone || Node::ALL.map(Node::others).into_iter().any(is_quorum)
    }

    /// Returns true if two nodes are reachable, or if one node is its own quorum.
    fn has_quorum(&self) -> bool {
        let is_present = |node: &&Node| !self.facts.node(**node).findings.contains_key(&Finding::Unreachable);
        self.facts.is_alone || Node::ALL.iter().filter(is_present).count() >= 2
    }

    /// Applies rule 1 while there is no leader. The result is a prediction: whichever node wins the election will
    /// choose the node that is returned here, or an equal one.
    fn predict_election(&self) -> Outcome {
        let best_on_arrival = || Node::ALL.into_iter().find(|node| self.is_best_on_arrival(*node));
        match (self.candidates().next(), best_on_arrival()) {
            (Some(best), _) => self.fill_vacancy(best, Claim::Elected, 0),
            (None, Some(on)) => (Action::Start { on }, Reason::BestNode),
            (None, None) => (Action::Nowhere, Reason::NoNodeIsAble),
        }
    }

    /// Applies rule 1 for a leader while no node has the role.
    fn fill_vacancy(&self, leader: Node, claim: Claim, vacant_ms: u64) -> Outcome {
        let Some(best) = self.candidates().next() else {
            return (Action::Nowhere, Reason::NoNodeIsAble);
        };
        let last_resort_in_ms = LAST_RESORT_AFTER_MS.saturating_sub(vacant_ms);
        // The previous leader's choice stands, so that two leaders do not overrule each other. A chosen node that has
        // still not started after this time, because it gets no lease, is graded like the others.
        if claim == Claim::Chosen && self.grade(leader) < Grade::Unable && last_resort_in_ms > 0 {
            return (Action::Start { on: leader }, Reason::Chosen);
        }
        // Choose the node. Only a newly elected leader yields to an equal grade with a better rank; see `Claim`.
        let yields = match claim {
            Claim::Elected => self.rank(best) < self.rank(leader),
            Claim::Retained | Claim::Chosen => self.grade(best) < self.grade(leader),
        };
        let on = if yields { best } else { leader };
        // Choose the time. A node with a fault waits for a better one, which may be available soon.
        let is_better_node_arriving = Node::ALL
            .into_iter()
            .any(|node| self.grade_on_arrival(node) < self.grade(on));
        let for_ms = if self.grade(on) >= Grade::Failed {
            last_resort_in_ms
        } else if is_better_node_arriving {
            ARRIVAL_MS.saturating_sub(vacant_ms)
        } else {
            0
        };
        match for_ms {
            0 => (Action::Start { on }, Reason::BestNode),
            _ => (Action::Wait { to: on, for_ms }, Reason::BestNode),
        }
    }

    /// Returns the grade that a node will have once it has started and caught up.
    fn grade_on_arrival(&self, node: Node) -> Grade {
        self.facts.findings(node).except(Rule::Arriving).grade()
    }

    /// Applies rule 1 for a suspended node, which normally holds its PBX.
    ///
    /// The exception is a node that keeps the leadership but cannot keep the lease (`LateAnswers`). No election would
    /// ever replace it, so it must hand over.
    fn hold(&self, holder: Node) -> Outcome {
        match self.move_for_fault(holder, |finding| finding == Finding::LateAnswers) {
            Some(outcome @ (Action::Move { .. }, _)) => outcome,
            _ if self.has_quorum() => (Action::Hold, Reason::Suspended),
            _ => (Action::Hold, Reason::NoQuorum),
        }
    }

    /// Applies rules 2 to 7 for a node that is active.
    fn keep_or_move(&self, holder: Node) -> Outcome {
        let orders = &self.facts.orders;
        // A switchover comes first, because it overrides every pin and fault, and its caller needs an answer.
        if let Some(switchover) = orders.switchover {
            return self.switch_over(holder, switchover);
        }
        if !self.has_quorum() {
            return (Action::Hold, Reason::NoQuorum);
        }
        let pin = self.facts.pin();
        // The drain counts only if it is newer than any stop or maintenance. A drain that is still waiting for a
        // standby must not undo a later order. The values are revisions, and `None` is less than every revision.
        let is_drained = orders.drain > orders.stop.max(orders.maintenance);
        let drain_move = if is_drained && !orders.is_held_by_procedure {
            self.move_for_drain(holder)
        } else {
            None
        };
        // Rules 3 and 4: while the role is pinned, only a finding that ends the pin can move it.
        let fault_move = self.move_for_fault(holder, |finding| pin.is_none() || finding.ends_pin());
        // Take the move that is due first. The drain wins a tie.
        if let Some(outcome) = [drain_move, fault_move].into_iter().flatten().min_by_key(delay_ms) {
            return outcome;
        }
        // Neither a drain nor a fault moves the role. Report the reason with the highest precedence. A failback is
        // considered only if there is no such reason.
        let findings = self.facts.findings(holder);
        let is_incurable = |finding: &Finding| self.facts.vetoes.incurable.contains(*finding);
        let has_better_node = |finding: &Finding| self.candidates().any(|to| self.grade(to) < finding.grade());
        let reason = if is_drained && orders.is_held_by_procedure {
            Reason::AwaitsProcedure
        } else if is_drained {
            let updating = self.candidates().find(|to| self.is_only_updating(*to, holder));
            updating.map_or(Reason::DrainWaits, Reason::AwaitsUpdate)
        } else if let Some(pin) = pin {
            Reason::Pinned(pin)
        } else if let Some(finding) = findings.iter().filter(is_incurable).find(has_better_node) {
            Reason::Incurable(finding)
        } else if let Some(finding) = findings.worst() {
            Reason::NoBetterNode(finding)
        } else if orders.is_waiting {
            // Rule 5: the waiting command itself acts when the calls have ended.
            Reason::WaitingOrder
        } else {
            return self.fail_back(holder);
        };
        (Action::Stay, reason)
    }

    /// Applies rule 2 to a drain. Returns the move to the best standby that is at least as good as the holder, if there
    /// is one.
    fn move_for_drain(&self, holder: Node) -> Option<Outcome> {
        let required_grade = self.lasting_grade(holder);
        let to = self.candidates().find(|to| self.grade(*to) <= required_grade)?;
        Some(self.schedule_move(0, to, Reason::Drained))
    }

    /// Applies rule 2 to a switchover or a shutdown. A refusal names the target, so that the caller can report its
    /// findings.
    fn switch_over(&self, holder: Node, Switchover { to, force }: Switchover) -> Outcome {
        let Some(to) = to.filter(|to| *to != holder).or_else(|| self.standbys().next()) else {
            return (Action::Stay, Reason::NoNodeIsAble);
        };
        // Check first what not even `--force` overrides, then what it does override: a procedure and a worse grade.
        if self.facts.findings(to).iter().any(Finding::refuses_force) {
            (Action::Stay, Reason::Refused(to))
        } else if !force && self.facts.orders.is_held_by_procedure {
            (Action::Stay, Reason::AwaitsProcedure)
        } else if force || self.grade(to) <= self.lasting_grade(holder) {
            (Action::Move { to }, Reason::Switchover)
        } else if self.is_only_updating(to, holder) {
            (Action::Stay, Reason::AwaitsUpdate(to))
        } else {
            (Action::Stay, Reason::NeedsForce(to))
        }
    }

    /// Returns true if an order would accept this standby once its package update has ended. Meanwhile, the update may
    /// also make its software seem different or missing.
    fn is_only_updating(&self, to: Node, holder: Node) -> bool {
        let findings = self.facts.findings(to);
        findings.contains(Finding::Updating) && findings.except(Rule::OfUpdate).grade() <= self.lasting_grade(holder)
    }

    /// Applies rule 4. Returns the earliest move that would cure one of the holder's findings for which `may_move_role`
    /// is true. Among equally early moves, the one to the best candidate is returned.
    fn move_for_fault(&self, holder: Node, may_move_role: impl Fn(Finding) -> bool) -> Option<Outcome> {
        let mut moves = Vec::new();
        for to in self.candidates() {
            // Findings are numbered roughly by their grade, so the reverse order tries the worse ones first. Among
            // equally early moves, the first finding is the one that is reported.
            for (finding, age_ms) in self.facts.node(holder).findings.iter().rev() {
                let is_cured = self.grade(to) < finding.grade() && !self.facts.vetoes.incurable.contains(*finding);
                if is_cured
                    && may_move_role(*finding)
                    && let Some(wait_ms) = self.fault_wait_ms(*finding, *age_ms, to)
                {
                    moves.push(self.schedule_move(wait_ms, to, Reason::Fault(*finding)));
                }
            }
        }
        moves.into_iter().min_by_key(delay_ms)
    }

    /// Returns how much longer a finding must last before it moves the role to the node `to`, or `None` if this finding
    /// never moves the role. The wait is the longest of three: the finding's patience, `STEADY_MS` and `SETTLE_MS`.
    fn fault_wait_ms(&self, finding: Finding, age_ms: u64, to: Node) -> Option<u64> {
        let patience_ms = match finding {
            Finding::BelowFloor if self.facts.calls == Some(0) => IDLE_FLOOR_MS,
            _ => finding.patience_ms()?,
        };
        let better_for_ms = self.facts.node(to).better_for_ms(finding.grade());
        let improved_after_fault = better_for_ms < age_ms;
        let steady_ms = if improved_after_fault {
            STEADY_MS.saturating_sub(better_for_ms)
        } else {
            0
        };
        let settle_ms = match self.facts.history.last_move {
            Some((cause, ago_ms))
                if cause.follows_role() && finding.follows_role() && cause.grade() == finding.grade() =>
            {
                SETTLE_MS.saturating_sub(ago_ms)
            }
            _ => 0,
        };
        Some(patience_ms.saturating_sub(age_ms).max(steady_ms).max(settle_ms))
    }

    /// Applies rules 6 and 7, for an active node without findings.
    fn fail_back(&self, holder: Node) -> Outcome {
        let is_preferred = |to: &Node| {
            self.grade(*to) == Grade::Ready && self.facts.node(*to).priority > self.facts.node(holder).priority
        };
        let Some(after_ms) = self.facts.orders.failback_after_ms else {
            return (Action::Stay, Reason::Healthy);
        };
        let Some(to) = self.candidates().find(is_preferred) else {
            return (Action::Stay, Reason::Healthy);
        };
        // A failback would interrupt calls although nothing is wrong, so an unknown number of calls prevents it too.
        if self.facts.calls != Some(0) {
            return (Action::Stay, Reason::FailbackWaits);
        }
        // `Ready` is the only grade that is better than `Strained`.
        let ready_for_ms = self.facts.node(to).better_for_ms(Grade::Strained);
        let last_failback_ago_ms = self.facts.history.last_failback.unwrap_or(u64::MAX);
        let wait_ms = after_ms
            .saturating_sub(ready_for_ms)
            .max(FAILBACK_AGAIN_MS.saturating_sub(last_failback_ago_ms));
        self.schedule_move(wait_ms, to, Reason::Failback)
    }

    /// Returns an automatic move that is due in `wait_ms`, or later if the replicator delays the retry of a failed
    /// switchover.
    fn schedule_move(&self, wait_ms: u64, to: Node, reason: Reason) -> Outcome {
        // A fault without any patience leaves no working PBX that another attempt could disturb, so it does not wait
        // for the retry.
        let is_urgent = matches!(reason, Reason::Fault(finding) if finding.patience_ms() == Some(0));
        let due_in_ms = if is_urgent {
            wait_ms
        } else {
            wait_ms.max(self.facts.vetoes.retry_in_ms)
        };
        match due_in_ms {
            0 => (Action::Move { to }, reason),
            for_ms => (Action::Wait { to, for_ms }, reason),
        }
    }
}

/// Returns in how many milliseconds the outcome's action is due.
fn delay_ms((action, _): &Outcome) -> u64 {
    match action {
        Action::Wait { for_ms, .. } => *for_ms,
        _ => 0,
    }
}
