//! Scenarios about elections, leases and clocks.

use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use crate::clock::SECOND;
use crate::net::Weather;
use crate::replica::Event;
use crate::timers::VIP_WAIT_MS;
use crate::vip_mix::AgentKind;
use crate::world::World;
use holdfast_config::Timers;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::{Command, PeerEvent};
use holdfast_replicator::raft::wire::{PeerMessage, RaftMessage};
use raft::eraftpb::{Message, MessageType};

/// No node fails, so no acknowledged write is lost.
pub fn a_shaky_network(world: &mut World) {
    for _ in 0..40 {
        world.run_between(1000, SECOND);
        let from = world.random.between(1, 4);
        let (to, _) = world.others(from);
        match world.random.between(0, 5) {
            0 => world.cut_off(from),
            1 => world.net.cut(from, to, FOR_GOOD),
            2 => world.net.change(Weather::drawn(&mut world.random)),
            _ => world.net.heal(),
        }
    }
    world.net.heal();
    world.expect_recovery();
    world.expect_nothing_lost();
}

/// The standbys can commit without the active node's disk only as long as both of theirs work.
pub fn a_disk_hangs_and_then_another(world: &mut World) {
    let active = world.expect_recovery();
    let go_on_alone = |world: &World, is_blocked| {
        let now_ms = world.machines[active as usize - 1].clock.at_ms(world.now_us);
        world.replica(active).core().go_on_alone(now_ms, is_blocked)
    };
    world.hang_disk(active, 10 * SECOND);
    world.expect_within(SECOND, "the standbys commit alone", |world| go_on_alone(world, false));
    let (standby, _) = world.others(active);
    world.hang_disk(standby, 10 * SECOND);
    world.run_for(5 * SECOND / 2);
    assert!(!go_on_alone(world, false));
    assert!(
        !go_on_alone(world, true),
        "writes in flight would wait for the other disk"
    );
}

/// Cuts the active node off, and reconnects it when another one serves.
fn depose_active(world: &mut World) {
    world.run_between(1000, SECOND);
    let Some(active) = world.active() else {
        return world.run_for(3 * SECOND);
    };
    world.cut_off(active);
    let is_replaced = |world: &World| world.active().is_some_and(|id| id != active);
    world.run_until(world.now_us + 12 * SECOND, is_replaced);
    world.net.heal();
}

fn set_election_timeout(world: &mut World, id: u64, times_default: u32) {
    world.machines[id as usize - 1].timers.election_ticks = times_default * Timers::default().election_ticks;
}

/// chrony corrects a clock by running it up to a twelfth faster or slower. With long timers the error is large.
pub fn clocks_are_being_slewed(world: &mut World) {
    for id in NODES {
        let ppm = world.random.one_of(&[0, 83_333, -83_333]);
        world.machines[id as usize - 1].clock.slew(ppm);
        set_election_timeout(world, id, 5);
    }
    world.expect_service(3 * FAILOVER_US);
    for _ in 0..8 {
        depose_active(world);
    }
}

/// Each node restarts with a different election timeout, while the active node's lease may still rely on the previous
/// one.
pub fn timers_change_node_by_node(world: &mut World) {
    world.expect_recovery();
    for _ in 0..10 {
        let (standby, _) = world.others(world.active_or(1));
        world.end(standby, false);
        let times = world.random.one_of(&[1, 5]);
        set_election_timeout(world, standby, times);
        world.boot(standby);
        depose_active(world);
    }
}

