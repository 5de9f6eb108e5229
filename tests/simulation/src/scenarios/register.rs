//! Scenarios for the register, which replicates state outside the log. Each seed chooses different nodes, faults and
//! times.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use holdfast_health::status::Key;
use holdfast_health::status::orders::stop_on;
use holdfast_replicator::register::configuration::{self, Decision};
use holdfast_replicator::register::turns::{Rivals, Turn};
use holdfast_replicator::register::{self, Environment as _};

use super::script::{FAILOVER_US, NODES};
use crate::clock::SECOND;
use crate::world::World;

/// A command takes at most about this long while all nodes answer.
const COMMAND_US: u64 = 300_000;
/// The time that a change needs to reach all nodes: two status polls and the installation of a configuration.
const SPREADS_US: u64 = 4 * SECOND;

fn begin(world: &mut World) -> u64 {
    world.has_register = true;
    let active = world.expect_recovery();
    world.clients.quiet = true;
    active
}

pub(super) fn give_and_wait(world: &mut World, id: u64, key: &str, on: bool) {
    let given = world.give(id, key.to_owned(), on);
    world.expect_within(FAILOVER_US, "the command ends", |_| given.is_closed());
    given.take().expect("it has ended").expect("a quorum answers");
}

fn block_ports(world: &World, blocked: &[u64]) {
    for id in NODES {
        world.register(id).is_port_blocked = blocked.contains(&id);
    }
}

fn runs_pbx(world: &World) -> bool {
    world.machines.iter().any(|machine| machine.unit_runs)
}

/// A node misses the order to stop the PBX. It then becomes active before its next status poll, or while its control
/// port is still blocked.
pub fn a_node_that_missed_a_stop_starts_no_pbx(world: &mut World) {
    let mut active = begin(world);
    for _ in 0..3 {
        let (missed, other) = world.others(active);
        block_ports(world, &[missed]);
        give_and_wait(world, other, &Key::Stop.to_string(), true);
        world.expect_within(FAILOVER_US, "the PBX stops", |world| !runs_pbx(world));
        world.cut_power(active);
        world.expect_successor(active);
        if world.random.chance(500) {
            block_ports(world, &[]);
        }
        assert!(
            !world.run_until(world.now_us + 5 * SECOND, runs_pbx),
            "the PBX runs after an acknowledged stop"
        );

        block_ports(world, &[]);
        world.restore_everything();
        give_and_wait(world, missed, &Key::Stop.to_string(), false);
        world.expect_within(FAILOVER_US, "the PBX starts", runs_pbx);
        world.clients.quiet = false;
        active = begin(world);
    }
    // Above, chance decides which standby wins and whether its port stays blocked.
    promote_a_node_that_cannot_read_the_stop(world, active);
}

/// The successor has missed the stop and can ask no peer, so only the replication stream tells it of the stop.
fn promote_a_node_that_cannot_read_the_stop(world: &mut World, active: u64) {
    let (missed, other) = world.others(active);
    block_ports(world, &[missed]);
    give_and_wait(world, other, &Key::Stop.to_string(), true);
    world.expect_within(FAILOVER_US, "the PBX stops", |world| !runs_pbx(world));
    world.clients.quiet = false;
    world.fail_towards(active, missed);
    assert_eq!(world.expect_successor(active), missed);
    assert!(
        !world.run_until(world.now_us + FAILOVER_US, runs_pbx),
        "the PBX runs after an acknowledged stop"
    );
    assert_eq!(
        register::stop_in_force(&world.register(missed).copy),
        0,
        "the order has reached the blocked node"
    );

    block_ports(world, &[]);
    world.restore_everything();
    give_and_wait(world, missed, &Key::Stop.to_string(), false);
    world.expect_within(FAILOVER_US, "the PBX starts", runs_pbx);
}

