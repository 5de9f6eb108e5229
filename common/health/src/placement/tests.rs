//! Checks the invariants of `place` by enumerating its inputs. The simulator's scenarios check the invariants about
//! restarts and holds.

use crate::catalog::Finding::*;
use crate::catalog::{Finding, Findings, Grade};
use crate::placement::place::{ARRIVAL_MS, FAILBACK_AGAIN_MS, LAST_RESORT_AFTER_MS, SETTLE_MS, STEADY_MS};
use crate::placement::*;

const LONG_MS: u64 = 48 * 3_600_000;
const A: Node = Node::ALL[0];
const B: Node = Node::ALL[1];
const C: Node = Node::ALL[2];

/// One finding of each grade, best first.
const OF_EACH_GRADE: [Option<Finding>; 9] = [
    None,
    Some(DiskRecovering),
    Some(TargetUnreachable),
    Some(OtherSoftware),
    Some(GatewayUnreachable),
    Some(FailedBefore),
    Some(ProgramMissing),
    Some(CatchingUp),
    Some(Drained),
];

pub(crate) fn facts(role: Role, findings: [Option<Finding>; 3]) -> Facts {
    let node = |finding: Option<Finding>| NodeFacts {
        priority: 1,
        findings: finding.map(|finding| (finding, LONG_MS)).into_iter().collect(),
        ..NodeFacts::default()
    };
    Facts {
        nodes: findings.map(node),
        role,
        orders: Orders::default(),
        calls: Some(3),
        history: History::default(),
        vetoes: Vetoes::default(),
        is_alone: false,
        cut_links: Vec::new(),
    }
}

fn pairs() -> impl Iterator<Item = (Option<Finding>, Option<Finding>)> {
    OF_EACH_GRADE
        .into_iter()
        .flat_map(|one| OF_EACH_GRADE.map(|other| (one, other)))
}

fn triples() -> impl Iterator<Item = [Option<Finding>; 3]> {
    pairs().flat_map(|(own, one)| OF_EACH_GRADE.map(|other| [own, one, other]))
}

/// Returns combinations of orders, in which a drain is given before and after each order that pins the role.
fn orders_in_force() -> Vec<Orders> {
    let pins = [
        (None, None, false),
        (Some(4), None, false),
        (None, Some(4), false),
        (Some(4), Some(2), true),
    ];
    let mut all = Vec::new();
    for (stop, maintenance, is_restoring) in pins {
        for (drain, is_waiting) in [(None, false), (None, true), (Some(3), false), (Some(5), false)] {
            all.push(Orders {
                drain,
                stop,
                maintenance,
                is_restoring,
                is_waiting,
                failback_after_ms: Some(1000),
                ..Orders::default()
            });
        }
    }
    all
}

/// Calls `check` for every finding of the active node, just below and at its patience, with all grades of the standbys.
/// The active node, the priorities and the calls rotate through all their combinations.
fn for_each_active(mut check: impl FnMut(&Facts, Node, &Decision)) {
    let mut turn = 0;
    for own in Finding::ALL.iter().copied().map(Some).chain([None]) {
        let patience_ms = own.and_then(Finding::patience_ms).unwrap_or(0);
        let variants = if own.is_none() { 81 } else { 2 };
        for (one, other) in pairs() {
            for variant in 0..variants {
                let holder = Node::ALL[turn % 3];
                let mut findings = [own, one, other];
                findings.rotate_right(holder.index());
                let mut facts = facts(Role::Active(holder), findings);
                let ages = facts.nodes[holder.index()].findings.values_mut();
                ages.for_each(|age_ms| *age_ms = patience_ms.saturating_sub(variant % 2));
                let priorities = [[1, 1, 1], [1, 2, 3], [3, 2, 2]][turn / 3 % 3];
                (0..3).for_each(|index| facts.nodes[index].priority = priorities[index]);
                facts.calls = [None, Some(0), Some(3)][turn / 9 % 3];
                turn += 1;
                for orders in orders_in_force() {
                    facts.orders = orders;
                    check(&facts, holder, &place(&facts));
                }
            }
        }
    }
}

