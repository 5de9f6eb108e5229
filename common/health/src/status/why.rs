//! Explains where the PBX runs, for `holdfast why`, the JSON of status and the web page.
//!
//! It calls `crate::placement::place`, the function with which the leader decides, and puts the decision into words.
//! The input of that function, the *facts*, comes from the running cluster or from a recorded event. `holdfast why
//! --if` changes the facts first, to answer what would happen.

use std::collections::BTreeSet;

use crate::catalog::{Finding, Grade};
use crate::placement::{Action, Claim, Decision, Facts, Intent, Node, Pin, Reason, Role, place};
use holdfast_system::escape::printable;
use serde_json::{Value, json};

use crate::status::absence::Absence;
use crate::status::serving::units_are_healthy;
use crate::status::view::Cluster;
use crate::status::words;

/// The error for an argument of `--if` that is not understood.
const SUPPOSITION_SYNTAX: &str = "expected NODE=down, NODE=drained, NODE=pbx-failed, maintenance=on or maintenance=off";

/// The facts to explain, with the names of the nodes and what else the text needs.
pub struct Explanation {
    facts: Facts,
    names: [String; 3],
    /// The command that waits for an idle PBX.
    waiting: Option<String>,
    /// The node that has reported the facts, if that is not the leader.
    known_to: Option<String>,
    /// True if the asked node reaches no other node, so those two may be serving.
    is_isolated: bool,
    /// The active node, if one of its critical units is not healthy.
    unhealthy: Option<String>,
    /// What the absence of each node would cost now. It is `None` for the facts of a recorded event.
    absences: Option<[Absence; 3]>,
    /// The nodes that `suppose` has taken as down.
    absent: BTreeSet<Node>,
}

