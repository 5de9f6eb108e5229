//! Runs the keeper against models of Asterisk and of phones, and checks what must never happen.

mod asterisk;
mod phone;
mod world;

use rand::RngExt as _;

use self::phone::Phone;
use self::world::{Outcome, World};
use crate::keeper::Reason;
use crate::mutation::{ACTIVE, Mutation};

/// The numbers of the phones whose calls can be kept, if nothing else happens to them.
const KEPT: [usize; 11] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 22];
const RECORDED: usize = 4;
const HOLDING: usize = 7;
/// Asterisk's channels are listed within this time.
const SETTLE_MS: u64 = 7000;

fn office(seed: u64) -> Result<World, &'static str> {
    let mut world = World::new(seed);
    world.run(1000)?;
    for first in (0..22).step_by(2) {
        let [mut caller, mut callee] = [first, first + 1].map(Phone::new);
        match first {
            RECORDED => (caller.is_recorded, callee.is_recorded) = (true, true),
            6 => callee.is_holding = true,
            8 => callee.refusals = vec![407, 491],
            10 => (caller.is_recorded, caller.is_muted) = (true, true),
            12 => caller.has_limit = true,
            14 => callee.is_encrypted = true,
            16 => callee.is_unheard = true,
            18 => callee.refusals = vec![302],
            _ => {}
        }
        let is_parked = first == 20;
        if !is_parked {
            (caller.partner, callee.partner) = (Some(first + 1), Some(first));
        }
        let data = if caller.has_limit {
            "PJSIP/1,,tL(9000)"
        } else {
            "PJSIP/1,,t"
        };
        let names = [world.add(caller, "Dial", data), world.add(callee, "AppDial", "")];
        for (number, name) in (first..).zip(&names) {
            if world.phones[number].is_recorded {
                world.asterisk.record(name, &format!("{number}.wav"));
            }
        }
        world
            .asterisk
            .bridge([&names[0], &names[1]], if is_parked { "parking" } else { "basic" });
    }
    set_muted(&mut world, 10, true);
    let mut waiting = Phone::new(22);
    waiting.is_waiting = true;
    let name = world.add(waiting, "Queue", "sales,t");
    world.asterisk.event("QueueCallerJoin", &name, &[]);
    world.add(Phone::new(23), "VoiceMail", "");
    // Asterisk's ports are stored within two seconds.
    world.run(2000).map(|()| world)
}

fn set_muted(world: &mut World, number: usize, is_muted: bool) {
    if let Some(name) = world.asterisk.channel_of(number) {
        world.phones[number].is_muted = is_muted;
        let state = if is_muted { "1" } else { "0" };
        world
            .asterisk
            .event("MixMonitorMute", &name, &[("Direction", "both"), ("State", state)]);
    }
}

/// Changes one of the calls that are connected.
fn change_a_call(world: &mut World) {
    let channel = |number: usize| {
        let name = world.asterisk.channel_of(number)?;
        world.asterisk.channels[&name].bridge.is_some().then_some(name)
    };
    let [zero, one, two, three, recorded] = [0, 1, 2, 3, RECORDED].map(channel);
    match (world.random.random_range(0..4), [zero, one, two, three]) {
        (0 | 1, [Some(zero), Some(one), Some(two), Some(three)]) => {
            let names = [zero, one, two, three];
            let is_crossed = world.phones[0].partner == Some(3);
            for [caller, callee] in if is_crossed { [[0, 1], [2, 3]] } else { [[0, 3], [2, 1]] } {
                world.asterisk.bridge([&names[caller], &names[callee]], "basic");
                world.phones[caller].partner = Some(callee);
                world.phones[callee].partner = Some(caller);
            }
        }
        (2, _) if recorded.is_some() => set_muted(world, RECORDED, !world.phones[RECORDED].is_muted),
        (3, [Some(zero), ..]) => {
            world.asterisk.channel(&zero).hangs_up_at = 1;
            world.phones[0].has_limit = true;
        }
        _ => {}
    }
}

fn story(seed: u64) -> Outcome {
    let mut world = office(seed)?;
    world.loss = [0.0, 0.05, 0.2][seed as usize % 3];
    for _ in 0..=seed % 7 {
        let mut is_failover = world.random.random_bool(0.6);
        if world.random.random_bool(0.4) {
            // A change counts once a keeper has had the time to see it, or the last one has said that none will.
            world.effects_left = None;
            world.run(SETTLE_MS)?;
            match world.random.random_range(0..6) {
                0 => {
                    world.stop_keeper();
                    is_failover = true;
                }
                1 => world.kill_keeper(1000),
                _ => {}
            }
            change_a_call(&mut world);
            world.run(SETTLE_MS + 2000)?;
        }
        let outage_ms =
            [500, 1000, 2000, 4000, 20_000, 33_000][world.random.random_range(0..36_usize).saturating_sub(30)];
        world.kill_asterisk(is_failover, outage_ms);
        world.asterisk.cannot_record = world.random.random_bool(0.1);
        if world.random.random_bool(0.3) {
            world.effects_left = Some(world.random.random_range(0..150));
        }
        if world.random.random_bool(0.3) {
            let number = world.random.random_range(0..world.phones.len());
            let phone = &mut world.phones[number];
            phone.is_hanging_up = !std::mem::replace(&mut phone.is_ended, true);
        }
        let pause_ms = world.random.random_range(0..12_000);
        world.run(outage_ms + pause_ms)?;
    }
    world.finish()
}