pub fn an_acknowledged_order_outranks_every_failed_one(world: &mut World) {
    begin(world);
    for _ in 0..10 {
        let first = world.random.one_of(&NODES);
        if world.random.chance(300) {
            world.on_register(first, async |node| register::stop_without_quorum(&node));
        } else {
            world.give(first, Key::Stop.to_string(), true);
            let until_us = world.now_us + world.random.between(1000, 2 * COMMAND_US);
            world.run_until(until_us, |world| {
                world.machines[first as usize - 1].register.stop_in_force() > 0
            });
        }
        block_ports(world, &[first]);
        world.run_for(COMMAND_US);
        let (second, _) = world.others(first);
        give_and_wait(world, second, &Key::Stop.to_string(), false);
        block_ports(world, &[]);
        world.run_for(SPREADS_US);
        assert!(
            world
                .machines
                .iter()
                .all(|machine| stop_on(&machine.register.state().copy, &format!("n{}", machine.id)).is_none()),
            "the stop of n{first} has undone the later start of n{second}"
        );
    }
    world.clients.quiet = false;
}

/// The node that coordinates a change of configuration loses power at a random time, and another node may be
/// unreachable.
pub fn a_configuration_reaches_all_nodes_or_none(world: &mut World) {
    begin(world);
    let files = |world: &World| NODES.map(|id| world.register(id).file.clone());
    for id in 1..=6 {
        let (coordinator, text) = (world.random.one_of(&NODES), format!("configuration {id}"));
        if world.random.chance(500) {
            let (away, _) = world.others(coordinator);
            block_ports(world, &[away]);
        }
        let decision = Decision { id, text: text.clone() };
        let decided = world.on_register(coordinator, async move |node| {
            configuration::decide(&node, &decision).await
        });
        let until_us = world.now_us + world.random.between(1000, 2 * COMMAND_US);
        world.run_until(until_us, |world| files(world).contains(&text));
        world.cut_power(coordinator);
        block_ports(world, &[]);
        world.run_for(SPREADS_US);
        if decided.take() == Some(Ok(())) || files(world).contains(&text) {
            let has_it = |id: &u64| *id == coordinator || world.register(*id).file == text;
            assert!(
                NODES.iter().all(has_it),
                "the configuration is half applied without n{coordinator}: {:?}",
                files(world)
            );
        }
        world.boot(coordinator);
        world.run_for(SPREADS_US);
        assert!(
            files(world).iter().all(|file| *file == files(world)[0]),
            "the configuration is half applied: {:?}",
            files(world)
        );
    }
    world.register(1).file = "edited".into();
    world.cut_power(1);
    world.boot(1);
    world.run_for(SPREADS_US);
    assert_eq!(files(world)[0], "edited", "an old decision has undone an edit");
    world.clients.quiet = false;
}

/// All nodes try to run a job that only one may run at a time, and that lasts so long that the claim to it must be
/// renewed. The first node to run it loses power.
pub fn one_node_at_a_time_has_the_turn(world: &mut World) {
    begin(world);
    let (running, finished) = (Rc::new(Cell::new(None)), Rc::new(Cell::new(0)));
    for id in NODES {
        let (running, finished) = (running.clone(), finished.clone());
        world.on_register(id, async move |node| {
            let mut rivals = Rivals::default();
            let turn = loop {
                match Turn::claim(&node, "backup", &mut rivals).await {
                    Ok(turn) => break turn,
                    Err(_) => {
                        node.pause(node.port.in_world(|world| world.random.between(300, 1500)).await)
                            .await;
                    }
                }
            };
            assert_eq!(running.replace(Some(id)), None, "n{id} runs the job too");
            futures::future::select(pin!(node.pause(15_000)), pin!(turn.renew())).await;
            running.set(None);
            finished.set(finished.get() + 1);
        });
    }
    world.expect_within(2 * FAILOVER_US, "a node runs the job", |_| running.get().is_some());
    world.run_between(1000, 5 * SECOND);
    world.cut_power(running.take().expect("the job has not ended"));
    world.expect_within(60 * SECOND, "both other nodes get their turns", |_| finished.get() == 2);
    world.clients.quiet = false;
}