fn for_each_vacancy(mut check: impl FnMut(&Facts, &Decision)) {
    for findings in triples() {
        for claim in [Claim::Elected, Claim::Retained, Claim::Chosen] {
            for (leader, for_ms) in Node::ALL
                .map(|node| [(node, LAST_RESORT_AFTER_MS - 1), (node, LAST_RESORT_AFTER_MS)])
                .concat()
            {
                let mut facts = facts(Role::Vacant { leader, claim, for_ms }, findings);
                facts.nodes[1].priority = 2;
                check(&facts, &place(&facts));
            }
        }
    }
}

fn target(decision: &Decision) -> Option<Node> {
    match decision.action {
        Action::Move { to } | Action::Start { on: to } => Some(to),
        _ => None,
    }
}

#[test]
fn the_list_of_grades_and_the_bits_of_the_findings_are_fixed() {
    assert_eq!(
        OF_EACH_GRADE.map(|finding| Findings::from_iter(finding).grade()),
        Grade::ALL
    );
    assert!(Grade::ALL.is_sorted());
    let bits = [SlowDisk, GatewayUnreachable, FailedBefore, AgentMissing, Drained].map(|finding| finding as u32);
    assert_eq!(bits, [0, 12, 21, 26, 41]);
    assert_eq!(Vec::from(Findings::from_bits(u64::MAX)), Finding::ALL);
}

#[test]
fn every_move_obeys_the_grades_and_the_orders() {
    let mut moves = 0;
    for_each_active(|facts, holder, decision| {
        let Some(to) = target(decision) else { return };
        let (from, to, orders) = (
            decision.grades[holder.index()],
            decision.grades[to.index()],
            facts.orders,
        );
        let is_brief = |(finding, age_ms): (&Finding, &u64)| Some(*age_ms) < finding.patience_ms();
        let lasting = match facts.node(holder).findings.iter().any(is_brief) {
            true => from.min(Grade::Strained),
            false => from,
        };
        moves += 1;
        assert!(to < Grade::Unable, "{facts:?}");
        let is_allowed = match decision.reason {
            Reason::Fault(finding) => to < from && (facts.pin().is_none() || finding.ends_pin()),
            Reason::Drained => to <= lasting && orders.drain > orders.stop.max(orders.maintenance),
            Reason::Failback => {
                to == Grade::Ready && facts.calls == Some(0) && facts.pin().is_none() && !orders.is_waiting
            }
            _ => false,
        };
        assert!(is_allowed, "{decision:?} for {facts:?}");
    });
    assert!(moves > 10_000, "{moves}");
}

#[test]
fn a_fault_moves_the_role_to_a_better_successor_when_its_patience_ends() {
    for_each_active(|facts, holder, decision| {
        let Some((finding, age_ms)) = facts.node(holder).findings.first_key_value() else {
            return;
        };
        let is_idle_floor = *finding == BelowFloor && facts.calls == Some(0);
        if facts.orders.drain.is_some() || is_idle_floor || finding.patience_ms().is_none() {
            return;
        }
        let has_better = decision
            .successors
            .iter()
            .any(|to| decision.grades[to.index()] < finding.grade());
        let may_move = facts.pin().is_none() || finding.ends_pin();
        let is_due = has_better && may_move && Some(*age_ms) >= finding.patience_ms();
        assert_eq!(target(decision).is_some(), is_due, "{decision:?} for {facts:?}");
        assert!(target(decision).is_none_or(|to| decision.successors.contains(&to)));
    });
}

