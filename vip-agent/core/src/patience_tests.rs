//! What the agent waits for: the calls of an overloaded PBX, a start that makes progress, and a host that has a new
//! VIP.

use super::world::{World, unit};
use super::*;

#[test]
fn a_pbx_with_calls_is_restarted_only_when_they_end_or_at_the_limit() {
    for (has_calls, wait_ms) in [(false, 2000), (true, 12_000)] {
        let policy = Unit {
            health_overload: Some(Duration::from_secs(30)),
            probes: vec![world::probe(None)],
            ..unit("u0")
        };
        let mut world = World::of(vec![policy]).activated();
        (world.sick[0], world.has_calls) = (true, true);
        world.pass_leased(Role::Active, 7, 700);
        assert!(world.has_alarm("has calls but fails a probe") && world.reports("unit-overloaded"));
        world.pass_leased(Role::Active, 7, 20_000);
        assert_eq!(world.verbs(), []);
        world.has_calls = has_calls;
        world.pass_leased(Role::Active, 7, wait_ms);
        assert_eq!(world.verbs(), [(0, Verb::Abort), (0, Verb::Start)]);
    }
}

#[test]
fn only_a_new_vip_waits_for_its_owner() {
    const OWN: &str = r#"["10.0.0.9"]"#;
    for (record, began_empty, may_wait, waits) in [
        (None, true, true, true),
        (Some(r#"["10.0.0.8"]"#), false, true, true),
        (None, true, false, false),
        (None, false, true, false),
        (Some(OWN), true, true, false),
        (Some("all"), true, true, false),
    ] {
        let mut world = World::new(1);
        world.core.name_vips(&[[10, 0, 0, 9].into()], may_wait);
        world
            .records
            .extend(record.map(|it| ("vips".to_owned(), it.to_owned())));
        (world.began_empty, world.other) = (began_empty, (world.now, world.now + 60_000));
        world.pass_leased(Role::Active, 7, 59_000);
        assert_eq!(
            [
                !world.core.vip_held(),
                world.has_alarm("is new"),
                world.records["vips"] != OWN
            ],
            [waits; 3],
            "{record:?}"
        );
        world.pass_leased(Role::Active, 7, 10_000);
        assert!(world.core.vip_held() && !world.has_alarm("is new") && world.records["vips"] == OWN);
    }
}

#[test]
fn a_cluster_that_starts_leaves_the_vip_to_another_pbx_and_a_failover_does_not() {
    for is_failover in [false, true] {
        let mut world = World::new(1);
        world.core.name_vips(&[[10, 0, 0, 9].into()], true);
        world.step(Event::Address(AddressEvent::Peers {
            serve_vip: is_failover,
            get_no_answer: false,
        }));
        world.other = (world.now, world.now + 30_000);
        world.pass_leased(Role::Active, 7, 2000);
        assert_eq!(world.core.take_reach_jobs().is_empty(), is_failover);
        world.core.hear_reach(BootMs(world.now), reach::Input::OtherPbx);
        world.pass_leased(Role::Active, 7, 60_000);
        assert_eq!(world.core.vip_held(), is_failover);
        for (host, waits) in [(9, !is_failover), (8, false)] {
            let mut rebooted = World::new(1);
            rebooted.core.name_vips(&[[10, 0, 0, host].into()], true);
            rebooted.records.clone_from(&world.records);
            rebooted.pass_leased(Role::Active, 7, 20_000);
            assert_eq!(
                [!rebooted.core.vip_held(), rebooted.has_alarm("another PBX")],
                [waits; 2]
            );
        }
        world.records.insert("vips".into(), "all".into());
        world.pass_leased(Role::Active, 7, 10_000);
        assert!(world.core.vip_held());
    }
}

#[test]
fn a_routed_vip_is_probed_before_a_cluster_first_adds_it() {
    for answers in [false, true] {
        let (mut world, vip) = (World::new(1), holdfast_config::Vip::new([10, 0, 0, 9].into(), 32));
        world.core.name_vips(&[vip.address], true);
        world.core.describe_vip(&vip);
        world.pass_leased(Role::Standby, 7, 500);
        world.pass_leased(Role::Active, 7, 800);
        assert!(!world.core.vip_held() && !world.core.take_reach_jobs().is_empty());
        if answers {
            world.core.hear_reach(BootMs(world.now), reach::Input::OtherPbx);
        }
        world.pass_leased(Role::Active, 7, 10_000);
        assert_eq!([!world.core.vip_held(), world.has_alarm("another PBX")], [answers; 2]);
    }
}

#[test]
fn a_late_heartbeat_during_a_stall_leaves_the_vip_until_the_lease_ends() {
    let mut world = World::new(1).activated();
    for (lease_ms, is_held) in [(900, true), (300, true), (0, false)] {
        world.now += 100;
        let mut facts = world.facts(Role::Suspended, 7, lease_ms);
        (facts.stalled, facts.grace_until) = (true, Some(BootMs(world.now + 5000)));
        world.step(Event::Facts(facts));
        assert_eq!(world.core.vip_held(), is_held);
    }
}

#[test]
fn a_start_gets_more_time_until_its_progress_ends_or_for_ten_minutes() {
    for (quiet_ms, goes_on) in [(30_000, false), (600_000, true)] {
        let mut world = World::new(1);
        (world.sick[0], world.mount_is_scanned) = (true, true);
        world.pass_leased(Role::Active, 7, quiet_ms);
        assert_eq!(world.verbs(), [(0, Verb::Start)]);
        world.mount_is_scanned = goes_on;
        world.pass_leased(Role::Active, 7, 4000);
        assert!(world.verbs().contains(&(0, Verb::Abort)));
    }
}

#[test]
fn a_poller_of_the_mount_does_not_keep_a_hung_start_alive() {
    let mut world = World::new(1);
    world.sick[0] = true;
    for turn in 0..12 {
        world.mount_is_scanned = turn % 3 == 0;
        world.pass_leased(Role::Active, 7, 500);
    }
    assert!(world.verbs().contains(&(0, Verb::Abort)));
}