impl Explanation {
    /// Takes the facts of the running cluster. Returns `None` if the leader answers without facts that this release can
    /// read, or if no node that answers has any.
    pub fn of(cluster: &Cluster<'_>) -> Option<Self> {
        let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.to_owned()).collect();
        let (mut facts, source) = cluster.placement_with_source()?;
        facts.orders.is_waiting = cluster.waiting().is_some();
        let names: [String; 3] = names.try_into().ok()?;
        Some(Self {
            facts,
            absences: Some(names.each_ref().map(|name| Absence::of(cluster, name))),
            absent: BTreeSet::new(),
            names,
            waiting: cluster.waiting().map(|order| order.value.clone()),
            known_to: (source.status.leader != source.name).then(|| source.name.to_owned()),
            is_isolated: cluster.isolated().is_some(),
            unhealthy: (cluster.active())
                .filter(|node| node.agent().is_some_and(|agent| !units_are_healthy(agent)))
                .map(|node| node.name.to_owned()),
        })
    }

    /// Reads the key `placement` of an event.
    pub fn of_event(placement: &Value) -> Option<Self> {
        Some(Self {
            facts: serde_json::from_value(placement.get("facts")?.clone()).ok()?,
            names: serde_json::from_value(placement.get("nodes")?.clone()).ok()?,
            waiting: None,
            known_to: None,
            is_isolated: false,
            unhealthy: None,
            absences: None,
            absent: BTreeSet::new(),
        })
    }

    /// Changes the facts as if a fault had just begun or an order had just been given, such as `n1=down`.
    pub fn suppose(&mut self, supposition: &str) -> Result<(), String> {
        let (subject, state) = supposition.split_once('=').ok_or(SUPPOSITION_SYNTAX)?;
        let node = Node::ALL.into_iter().find(|node| self.name(*node) == subject);
        let facts = &mut self.facts;
        facts.orders.switchover = None;
        // The supposed order must be the newest one, because `place` compares the revisions of orders.
        let latest = facts.orders.stop.max(facts.orders.maintenance).max(facts.orders.drain);
        let revision = Some(latest.unwrap_or(0).saturating_add(1));
        let (node, finding) = match (subject, state, node) {
            ("maintenance", "on" | "off", _) => {
                facts.orders.maintenance = revision.filter(|_| state == "on");
                return Ok(());
            }
            (_, "down", Some(node)) => {
                *facts = facts.without(node);
                self.absent.insert(node);
                return Ok(());
            }
            (_, "drained", Some(node)) => (node, Finding::Drained),
            (_, "pbx-failed", Some(node)) if facts.holder() == Some(node) => (node, Finding::PbxFailed),
            (_, "pbx-failed", Some(node)) => (node, Finding::FailedBefore),
            (_, "down" | "drained" | "pbx-failed", None) => {
                return Err(format!(
                    "there is no node {subject:?}; the nodes are {}",
                    self.names.join(", ")
                ));
            }
            _ => return Err(SUPPOSITION_SYNTAX.to_owned()),
        };
        facts.nodes[node.index()].findings.entry(finding).or_insert(0);
        if finding == Finding::Drained && facts.leader() == Some(node) {
            facts.orders.drain = revision;
        }
        Ok(())
    }

    /// Returns the output of `holdfast why`: the reason, a table of the nodes, and what happens next.
    pub fn text(&self) -> String {
        let decision = place(&self.facts);
        let mut lines = Vec::new();
        if let Some(node) = &self.known_to {
            lines.push(format!("No leader answers, so this is only what {node} knows."));
        }
        lines.push(self.reason(&decision));
        lines.push(String::new());
        let width = self.names.iter().map(String::len).fold("NODE".len(), usize::max);
        lines.push(format!("  {:width$}  {:6}  {:12}  REASONS", "NODE", "ROLE", "GRADE"));
        for node in Node::ALL {
            let grade = match decision.grades[node.index()] {
                _ if self.is_silent(node) => "unknown",
                Grade::Unable => "cannot serve",
                Grade::Barred => "excluded",
                grade => grade.name(),
            };
            let causes = self.causes(node).join("; ");
            let role = if self.facts.holder() == Some(node) {
                "active"
            } else {
                ""
            };
            let line = format!("  {:width$}  {role:6}  {grade:12}  {causes}", self.name(node));
            lines.push(line.trim_end().to_owned());
        }
        lines.push(String::new());
        lines.push(format!("Next: {}", self.next(&decision)));
        if let Some(absence) = self.absence() {
            lines.extend(absence.stop().into_iter().chain(absence.delay()));
        }
        lines.extend(self.describe_successor(&decision));
        lines.extend(self.facts.calls.map(|calls| format!("Calls in progress: {calls}.")));
        lines.iter().map(|line| printable(line) + "\n").collect()
    }

    /// Returns the explanation for programs.
    pub fn json(&self) -> Value {
        let decision = place(&self.facts);
        let (target, wait_ms) = match decision.action {
            Action::Wait { to, for_ms } => (Some(to), Some(for_ms)),
            Action::Move { to } | Action::Start { on: to } => (Some(to), None),
            Action::Stay | Action::Hold | Action::Nowhere => (None, None),
        };
        let node = |node: Node| {
            json!({
                "name": self.name(node),
                "grade": decision.grades[node.index()],
                "findings": self.facts.findings(node),
                "causes": self.causes(node),
                "problems": BTreeSet::from_iter(self.facts.findings(node).iter().map(|finding| finding.kind().id())),
            })
        };
        json!({
            "active": self.facts.holder().map(|node| self.name(node)),
            "action": json!(decision.action)["kind"],
            "target": target.map(|node| self.name(node)),
            "wait_ms": wait_ms,
            "reason": json!(decision.reason)["kind"],
            "finding": match decision.reason {
                Reason::Fault(finding) | Reason::NoBetterNode(finding) | Reason::Incurable(finding) => Some(finding),
                _ => None,
            },
            "pbx": decision.pbx,
            "summary": self.reason(&decision),
            "next": self.next(&decision),
            "successors": match target {
                Some(_) => self.names_of(&decision.successors),
                None => self.names_of(&self.after_loss().map(|after| after.successors).unwrap_or_default()),
            },
            "absence": self.absence().map(Absence::json),
            "known_to": self.known_to,
            "calls": self.facts.calls,
            "nodes": Node::ALL.map(node),
        })
    }

    /// Returns the cost of the absence if exactly one node is taken as down. With two nodes down, there is no quorum
    /// anyway.
    fn absence(&self) -> Option<&Absence> {
        let node = self.absent.first().filter(|_| self.absent.len() == 1)?;
        Some(&self.absences.as_ref()?[node.index()])
    }

    fn name(&self, node: Node) -> &str {
        &self.names[node.index()]
    }

    fn names_of(&self, nodes: &[Node]) -> Vec<&str> {
        nodes.iter().map(|node| self.name(*node)).collect()
    }

    /// Returns true for a node whose last report is older than the election. It may have died since.
    fn is_silent(&self, node: Node) -> bool {
        let is_able = self.facts.findings(node).grade() < Grade::Unable;
        is_able && self.facts.node(node).is_suspect && matches!(self.facts.role, Role::Vacant { .. })
    }

    /// Returns a clause for each fault or drawback of a node, the worst first, followed by its cut links.
    fn causes(&self, node: Node) -> Vec<String> {
        let mut findings = Vec::from(self.facts.findings(node));
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.grade()));
        let silent = self.is_silent(node).then_some("it has not answered since the election");
        let clauses = silent.into_iter().chain(findings.into_iter().map(Finding::clause));
        let is_reachable = |node: Node| !self.facts.findings(node).contains(Finding::Unreachable);
        let is_cut = |other: &Node| is_reachable(node) && is_reachable(*other) && !self.facts.are_linked(node, *other);
        let links = (node.others().into_iter().filter(is_cut))
            .map(|other| format!("it has no contact with {}", self.name(other)));
        clauses.map(str::to_owned).chain(links).collect()
    }

    /// Returns a sentence that gives the decision's reason.
    fn reason(&self, decision: &Decision) -> String {
        let holder = self.facts.holder().map_or("", |node| self.name(node));
        match decision.reason {
            Reason::NoQuorum if holder.is_empty() && self.is_isolated => {
                "This node reaches no other, so it has no quorum.".to_owned()
            }
            Reason::NoQuorum if holder.is_empty() => "No node is active, because there is no quorum.".to_owned(),
            Reason::NoQuorum => format!("{holder} has no quorum, so it cannot serve."),
            Reason::Suspended => format!("{holder} is suspended, because it has no lease or its writes stall."),
            Reason::BestNode => "No node is active, so the best one takes the role.".to_owned(),
            Reason::Chosen => "No node is active, and the previous leader has chosen its successor.".to_owned(),
            Reason::NoNodeIsAble => "No node is able to take the role.".to_owned(),
            Reason::Switchover => format!("{holder} hands over, because of a switchover or its shutdown."),
            Reason::NeedsForce(to) | Reason::Refused(to) => format!("A switchover to {} is refused.", self.name(to)),
            Reason::AwaitsUpdate(to) => {
                format!(
                    "{holder} hands over when the package update on {} has ended.",
                    self.name(to)
                )
            }
            Reason::AwaitsProcedure => {
                format!("{holder} hands over when the procedure that keeps its PBX down has ended.")
            }
            Reason::Drained => format!("{holder} hands over, because it is drained."),
            Reason::DrainWaits => format!("{holder} is drained but stays active, because no standby is as good."),
            Reason::Pinned(pin) => {
                let order = match pin {
                    Pin::Restore => "a restore is unfinished",
                    Pin::Stop => "`holdfast pbx stop` is in force",
                    Pin::Maintenance => "maintenance is on",
                    Pin::Intervention => Finding::LeftAlone.clause(),
                };
                format!("{holder} stays active, because {order}.")
            }
            Reason::Fault(finding) => format!("Another node is better than {holder}: {}.", finding.clause()),
            Reason::NoBetterNode(finding) => {
                format!(
                    "{holder} stays active, because no node is better, although {}.",
                    finding.clause()
                )
            }
            Reason::Incurable(finding) => format!(
                "{holder} stays active although {}, because a move helps only if the disks of both standbys are better.",
                finding.clause()
            ),
            Reason::Failback | Reason::FailbackWaits => {
                format!("{holder} is active, but a node with a higher priority is ready.")
            }
            Reason::WaitingOrder | Reason::Healthy if self.unhealthy.as_deref() == Some(holder) => {
                format!(
                    "{holder} is active, but its PBX is not healthy; see `holdfast status`. It moves if it keeps failing."
                )
            }
            Reason::WaitingOrder | Reason::Healthy => format!("{holder} is active and has no fault."),
        }
    }

    /// Returns the text after "Next:", which says what happens to the role and the PBX.
    fn next(&self, decision: &Decision) -> String {
        let delay = |ms: u64| words::duration(ms.div_ceil(1000));
        let successors = self.names_of(&decision.successors).join(" or ");
        // Of two equal standbys, the one that is more up to date at that moment takes over.
        let successor_names = |to: Node| match decision.reason {
            Reason::Fault(_) | Reason::Drained if decision.successors.contains(&to) => successors.clone(),
            _ if self.facts.role == Role::NoLeader => successors.clone(),
            _ => self.name(to).to_owned(),
        };
        let is_passed_on =
            |to: Node| matches!(self.facts.role, Role::Vacant { leader, claim: Claim::Elected, .. } if leader != to);
        let action = match (decision.action, &self.waiting) {
            (Action::Wait { to, for_ms }, _)
                if decision.reason == Reason::Fault(Finding::BelowFloor) && self.facts.calls > Some(0) =>
            {
                format!(
                    "{} takes over when there are no calls, or in {}",
                    successor_names(to),
                    delay(for_ms)
                )
            }
            (Action::Wait { to, for_ms }, _) => {
                format!(
                    "{} takes over in {}, unless something changes",
                    successor_names(to),
                    delay(for_ms)
                )
            }
            (Action::Start { .. }, _) if self.facts.role == Role::NoLeader => {
                format!("{successors} takes over after an election")
            }
            (Action::Start { on }, _) if is_passed_on(on) => {
                format!("the winner of the election passes the role to {}", self.name(on))
            }
            (Action::Move { to } | Action::Start { on: to }, _) => format!("{} takes over", successor_names(to)),
            (Action::Hold, _) => {
                return "the PBX goes on if this ends within `timers.grace_ms` and `timers.hold_ms`, and is killed otherwise.".to_owned();
            }
            (Action::Nowhere, _) if self.is_isolated => {
                return "the PBX runs only if the other two nodes reach each other.".to_owned();
            }
            (Action::Nowhere, _) => return "the PBX stays down until that changes.".to_owned(),
            (Action::Stay, Some(command)) => format!("`holdfast {command}` runs when there are no calls"),
            (Action::Stay, None) if decision.reason == Reason::FailbackWaits => {
                "a failback runs when the PBX reports no calls".to_owned()
            }
            (Action::Stay, None) => "nothing moves".to_owned(),
        };
        match (self.what_stays_stopped(decision), decision.pbx, decision.action) {
            (Some(stop), ..) => format!("{action}, and {stop}."),
            (None, Intent::Untouched, Action::Stay) => format!("{action}, and a PBX that fails is not restarted."),
            _ => format!("{action}."),
        }
    }

    /// Returns a clause about what stays stopped wherever the role goes, if anything does. The successor of a lost node
    /// takes a stop of the last minute for half of a restart.
    fn what_stays_stopped(&self, decision: &Decision) -> Option<&'static str> {
        match decision.action {
            _ if decision.pbx.forbids_starts() => Some("the PBX stays stopped"),
            _ if !self.facts.orders.is_stopped_by_hand => None,
            Action::Start { .. } => Some("a stop that is over a minute old stays in force"),
            _ => Some("what somebody has stopped stays stopped"),
        }
    }

    /// Returns the decision that would follow the death of the active node.
    fn after_loss(&self) -> Option<Decision> {
        Some(place(&self.facts.without(self.facts.holder()?)))
    }

    /// Returns a sentence about who would take over if the active node were lost. There is none unless a node is active
    /// and keeps the role for now.
    fn describe_successor(&self, decision: &Decision) -> Option<String> {
        if !matches!(decision.action, Action::Stay | Action::Wait { .. }) {
            return None;
        }
        let holder = self.name(self.facts.holder()?);
        let after = self.after_loss()?;
        let stop = self
            .what_stays_stopped(&after)
            .map(|stop| format!(", and {stop}"))
            .unwrap_or_default();
        Some(match self.names_of(&after.successors).join(" or ").as_str() {
            "" => format!("If {holder} is lost, no node can take over."),
            names => format!("If {holder} is lost, {names} takes over{stop}."),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an explanation from facts in the form in which events store them, which later releases must still read.
    fn explanation(suppositions: &[&str]) -> Explanation {
        let node = |findings| json!({"priority": 1, "findings": findings, "earlier_grades": {}, "is_suspect": false, "last_index": 9});
        let event = json!({
            "nodes": ["n1", "n2", "n3"],
            "facts": {
                "nodes": [node(json!({})), node(json!({"other-software": 9000})), node(json!({}))],
                "role": {"active": 1},
                "orders": {"maintenance": 4, "is_restoring": false, "is_waiting": false},
                "calls": 3,
                "history": {"last_move": ["slow-disk", 900_000]},
                "vetoes": {"incurable": ["below-floor"], "retry_in_ms": 0},
                "is_alone": false,
            },
        });
        let mut explanation = Explanation::of_event(&event).unwrap();
        suppositions
            .iter()
            .for_each(|supposition| explanation.suppose(supposition).unwrap());
        explanation
    }

    #[test]
    fn the_text_names_the_reason_the_grades_and_the_successor() {
        let expected = "\
n1 stays active, because maintenance is on.

  NODE  ROLE    GRADE         REASONS
  n1    active  ready
  n2            doubtful      its software differs from the active node's
  n3            ready

Next: nothing moves, and a PBX that fails is not restarted.
If n1 is lost, n3 takes over.
Calls in progress: 3.
";
        assert_eq!(explanation(&[]).text(), expected);
    }

    #[test]
    fn only_a_stop_that_outlasts_the_loss_of_the_node_is_promised() {
        let mut explanation = explanation(&["maintenance=off"]);
        explanation.facts.orders.is_stopped_by_hand = true;
        let promise = "Next: nothing moves, and what somebody has stopped stays stopped.\n\
            If n1 is lost, n3 takes over, and a stop that is over a minute old stays in force.";
        assert!(explanation.text().contains(promise), "{}", explanation.text());
    }

    #[test]
    fn both_of_two_equal_standbys_are_named() {
        for fault in ["n1=down", "n1=drained", "n1=pbx-failed"] {
            let mut explanation = explanation(&["maintenance=off", fault]);
            explanation.facts.nodes[1].findings.clear();
            assert!(explanation.text().contains("Next: n2 or n3 takes over"), "{fault}");
        }
    }

    #[test]
    fn suppositions_add_up() {
        for (suppositions, action, target) in [
            (&["n1=down"][..], "start", Some("n3")),
            (&["n1=down", "n3=drained"], "start", Some("n2")),
            (&["n1=down", "n2=down"], "nowhere", None),
            (&["n2=down", "n3=down"], "hold", None),
            (&["n1=drained"], "move", Some("n3")),
            (&["n1=pbx-failed"], "stay", None),
            (&["n1=pbx-failed", "maintenance=off"], "wait", Some("n3")),
        ] {
            let document = explanation(suppositions).json();
            let found = (document["action"].as_str(), document["target"].as_str());
            assert_eq!(found, (Some(action), target), "{suppositions:?}");
        }
        assert!(
            explanation(&["n2=down"])
                .text()
                .contains("If n1 is lost, no node can take over.")
        );
        assert!(explanation(&[]).suppose("n4=down").unwrap_err().contains("n1, n2, n3"));
        assert_eq!(explanation(&[]).suppose("n1=up").unwrap_err(), SUPPOSITION_SYNTAX);
    }
}
