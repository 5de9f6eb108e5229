//! Scenarios about a crashed daemon, short outages and failover drills. They check the time taken as well as the
//! outcome.
//!
//! The leader's lease rests on the standbys' promises not to vote for a while. When the leader's daemon exits, its
//! vip-agent sends the standbys an exit notice, which releases them from those promises.

use super::script::{FAILOVER_US, FOR_GOOD, NODES};
use crate::clock::SECOND;
use crate::replica::Event;
use crate::timers::VIP_WAIT_MS;
use crate::world::{What, Whom, World};
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::{Command, PeerEvent};
use holdfast_replicator::raft::core::Leadership;
use holdfast_replicator::raft::wire::{PeerMessage, RaftMessage};
use raft::eraftpb::{Message, MessageType};

const MS: u64 = 1000;

impl World {
    fn holds_vip(&self, id: u64) -> bool {
        self.machines[id as usize - 1].kernel.holds(self.now_us)
    }

    fn leadership_of(&self, id: u64) -> Leadership {
        let view = self.replica(id).node.view();
        Leadership {
            term: view.term,
            boot: view.boot,
        }
    }

    /// Returns the active node once it has held the VIP for a while, with the clients paused. All logs are then equal,
    /// so any node could win an election.
    fn settle(&mut self) -> u64 {
        self.clients.rest_until_us = 0;
        let active = self.expect_recovery();
        self.run_for(4 * SECOND);
        self.clients.rest_until_us = self.now_us + 10 * SECOND;
        self.run_between(SECOND, 2 * SECOND);
        assert!(self.holds_vip(active));
        active
    }

    fn promoted_other_than(&self, old: u64) -> Option<u64> {
        let is_promoted = |id: &u64| matches!(self.replica(*id).role(), Role::Promoting { .. });
        NODES.into_iter().filter(|id| *id != old).find(is_promoted)
    }

    fn expect_resumption(&mut self, id: u64, outage: impl FnOnce(&mut Self)) {
        let epoch = self.epoch_of(id);
        outage(self);
        self.net.heal();
        let serves = |world: &Self| world.active() == Some(id) && world.holds_vip(id);
        self.expect_within(300 * MS, "the same node serves again", serves);
        self.run_for(2 * SECOND);
        assert_eq!(self.epoch_of(id), epoch, "the role has ended");
        assert!(self.machines[id as usize - 1].unit_runs);
    }
}

/// After a daemon crashes, the standbys elect a leader in the very next term. That leader does not wait for the old VIP
/// to expire.
pub fn a_crashed_daemon_is_replaced_at_once(world: &mut World) {
    for _ in 0..4 {
        let old = world.settle();
        // The daemon's last heartbeats arrive after its agent's exit notice.
        for peer in NODES.into_iter().filter(|peer| *peer != old) {
            world.net.delay(old, peer, 120 * MS, FOR_GOOD);
        }
        world.run_between(500 * MS, SECOND);
        let term = world.leadership_of(old).term;
        world.end(old, false);
        let is_replaced = |world: &World| world.promoted_other_than(old).is_some();
        world.expect_within(200 * MS, "another node is promoted", is_replaced);
        let core = world
            .replica(world.promoted_other_than(old).expect("seen just now"))
            .core();
        assert_eq!((core.term(), core.address_wait_ms(VIP_WAIT_MS)), (term + 1, 0));
        assert!(!world.holds_vip(old), "the notice came before the VIP was released");
        world.restore_everything();
    }
    let old = world.expect_recovery();
    world.cut_power(old);
    world.expect_service(FAILOVER_US);
    let skips_wait = world.any_replica(|replica| replica.core().succeeds_exited_leader());
    assert!(!skips_wait, "a notice counts for one election only");
}

/// One standby receives heartbeats after the exit notice. It still votes as soon as the other standby has the notice
/// too.
pub fn a_late_heartbeat_does_not_undo_the_notice(world: &mut World) {
    let old = world.settle();
    let (first, second) = world.others(old);
    world.net.delay(old, first, 250 * MS, FOR_GOOD);
    world.run_for(SECOND);
    let ended = world.leadership_of(old);
    world.kill_agent(old);
    world.machines[old as usize - 1].kernel.drop_it();
    world.end(old, false);
    world.deliver_exit_notice(old, first, ended);
    world.run_for(260 * MS);
    world.deliver_exit_notice(old, second, ended);
    let is_replaced = |world: &World| world.promoted_other_than(old).is_some();
    world.expect_within(200 * MS, "another node is promoted", is_replaced);
}

/// Only one standby supports the lease, and the other would vote for any candidate. A stale exit notice must not
/// release the first standby from its promise not to vote.
pub fn a_stale_notice_ends_no_lease(world: &mut World) {
    let old = world.settle();
    let ended = world.leadership_of(old);
    world.cut_power(old);
    world.clients.rest_until_us = 0;
    world.run_for(3 * SECOND);
    world.restore_everything();
    let active = world.settle();
    let (voter, live) = (6 - old - active, world.leadership_of(active));
    assert_ne!(active, old);
    world.net.cut(active, old, FOR_GOOD);
    world.run_for(2 * SECOND);
    let other_start = Leadership {
        boot: !live.boot,
        ..live
    };
    for (from, stale) in [(old, ended), (old, live), (active, other_start)] {
        // The next heartbeat would renew the standby's promise not to vote, so the notice is repeated until the other
        // standby has campaigned.
        for _ in 0..300 {
            world.deliver_exit_notice(from, voter, stale);
            world.run_for(5 * MS);
        }
        assert_eq!((world.active(), world.leadership_of(active)), (Some(active), live));
    }
}