#[test]
fn a_vacant_role_goes_to_the_best_node_that_is_able() {
    for_each_vacancy(|facts, decision| {
        let best = decision.grades.into_iter().min().unwrap();
        let is_late = matches!(
            facts.role,
            Role::Vacant {
                for_ms: LAST_RESORT_AFTER_MS,
                ..
            }
        );
        match target(decision).map(|on| decision.grades[on.index()]) {
            Some(grade) if decision.reason == Reason::Chosen => assert!(grade < Grade::Unable && !is_late),
            Some(grade) => assert!(grade == best && best < Grade::Unable && (best < Grade::Failed || is_late)),
            None => assert!(
                best >= Grade::Unable || (best >= Grade::Failed && !is_late),
                "{facts:?}"
            ),
        }
        if let (
            Role::Vacant {
                claim: Claim::Elected, ..
            },
            Some(on),
        ) = (facts.role, target(decision))
        {
            assert!(decision.successors.contains(&on), "{facts:?}");
        }
    });
}

#[test]
fn worsening_a_standby_never_attracts_the_pbx() {
    let check = |facts: &Facts, decision: &Decision| {
        for node in Node::ALL
            .into_iter()
            .filter(|node| Some(*node) != facts.holder() && Some(*node) != target(decision))
        {
            let mut worse = facts.clone();
            let next = OF_EACH_GRADE.get(decision.grades[node.index()] as usize + 1);
            worse.nodes[node.index()]
                .findings
                .extend(next.and_then(|finding| Some(((*finding)?, 0))));
            assert_ne!(target(&place(&worse)), Some(node), "{facts:?}");
        }
    };
    for_each_vacancy(check);
    for_each_active(|facts, _, decision| check(facts, decision));
}

#[test]
fn a_switchover_needs_an_equal_node_or_force() {
    for ((own, other), force) in pairs().flat_map(|pair| [(pair, false), (pair, true)]) {
        for orders in orders_in_force() {
            let mut facts = facts(Role::Active(A), [own, other, None]);
            let switchover = Some(Switchover { to: Some(B), force });
            facts.orders = Orders { switchover, ..orders };
            let decision = place(&facts);
            let [from, to, _] = decision.grades;
            let expected = match to {
                Grade::Unable | Grade::Barred => Reason::Refused(B),
                _ if force || to <= from => Reason::Switchover,
                _ => Reason::NeedsForce(B),
            };
            assert_eq!(decision.reason, expected);
            assert_eq!(target(&decision), (expected == Reason::Switchover).then_some(B));
        }
    }
}

/// Runs a cluster in which each node has one fault that is always visible and one that shows only while it is active.
/// Returns the times of the moves.
fn moves_within(duration_ms: u64, visible: [Option<Finding>; 3], hidden: [Option<Finding>; 3]) -> Vec<u64> {
    let (mut timelines, mut has_failed) = (<[Timeline; 3]>::default(), [false; 3]);
    let (mut holder, mut now_ms, mut moves, mut last_move) = (A, 0, Vec::new(), None);
    while now_ms < duration_ms {
        for (index, timeline) in timelines.iter_mut().enumerate() {
            let shown = hidden[index].filter(|_| index == holder.index());
            has_failed[index] |= shown.is_some_and(|finding| !finding.follows_role());
            let findings = Findings::from_iter(visible[index].into_iter().chain(shown));
            timeline.observe(findings.with_if(has_failed[index], FailedBefore), now_ms);
        }
        let mut facts = facts(Role::Active(holder), [None; 3]);
        facts.nodes = timelines.each_ref().map(|timeline| timeline.facts(now_ms));
        facts.history.last_move = last_move.map(|(finding, at_ms)| (finding, now_ms - at_ms));
        let decision = place(&facts);
        match (decision.action, decision.reason) {
            (Action::Move { to }, Reason::Fault(finding)) => {
                (holder, last_move) = (to, Some((finding, now_ms)));
                moves.push(now_ms);
                now_ms += 1;
            }
            (Action::Wait { for_ms, .. }, _) => now_ms += for_ms,
            _ => break,
        }
    }
    moves
}