#[test]
fn each_kind_of_call_is_kept_three_times_and_the_others_end() {
    let mut world = office(0).unwrap();
    for is_failover in [true, false, true] {
        world.kill_asterisk(is_failover, 1000);
        world.run(12_000).unwrap();
        let talking = world
            .phones
            .iter()
            .filter(|phone| !phone.is_ended && phone.silent_since_ms.is_none());
        assert_eq!(Vec::from_iter(talking.map(|phone| phone.number)), KEPT);
        assert_eq!(
            world.phones.iter().filter(|phone| phone.is_ended).count(),
            24 - KEPT.len()
        );
        let holder = world.asterisk.channel_of(HOLDING).unwrap();
        assert!(world.asterisk.channels[&holder].is_on_hold);
        assert_eq!(
            world.reports.last().unwrap().kept,
            if world.reports.len() == 2 { 0 } else { 6 }
        );
    }
    world.finish().unwrap();
}

#[test]
fn a_call_without_a_known_dialog_is_reported_as_ended() {
    let mut world = World::new(0);
    world.run(1000).unwrap();
    world.asterisk.answer(&Phone::new(0), "VoiceMail", "");
    world.run(2000).unwrap();
    for _ in 0..2 {
        world.kill_asterisk(true, 1000);
        world.run(3000).unwrap();
    }
    let ended = Vec::from_iter(world.reports.into_iter().flat_map(|report| report.ended));
    assert_eq!(ended, [(Reason::OtherTransport, 1)]);
}

#[test]
fn a_call_ends_if_asterisk_chooses_another_transport() {
    let mut world = office(0).unwrap();
    world.kill_asterisk(true, 1000);
    world.sip_port = 5070;
    world.run(4000).unwrap();
    assert!(world.phones.iter().all(|phone| phone.is_ended));
    assert!(world.reports[0].ended.contains_key(&Reason::UnnamedTransport));
}

#[test]
fn the_restored_calls_end_when_the_keeper_is_turned_off() {
    let mut world = office(0).unwrap();
    world.kill_asterisk(true, 1000);
    world.run(12_000).unwrap();
    assert!(!world.asterisk.channels.is_empty());
    world.retire_keeper();
    world.run(1000).unwrap();
    assert!(world.phones.iter().all(|phone| phone.is_ended) && world.asterisk.channels.is_empty());
}

#[test]
fn no_promise_depends_on_the_step_at_which_the_keeper_is_killed() {
    for effects in 0.. {
        let mut world = office(1).unwrap();
        world.effects_left = Some(effects);
        world.kill_asterisk(true, 1000);
        world.run(12_000).unwrap();
        if world.effects_left.is_some() {
            return assert!(effects > 100);
        }
        world.kill_asterisk(effects % 2 == 0, 1000);
        assert_eq!(world.finish(), Ok(()), "killed after {effects} effects");
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("HOLDFAST_CALLS_SEEDS").map_or(150, |count| count.parse().unwrap())
}

#[test]
fn no_story_breaks_a_promise() {
    for seed in seeds() {
        assert_eq!(story(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_stories_find_a_mutation_of_each_rule() {
    for (mutation, broken) in [
        (Mutation::AnyBridgeIsACall, "the wrong parties"),
        (Mutation::PortsAreForgotten, "the wrong parties"),
        (Mutation::UnwatchedIsTrusted, "the wrong parties"),
        (Mutation::UnknownInviteLeaves, "a new call"),
        (Mutation::RedirectIsPassedOn, "a new call"),
        (Mutation::RecordingIsNotAwaited, "a call is not recorded"),
        (Mutation::MuteIsIgnored, "a muted call is recorded"),
        (Mutation::TimeLimitIsIgnored, "a time limit is lost"),
        (Mutation::EncryptionIsIgnored, "one-way audio"),
        (Mutation::AudioIsNotChecked, "one-way audio"),
        (Mutation::RestoresAreNotCounted, "too often"),
        (Mutation::AgeIsIgnored, "too late"),
    ] {
        ACTIVE.set(Some(mutation));
        assert!(seeds().any(|seed| story(seed) == Err(broken)), "{mutation:?}");
    }
}
