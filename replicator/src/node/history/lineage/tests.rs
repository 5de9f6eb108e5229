use super::*;
use holdfast_storage::types::Term;

fn at(stage: Stage) -> StoreState {
    StoreState {
        stage: stage.into(),
        ..StoreState::default()
    }
}

fn tick(lineage: &Lineage, stage: Stage, boot_ms: u64) {
    let history = lineage.history();
    lineage.update(Update {
        own: Own {
            id: 1,
            history,
            stage,
            ..Own::default()
        },
        store_state: at(stage),
        now: Moment { boot_ms, unix_ms: 0 },
        served_ago_ms: None,
    });
}

#[test]
fn an_empty_store_takes_no_orders_from_a_side_of_a_fork_that_it_does_not_follow() {
    let lineage = Lineage::new(0, Vec::new());
    let mut peer = Summary {
        id: 2,
        store: 2,
        leader: 2,
        ..Summary::default()
    };
    assert!(lineage.may_adopt(2, &peer));
    peer.forked = vec![3];
    assert!(!lineage.may_adopt(2, &peer));
    lineage.state().own.leader = 2;
    assert!(lineage.may_adopt(2, &peer));
}

#[test]
fn a_summary_fits_into_the_handshake_of_every_release() {
    use holdfast_storage::store::ancestry::Span;
    use holdfast_storage::types::LogIndex;
    use prost::Message as _;
    const LARGE: u64 = 1 << 41;
    let span = |n: u64| Span {
        term: Term((1 << 20) + n),
        first: LogIndex(LARGE + n),
        last: LogIndex(LARGE + n),
        fingerprint: u64::MAX,
        section: 1 << 20,
    };
    let period = |n: u64| Period {
        from_ms: LARGE + 2 * n,
        until_ms: LARGE + 2 * n + 1,
    };
    let lineage = Lineage::new(5, Vec::new());
    lineage.state().own.committed = Ancestry((0..1024).map(span).collect());
    lineage.state().recorder.service = Service {
        history: 5,
        periods: (0..64).map(period).collect(),
        ..Service::default()
    };
    assert!(lineage.summary().encoded_len() < 13 << 10);
}

#[test]
fn service_is_not_taken_from_a_peer_with_another_clock() {
    use crate::node::history::relation::tests::{ancestry, own};
    for (their_now_ms, total_ms) in [(100_500, 40_000), (170_000, 0)] {
        let lineage = Lineage::new(7, Vec::new());
        lineage.update(Update {
            own: own(&[(1, 1, 70, 5)]),
            store_state: at(Stage::Quorum),
            now: Moment {
                boot_ms: 0,
                unix_ms: 100_000,
            },
            served_ago_ms: None,
        });
        let theirs = Service {
            periods: vec![Period {
                from_ms: their_now_ms - 40_000,
                until_ms: their_now_ms,
            }],
            ..Service::default()
        };
        let summary = Summary {
            history: 7,
            stage: Stage::Quorum.into(),
            ancestry: ancestry(&[(1, 1, 70, 5)]).0.into_iter().map(span::encode).collect(),
            service: Some(theirs.encode(their_now_ms)),
            ..Summary::default()
        };
        lineage.hear_summary(2, &summary);
        assert_eq!(lineage.state().recorder.service.total_ms(), total_ms);
    }
}

#[test]
fn a_file_system_is_superseded_only_by_its_descendant() {
    let old = Lineage::new(5, vec![3]);
    tick(&old, Stage::Waiting, 0);
    assert_eq!(old.succeeds(), [0; 0], "it waits for its first peer");
    tick(&old, Stage::Quorum, 0);
    let ancestor = Introduction {
        history: 3,
        ..Introduction::default()
    };
    assert_eq!(old.answer(&ancestor).succeeds, [3]);
    old.hear("n1", &[]);
    old.hear("n1", &[4, 6]);
    assert_eq!(old.outlived(), None);
    old.hear("n1", &[4, 5]);
    old.hear("n2", &[5]);
    assert_eq!(old.outlived(), Some("n1"));
    assert_eq!(old.answer(&ancestor).succeeds, [0; 0], "an obsolete node stops nobody");
    let empty = Lineage::default();
    empty.hear("n1", &[0, 5]);
    assert_eq!(empty.outlived(), None, "it has nothing that could be old");
}