/// A node may lose the active role and stay the leader. The next promotion must wait until all entries that were
/// sequenced before are applied. A standby is promoted instead if the leader's agent first reports that its PBX has not
/// stopped yet.
pub fn a_role_begins_again_in_its_term(world: &mut World) {
    let id = world.expect_recovery();
    let has_unapplied = |world: &World| world.replica(id).core().last() > world.replica(id).core().applied;
    world.expect_within(SECOND, "entries wait to be applied", has_unapplied);
    let (term, last) = (world.replica(id).role().term(), world.replica(id).core().last());
    world.hang_disk(id, SECOND);
    world.daemon(id, Command::MountEnded { term }.into());
    let promoted = |world: &World| (1..=3).find(|id| matches!(world.replica(*id).role(), Role::Promoting { .. }));
    world.expect_within(5 * SECOND, "the role begins again", |world| promoted(world).is_some());
    let next = promoted(world).expect("seen just now");
    let has_yielded = world
        .replica(next)
        .core()
        .given_by()
        .is_some_and(|(from, _)| from == id);
    assert!(has_yielded || world.replica(id).role() == Role::Promoting { term });
    assert!(
        world.replica(next).store.applied().0 >= last,
        "it would plan without entry {last}"
    );
}

/// A node votes for one candidate, and restarts before another one asks for its vote in the same term. Random runs
/// rarely test this, because a node does not vote for a while after its start.
pub fn a_vote_outlives_its_process(world: &mut World) {
    world.expect_recovery();
    let voter = world.random.between(1, 4);
    let (one, other) = world.others(voter);
    world.cut_power(one);
    world.cut_power(other);
    let gets_vote = |world: &mut World, candidate: u64, term: u64| {
        // Wait until the voter no longer refuses votes because of a recent leader or its own recent start.
        world.run_for(FAILOVER_US);
        let core = world.replica(voter).core();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgRequestVote);
        (message.from, message.to, message.term) = (candidate, voter, term);
        (message.log_term, message.index) = (core.term(), core.last());
        let request = PeerMessage::Raft(RaftMessage {
            message,
            sent_at_ms: 0,
            vip_gated: false,
            hash: None,
            last_index: 0,
        });
        world.daemon(voter, Event::peer(candidate, PeerEvent::Message(request)));
        world.run_for(SECOND);
        world.timeline(voter).consensus.has_voted(voter, term, candidate)
    };
    let term = world.replica(voter).core().term() + 1;
    assert!(gets_vote(world, one, term));
    // The stop is graceful, because after a crash the node would refuse the vote anyway, as it may have lost entries.
    world.stop_replica(voter);
    world.boot(voter);
    assert!(!gets_vote(world, other, term), "a second vote in one term");
    assert!(gets_vote(world, other, term + 1));
}

/// Deposes the active node, and returns how long its successor waits before it adds the VIP.
fn vip_wait_after(world: &mut World, depose: fn(&mut World, u64)) -> u64 {
    let old = world.expect_recovery();
    world.run_for(3 * SECOND);
    depose(world, old);
    let is_replaced = |world: &World| world.active().is_some_and(|id| id != old);
    world.expect_within(FAILOVER_US, "another node is active", is_replaced);
    let new = world.replica(world.active().expect("seen just now")).node.view();
    let wait_ms = new.vip_not_before_ms - new.failover.as_ref().expect("it was promoted").lease_ms;
    world.restore_everything();
    wait_ms
}

fn restart_agents_with_gates(world: &mut World) {
    world.vip_mix.ungated_agents = 0;
    for id in NODES {
        world.kill_agent(id);
        world.run_for(10_000);
        world.start_agent(id);
    }
}

/// After a crash, the old lease has expired by the time of the election. A switchover ends the lease early, so the new
/// active node waits for a whole lease, unless the old node's agent has confirmed that the VIP is released.
pub fn the_wait_for_the_vip_depends_on_how_the_lease_ended(world: &mut World) {
    restart_agents_with_gates(world);
    assert_eq!(vip_wait_after(world, |world, old| world.cut_power(old)), 0);
    assert_eq!(vip_wait_after(world, |world, old| world.switch_over(old, None)), 0);
    let unconfirmed = vip_wait_after(world, |world, old| {
        world.kill_agent(old);
        world.run_for(10_000);
        world.switch_over(old, None);
    });
    assert_eq!(unconfirmed, Timers::default().lease().as_millis() as u64);
}