#[test]
fn constant_faults_settle_within_three_moves() {
    let mut most = 0;
    for findings in triples() {
        for fails in 0..8 {
            let hidden = [0, 1, 2].map(|index| (fails >> index & 1 == 1).then_some(PbxFailed));
            most = most.max(moves_within(LONG_MS, findings, hidden).len());
        }
    }
    assert_eq!(most, 3);
}

#[test]
fn a_fault_that_follows_the_role_moves_it_once_in_five_minutes() {
    for finding in Finding::ALL.iter().filter(|finding| finding.follows_role()) {
        let moves = moves_within(10 * SETTLE_MS, [None; 3], [Some(*finding); 3]);
        assert_eq!(moves.len(), 10);
        assert!(moves.windows(2).all(|pair| pair[1] - pair[0] >= SETTLE_MS));
    }
}

#[test]
fn a_standby_that_recovers_after_the_fault_began_must_stay_better() {
    let mut facts = facts(Role::Active(A), [Some(LinkDown), None, Some(LinkDown)]);
    facts.nodes[1].earlier_grades.insert(Grade::Failed, STEADY_MS - 1);
    assert_eq!(place(&facts).action, Action::Wait { to: B, for_ms: 1 });
    facts.nodes[0].findings.insert(LinkDown, 700);
    assert_eq!(place(&facts).action, Action::Move { to: B });
}

#[test]
fn a_floor_waits_for_an_idle_pbx_and_for_room_on_both_standbys() {
    let mut facts = facts(Role::Active(A), [Some(BelowFloor), None, None]);
    facts.nodes[0].findings.insert(BelowFloor, 1000);
    assert_eq!(place(&facts).action, Action::Wait { to: C, for_ms: 599_000 });
    facts.calls = Some(0);
    assert_eq!(place(&facts).action, Action::Move { to: C });
    facts.vetoes.incurable = Findings::NONE.with(BelowFloor);
    assert_eq!(place(&facts).reason, Reason::Incurable(BelowFloor));
}

#[test]
fn failback_waits_for_a_steady_node_and_runs_once_a_day() {
    let mut facts = facts(Role::Active(A), [None; 3]);
    (facts.nodes[1].priority, facts.calls, facts.orders.failback_after_ms) = (2, Some(0), Some(60_000));
    facts.nodes[1].earlier_grades.insert(Grade::Unable, 59_999);
    assert_eq!(place(&facts).action, Action::Wait { to: B, for_ms: 1 });
    facts.nodes[1].earlier_grades.insert(Grade::Unable, 60_000);
    assert_eq!(place(&facts).action, Action::Move { to: B });
    facts.history.last_failback = Some(FAILBACK_AGAIN_MS - 2);
    assert_eq!(place(&facts).action, Action::Wait { to: B, for_ms: 2 });
}

#[test]
fn without_a_quorum_nothing_moves_or_starts() {
    let lost = [Some(PbxFailed), Some(Unreachable), Some(Unreachable)];
    assert_eq!(place(&facts(Role::Active(A), lost)).action, Action::Hold);
    assert_eq!(place(&facts(Role::NoLeader, lost)).action, Action::Nowhere);
    assert_eq!(
        place(&facts(Role::Suspended(A), [Some(PbxFailed), None, None])).action,
        Action::Hold
    );
}

#[test]
fn a_divergent_leader_waits_a_moment_for_a_peer_that_has_just_started() {
    let action = |for_ms, peer| {
        let (leader, claim) = (A, Claim::Elected);
        let role = Role::Vacant { leader, claim, for_ms };
        place(&facts(role, [Some(Divergent), Some(peer), Some(NeedsResync)])).action
    };
    for peer in [Starting, CatchingUp] {
        assert_eq!(action(ARRIVAL_MS - 1, peer), Action::Wait { to: A, for_ms: 1 });
        assert_eq!(action(ARRIVAL_MS, peer), Action::Start { on: A });
    }
    assert_eq!(action(0, Unreachable), Action::Start { on: A });
}