#[test]
fn one_peer_that_has_seen_no_break_saves_the_quorum() {
    let since = |term| old_node(term, false);
    for (second, outcome) in [
        (Some(4), (Some("n3"), vec![])),
        (Some(7), (None, vec![5])),
        (None, (None, vec![5])),
    ] {
        let lone = recovered();
        assert!(!lone.meet(2, "n2", &since(7), 0));
        tick(&lone, Stage::Alone, 50);
        assert!(lone.has_rival() && lone.introduction().succeeds.is_empty());
        second.inspect(|term| assert!(!lone.meet(3, "n3", &since(*term), 100)));
        tick(&lone, Stage::Alone, SECOND_PEER_MS);
        assert_eq!((lone.outlived(), lone.introduction().succeeds), outcome);
    }
}

/// Returns a store of history 6, whose recovery has replaced history 5 in term 4.
fn recovered() -> Lineage {
    let mut lone = Lineage::new(6, vec![5]);
    lone.origin.replaced.history = 5;
    lone.origin.replaced.last_term = Term(4);
    lone
}

fn old_node(since_term: u64, obsolete: bool) -> Introduction {
    Introduction {
        history: 5,
        store_state: StoreState {
            quorum_since_term: since_term,
            quorum_serves: !obsolete,
            obsolete,
            ..at(Stage::Quorum)
        },
        ..Introduction::default()
    }
}

#[test]
fn a_lone_node_waits_for_a_quorum_only_while_none_of_its_nodes_has_stood_down() {
    for has_stood_down in [false, true] {
        let lone = recovered();
        let without_leader = |obsolete| {
            let mut node = old_node(4, obsolete);
            node.store_state.quorum_serves = false;
            node
        };
        lone.meet(2, "n2", &without_leader(false), 0);
        lone.meet(3, "n3", &without_leader(has_stood_down), 0);
        tick(&lone, Stage::Alone, SECOND_PEER_MS);
        assert_eq!(lone.has_rival(), !has_stood_down);
        assert_eq!((lone.outlived(), lone.introduction().succeeds), (None, vec![]));
    }
}

#[test]
fn a_verdict_on_a_copy_does_not_depose_the_quorum_that_the_node_meets_later() {
    for has_answered in [true, false] {
        let lone = recovered();
        lone.meet(2, "n2", &old_node(7, false), 0);
        tick(&lone, Stage::Alone, SECOND_PEER_MS);
        assert_eq!(lone.introduction().succeeds, [5]);
        if has_answered {
            lone.meet(2, "n2", &old_node(0, true), GONE_MS);
        }
        let later_ms = GONE_MS + 1;
        tick(&lone, Stage::Alone, later_ms);
        for now_ms in (later_ms..=later_ms + STAND_DOWN_MS + 500).step_by(500) {
            lone.meet(3, "n3", &old_node(4, false), now_ms);
            assert_eq!(lone.answer(&old_node(4, false)).succeeds, [0; 0]);
            tick(&lone, Stage::Alone, now_ms);
        }
        assert_eq!(lone.outlived(), Some("n3"));
    }
}

#[test]
fn of_two_serving_quorums_exactly_one_is_told_to_stand_down() {
    let service = |history, confirmed_ms, from_ms| Service {
        history,
        confirmed_ms,
        periods: vec![Period {
            from_ms,
            until_ms: 100_000,
        }],
        ..Service::default()
    };
    // The two callers disagree about how long their side has served.
    for (starts_ms, loser) in [([1, 99_000], 6), ([99_000, 1], 5)] {
        let recovered = Lineage::new(6, vec![5]);
        recovered.restore(1, BTreeMap::new(), service(6, 50_000, 51_000));
        tick(&recovered, Stage::Quorum, 0);
        recovered.state().store_state.quorum_serves = true;
        recovered.state().now.unix_ms = 100_000;
        for from_ms in starts_ms {
            let mut caller = old_node(4, false);
            caller.summary.get_or_insert_default().service = Some(service(5, 0, from_ms).encode(100_000));
            recovered.judge_caller("n2", &caller);
            assert_eq!(recovered.answer(&caller).succeeds, [loser]);
        }
        assert_eq!(recovered.outlived().is_some(), loser == 6);
    }
}