/// The connection to the agent breaks while the daemon lives.
pub fn a_closed_socket_is_no_exit(world: &mut World) {
    let active = world.settle();
    let (live, agent) = (
        world.leadership_of(active),
        world.machines[active as usize - 1].agent_start,
    );
    world.schedule(1, Whom::Agent(active, agent), What::AgentCutOff);
    let is_disturbed = |world: &World| !world.holds_vip(active) || !world.machines[active as usize - 1].unit_runs;
    assert!(!world.run_until(world.now_us + 2 * SECOND, is_disturbed));
    assert_eq!((world.active(), world.leadership_of(active)), (Some(active), live));
}

/// A switchover leaves the release of the VIP unconfirmed, and the successor crashes while it waits for that VIP to
/// expire. The third node must wait just as long.
pub fn a_daemon_crashes_while_it_waits_for_the_vip(world: &mut World) {
    let first = world.settle();
    world.kill_agent(first);
    world.run_for(100 * MS);
    world.switch_over(first, None);
    let is_replaced = |world: &World| world.promoted_other_than(first).is_some();
    world.expect_within(SECOND, "the role moves", is_replaced);
    let second = world.promoted_other_than(first).expect("seen just now");
    let wait_ends_ms = world.replica(second).node.view().vip_not_before_ms;
    world.run_for(20 * MS);
    world.end(second, false);
    let third = 6 - first - second;
    world.expect_within(FAILOVER_US, "the third node adds the VIP", |world| {
        world.holds_vip(third)
    });
    assert!(world.machines[second as usize - 1].clock.at_ms(world.now_us) >= wait_ends_ms);
}

/// All nodes lose contact briefly. The standbys reconnect first, and the leader may have stepped down meanwhile.
pub fn a_short_outage_keeps_the_active_node(world: &mut World) {
    for _ in 0..6 {
        let active = world.settle();
        world.expect_resumption(active, |world| {
            let ends_us = world.now_us + world.random.between(1000 * MS, 2700 * MS);
            let (one, _) = world.others(active);
            world.isolate(one, ends_us);
            world.isolate(active, ends_us + 400 * MS);
            world.run_until(ends_us + 400 * MS, |_| false);
        });
    }
}

/// The leader steps down for lack of answers. The standbys' promises not to vote are still in force, but must not keep
/// them from electing the same leader again.
pub fn a_promise_does_not_hold_against_its_leader(world: &mut World) {
    let active = world.settle();
    world.expect_resumption(active, |world| {
        for peer in NODES.into_iter().filter(|peer| *peer != active) {
            world.net.cut(peer, active, FOR_GOOD);
        }
        let has_stepped_down = |world: &World| !world.replica(active).core().is_leader();
        world.expect_within(3 * SECOND, "the leader steps down", has_stepped_down);
    });
}

/// A standby that has just started does not know to which leader it had promised not to vote. It must therefore refuse
/// a vote even to its current leader. The consensus check fails the run if the standby grants one.
pub fn earlier_promises_hold_against_the_leader(world: &mut World) {
    let active = world.expect_recovery();
    let (voter, _) = world.others(active);
    world.stop_replica(voter);
    world.boot(voter);
    // The leader could otherwise take two seconds to notice that its old connection is gone.
    world.connect(active, voter);
    let follows = |world: &World| world.replica(voter).core().leader() == Some(active);
    world.expect_within(900 * MS, "the standby follows again", follows);
    let core = world.replica(active).core();
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgRequestPreVote);
    (message.from, message.to, message.term) = (active, voter, core.term() + 1);
    (message.log_term, message.index) = (core.term(), core.last());
    let request = PeerMessage::Raft(RaftMessage {
        vip_gated: false,
        hash: None,
        message,
        sent_at_ms: 0,
        last_index: 0,
    });
    world.daemon(voter, Event::peer(active, PeerEvent::Message(request)));
    world.run_for(SECOND);
}

/// A drill causes a failover under load and loses nothing. It is refused while a standby is down.
pub fn a_drill_is_a_failover(world: &mut World) {
    let drill = |world: &mut World, id: u64| {
        let (dry_run, done) = (false, Box::new(drop));
        world.daemon(id, Command::Drill { dry_run, done }.into());
    };
    let old = world.expect_recovery();
    world.run_for(SECOND);
    drill(world, old);
    let is_replaced = |world: &World| world.active().is_some_and(|id| id != old);
    world.expect_within(FAILOVER_US, "another node is active", is_replaced);
    world.expect_nothing_lost();
    let active = world.settle();
    let (away, _) = world.others(active);
    world.cut_power(away);
    world.run_for(2 * SECOND);
    drill(world, active);
    let is_interrupted = |world: &World| world.active() != Some(active);
    assert!(!world.run_until(world.now_us + 3 * SECOND, is_interrupted));
}