fn lose_gate(world: &mut World, id: u64) {
    world.machines[id as usize - 1].agent.as_mut().expect("it runs").kind = AgentKind::Ungated;
}

/// Kills the agent just before the lease expires. It has then renewed the VIP for as long as it may, and cannot remove
/// it.
fn kill_agent_as_the_lease_expires(world: &mut World, id: u64) {
    let is_about_to_expire = |world: &World| {
        let now_ms = world.machines[id as usize - 1].clock.at_ms(world.now_us);
        !world.replica(id).may_answer(now_ms + 20)
    };
    world.expect_within(FAILOVER_US, "the lease expires", is_about_to_expire);
    world.kill_agent(id);
}

/// Keeps the deposed node isolated until its VIP has expired, so that the successor's probe for a duplicate address
/// cannot find it.
fn keep_isolated(world: &mut World) {
    world.run_for(2 * SECOND);
}

/// The active node loses its gate and is then cut off, while `unaware` hears none of its heartbeats.
fn lose_gate_unnoticed(world: &mut World, old: u64, unaware: u64) {
    // The clients pause, so that the logs become equal and the standby that hears nothing can still win an election.
    world.clients.rest_until_us = world.now_us + 3 * SECOND;
    world.run_for(SECOND);
    world.net.cut(old, unaware, FOR_GOOD);
    lose_gate(world, old);
    // After this delay, the second campaign of `unaware` often comes when the other standby may vote again but has not
    // campaigned yet.
    world.run_between(SECOND * 11 / 10, SECOND * 13 / 10);
    assert!(world.machines[old as usize - 1].answers_for_vip(world.now_us));
    world.cut_off(old);
}

/// Only one standby hears the heartbeats of an active node that has lost its gate. That standby restarts, or lets the
/// other one become active. The winner must not add the VIP early, although one of the two standbys believes that the
/// gate still works.
pub fn one_standby_knows_that_the_gate_is_lost(world: &mut World) {
    restart_agents_with_gates(world);
    for _ in 0..3 {
        vip_wait_after(world, |world, old| {
            let (witness, unaware) = world.others(old);
            lose_gate_unnoticed(world, old, unaware);
            world.stop_replica(witness);
            world.boot(witness);
            kill_agent_as_the_lease_expires(world, old);
            keep_isolated(world);
        });
    }
    let believes_its_voter = |_| {
        let wait_ms = vip_wait_after(world, |world, old| {
            let (witness, unaware) = world.others(old);
            // Without its agent, the witness cannot become active. If it wins the election, the other standby takes
            // over after the VIP has expired.
            world.kill_agent(witness);
            lose_gate_unnoticed(world, old, unaware);
            kill_agent_as_the_lease_expires(world, old);
            keep_isolated(world);
            assert_ne!(world.active(), Some(witness));
        });
        wait_ms == VIP_WAIT_MS
    };
    assert!(
        (0..30).any(believes_its_voter),
        "the winner never waited for the ungated VIP"
    );
}

/// The successor believes that the old node has a gate and adds the VIP without waiting, so the old VIP must be silent
/// when its lease ends. Either the gate closes, or the agent has lost the gate too late to tell anybody and has removed
/// the VIP.
pub fn a_gated_lease_leaves_no_vip_behind(world: &mut World) {
    restart_agents_with_gates(world);
    for _ in 0..3 {
        let with_gate = vip_wait_after(world, |world, old| {
            world.cut_off(old);
            kill_agent_as_the_lease_expires(world, old);
            keep_isolated(world);
        });
        let without_gate = vip_wait_after(world, |world, old| {
            world.cut_off(old);
            lose_gate(world, old);
            kill_agent_as_the_lease_expires(world, old);
            keep_isolated(world);
        });
        assert_eq!((with_gate, without_gate), (0, 0));
    }
}
