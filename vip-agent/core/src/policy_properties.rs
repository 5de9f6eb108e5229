//! Three agents over many virtual hours, with a daemon that moves the role whenever the active agent asks for it and a
//! standby is eligible.

use proptest::prelude::*;

use super::world::{World, at, unit};
use super::*;

const HOURS: u64 = 6;

#[derive(Debug, Clone, Copy)]
enum Defect {
    NeverStarts,
    NeverHealthy,
    /// The unit dies, or hangs, this many seconds after each start.
    DiesAfter(u64),
    HangsAfter(u64),
}

fn defect() -> impl Strategy<Value = Defect> {
    prop_oneof![
        Just(Defect::NeverStarts),
        Just(Defect::NeverHealthy),
        (1..120u64).prop_map(Defect::DiesAfter),
        (1..120u64).prop_map(Defect::HangsAfter),
    ]
}

fn policy() -> impl Strategy<Value = Unit> {
    (0..4u32, any::<bool>(), 0..30u64).prop_map(|(restarts, can_revive, grace_s)| Unit {
        restarts,
        control: world::commands(can_revive),
        health_every: Duration::from_secs(2),
        health_grace: Duration::from_secs(grace_s),
        ..unit("pbx")
    })
}

#[derive(Debug, Default)]
struct History {
    active: usize,
    moves: u32,
    /// Starts and revivals of each unit in the last hour.
    late_starts: [u32; 2],
    ends_healthy: bool,
}

/// Unit 0 is healthy. Unit 1 has this policy, and on each node this defect.
fn simulate(policy: &Unit, defects: [Option<Defect>; 3]) -> History {
    let base = Unit {
        health_every: Duration::from_secs(10),
        ..unit("db")
    };
    let mut nodes = [(); 3].map(|()| World::of(vec![base.clone(), policy.clone()]));
    let (mut history, mut term, mut started_s) = (History::default(), 7, 0);
    for second in 0..HOURS * 3600 {
        let is_stable = nodes[history.active].core.pbx_stable(BootMs(nodes[history.active].now));
        for (index, node) in nodes.iter_mut().enumerate() {
            if index != history.active {
                node.stable_elsewhere = is_stable;
                node.now += 800;
                node.pass_long(Role::Standby, term, 200);
                node.take();
            }
        }
        let node = &mut nodes[history.active];
        match defects[history.active] {
            Some(Defect::NeverStarts) => node.refuses[1] = true,
            Some(Defect::NeverHealthy) => node.sick[1] = true,
            Some(Defect::DiesAfter(limit)) => node.running[1] &= second - started_s < limit,
            Some(Defect::HangsAfter(limit)) => node.sick[1] = second - started_s >= limit,
            None => {}
        }
        node.pass_long(Role::Active, term, 1000);
        for (unit, verb) in node.verbs() {
            if (unit, verb) == (1, Verb::Start) {
                started_s = second;
            }
            let is_late = second >= (HOURS - 1) * 3600;
            history.late_starts[unit] += u32::from(is_late && matches!(verb, Verb::Start | Verb::Revive));
        }
        history.ends_healthy = node.state(1) == "healthy";
        let has_failed = node.core.pbx_failed(at(node.now));
        let is_eligible = |node: &World| node.core.not_eligible_because(at(node.now)).is_empty();
        if let Some(next) = nodes.iter().position(is_eligible).filter(|_| has_failed) {
            nodes[history.active].pass_leased(Role::Handover, term, 1000);
            nodes[history.active].hear(Role::Lost, term, 0);
            (history.active, history.moves, term) = (next, history.moves + 1, term + 1);
        }
    }
    history
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        cases: ProptestConfig::default().cases.div_ceil(32),
        ..ProptestConfig::default()
    })]

    #[test]
    fn the_role_ends_on_the_one_node_where_the_pbx_works(policy in policy(), first in defect(), second in defect()) {
        let history = simulate(&policy, [Some(first), Some(second), None]);
        prop_assert_eq!((history.active, history.moves, history.ends_healthy), (2, 2, true));
        prop_assert_eq!(history.late_starts, [0, 0]);
    }

    #[test]
    fn a_pbx_that_fails_everywhere_visits_each_node_once_and_backs_off(
        policy in policy(),
        defects in [defect(), defect(), defect()],
    ) {
        let history = simulate(&policy, defects.map(Some));
        prop_assert_eq!(history.moves, 2);
        // Six windows, each with its restarts and three revivals, and twelve retries.
        let most = 6 * (policy.restarts + 3) + 13;
        prop_assert!((1..=most).contains(&history.late_starts[1]), "{:?}", history);
        prop_assert_eq!(history.late_starts[0], 0);
    }

    #[test]
    fn a_non_critical_unit_never_moves_the_role_or_touches_another(policy in policy(), defect in defect()) {
        let history = simulate(&Unit { critical: false, ..policy }, [Some(defect); 3]);
        prop_assert_eq!((history.moves, history.late_starts[0]), (0, 0));
        prop_assert!(history.late_starts[1] > 0, "it is retried for ever");
    }
}