#[test]
fn a_takeover_needs_the_link_between_the_standbys_and_not_those_to_the_lost_node() {
    let mut facts = facts(Role::Active(A), [None; 3]);
    facts.cut_links = vec![[C, B]];
    assert_eq!(place(&facts).successors, [B, C], "a switchover still works");
    let decision = place(&facts.without(A));
    assert_eq!((decision.reason, decision.successors), (Reason::NoQuorum, vec![]));

    facts.cut_links = vec![[A, C]];
    facts.nodes[2].findings.insert(Unreachable, LONG_MS);
    assert_eq!(
        place(&facts.without(A)).reason,
        Reason::NoQuorum,
        "nothing is known of C"
    );
    facts.nodes[2].relayed = Some(Findings::NONE.with(OtherSoftware));
    assert_eq!(place(&facts.without(A)).successors, [B]);
    assert_eq!(place(&facts.without(B)).action, Action::Hold);
    assert_eq!(place(&facts.without(B).without(A)).action, Action::Nowhere);
    facts.nodes[1].findings.insert(Drained, LONG_MS);
    assert_eq!(place(&facts.without(A)).action, Action::Start { on: C });
    facts.nodes[1].findings.insert(DiskStalled, LONG_MS);
    assert_eq!(place(&facts.without(A)).reason, Reason::NoQuorum);
}

#[test]
fn a_stop_by_hand_outlasts_its_node_but_a_restart_by_hand_does_not() {
    let mut facts = facts(Role::Active(A), [Some(LeftAlone), None, None]);
    let intents = |facts: &Facts| [place(facts).pbx, place(&facts.without(A)).pbx];
    assert_eq!(intents(&facts), [Intent::LeftAlone, Intent::Run]);
    facts.orders.is_stopped_by_hand = true;
    assert_eq!(intents(&facts), [Intent::StoppedByHand; 2]);
}

#[test]
fn the_agent_reads_the_intent_of_every_order_from_its_flags() {
    for orders in orders_in_force() {
        let intent = orders.intent();
        let flags = (intent.forbids_starts(), intent.suspends_supervision());
        assert_eq!(Intent::from_flags(flags.0, flags.1), intent);
        assert_eq!(flags.0, orders.is_restoring || orders.stop.is_some());
        assert_eq!(flags.1, !orders.is_restoring && orders.maintenance.is_some());
    }
}

#[test]
fn an_order_waits_for_an_update_only_if_nothing_else_is_in_its_way() {
    let mut facts = facts(Role::Active(A), [None, Some(Updating), Some(Drained)]);
    facts.orders.drain = Some(1);
    for switchover in [None, Some(Switchover::default())] {
        facts.orders.switchover = switchover;
        facts.nodes[1].findings.remove(&FailedBefore);
        assert_eq!(place(&facts).reason, Reason::AwaitsUpdate(B));
        facts.nodes[1].findings.insert(FailedBefore, 0);
        assert!(matches!(
            place(&facts).reason,
            Reason::DrainWaits | Reason::NeedsForce(B)
        ));
    }
}

#[test]
fn an_order_waits_for_a_procedure_that_keeps_the_pbx_down_unless_it_is_forced() {
    let mut facts = facts(Role::Active(A), [None; 3]);
    (facts.orders.drain, facts.orders.is_held_by_procedure) = (Some(1), true);
    for switchover in [None, Some(Switchover::default())] {
        facts.orders.switchover = switchover;
        assert_eq!(place(&facts).reason, Reason::AwaitsProcedure);
        assert_eq!(target(&place(&facts)), None);
    }
    facts.orders.switchover = Some(Switchover {
        to: Some(B),
        force: true,
    });
    assert_eq!(target(&place(&facts)), Some(B));
}
