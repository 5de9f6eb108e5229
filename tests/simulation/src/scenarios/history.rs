//! Scenarios in which two sides have different data, or stores are lost. The "survivor" is a node that was recovered by
//! force to serve alone. A node is "obsolete" once it knows that another history has superseded its own.

use super::register::give_and_wait;
use super::script::{FAILOVER_US, FOR_GOOD, NODES, UNCLEAN_WAIT_US};
use crate::clock::SECOND;
use crate::replica::Replica;
use crate::revert::Step;
use crate::run::world_without_faults;
use crate::world::World;
use holdfast_health::status::Key;
use holdfast_replicator::node::Command;
use holdfast_replicator::register;
use holdfast_storage::types::LogIndex;

/// The time within which one of two sides must stop.
const DECIDED_US: u64 = 5 * SECOND;

impl World {
    fn is_obsolete(&self, id: u64) -> bool {
        self.replica(id).shared.lineage.outlived().is_some()
    }

    fn serves(&self, id: u64) -> bool {
        let machine = &self.machines[id as usize - 1];
        machine.answers_for_vip(self.now_us) && machine.unit_runs
    }

    /// Heals the network, and expects the winner to keep serving undisturbed while the losers stop and become obsolete.
    fn expect_winner(&mut self, winner: u64, losers: &[u64]) {
        let (epoch, copies) = (self.epoch_of(winner), self.figures.copies);
        self.net.heal();
        self.expect_within(DECIDED_US, "the other side stands down", |world| {
            losers.iter().all(|id| world.is_obsolete(*id) && !world.serves(*id))
        });
        self.run_for(5 * SECOND);
        assert_eq!((self.active(), self.epoch_of(winner)), (Some(winner), epoch));
        assert_eq!(self.figures.copies, copies, "a store was overwritten");
    }

    fn is_in_maintenance(&self, id: u64) -> bool {
        Key::Maintenance.in_force(&self.register(id).copy).is_some()
    }

    /// Takes snapshots of two idle nodes at one moment. Returns the last entry that they have.
    fn back_up_at_rest(&mut self, pair: [u64; 2]) -> u64 {
        self.clients.rest_until_us = self.now_us + 3 * SECOND;
        self.run_for(3 * SECOND - 1);
        pair.into_iter().for_each(|id| self.revert(id, Step::Snapshot));
        self.timeline(pair[0]).order.last()
    }

    /// Takes snapshots as `back_up_at_rest` does, and then lets the clients write for a second.
    fn back_up(&mut self, pair: [u64; 2]) -> u64 {
        let last = self.back_up_at_rest(pair);
        self.run_for(SECOND);
        last
    }

    /// Restores two nodes while the third is off, and lets them serve until their logs have been trimmed past the lost
    /// entries.
    fn restore_and_outrun(&mut self, pair: [u64; 2], last: u64) {
        let lost_until = self.restore_pair(pair, last);
        self.outrun(lost_until);
    }

    /// Restores two nodes while the third is off, and waits until they serve. Returns the last entry that they have
    /// lost.
    fn restore_pair(&mut self, pair: [u64; 2], last: u64) -> u64 {
        NODES.into_iter().for_each(|id| self.cut_power(id));
        let lost_until = self.timeline(pair[0]).order.last();
        pair.into_iter().for_each(|id| self.restore_image(id));
        self.fork(&pair, last, false);
        self.timeline_mut(pair[0]).order.forget_proposals();
        pair.into_iter().for_each(|id| self.boot(id));
        self.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
        lost_until
    }

    /// Simulates a revert of machines together with their memory. The world must be new. The machines that `choose`
    /// returns are not reverted.
    ///
    /// A process cannot be copied, but a second world with the same seed reaches the same state. This world stays at
    /// the snapshot, while the second one runs on for anything from one change to many seconds. The chosen machines
    /// then get their disks from the second world. They boot after `meanwhile`, which receives the leader and the last
    /// entry that the leader has lost.
    fn revert_with_memory<const N: usize>(
        &mut self,
        choose: fn(&mut Self, u64) -> [u64; N],
        meanwhile: fn(&mut Self, u64, u64),
    ) -> [u64; N] {
        let mut original = world_without_faults(&self.options);
        let [(active, current), same] = [&mut *self, &mut original].map(|world| {
            let active = world.expect_recovery();
            (active, choose(world, active))
        });
        assert_eq!((same, original.now_us), ((active, current), self.now_us));
        // Shift the second world's wall clock, so that the two worlds give their changes different timestamps, as a
        // real machine would before and after a revert.
        original.machines[active as usize - 1].clock.jump(1);
        let snapshot = original.replica(active).core().last();
        let has_change = |world: &Self, id: u64| {
            let stored = world.timeline(id).order.truth.iter();
            let stored = stored.take(world.replica(id).core().durable() as usize);
            stored.skip(snapshot as usize).any(|entry| entry.change.is_some())
        };
        original.run_for(self.random.one_of(&[0, 10_000, 100_000, SECOND, 8 * SECOND]));
        original.restore_everything();
        original.expect_within(3 * FAILOVER_US, "they store a later change", |world| {
            let is_up = |id: u64| world.machines[id as usize - 1].replica().is_some();
            current.iter().all(|id| is_up(*id) && has_change(world, *id))
        });
        for id in current {
            self.cut_power(id);
            original.take_image(id);
            self.machines[id as usize - 1].image = original.machines[id as usize - 1].image.take();
            self.restore_image(id);
        }
        self.fork(&current, 0, false);
        meanwhile(self, active, original.timeline(active).order.last());
        self.timeline_mut(current[0]).order = std::mem::take(&mut original.timeline_mut(active).order);
        current.into_iter().for_each(|id| self.boot(id));
        current
    }

    /// Expects that a node accepts no entries from the other side. It must not be resynced either, even after the
    /// leader's log has been trimmed and the node has restarted.
    fn expect_left_out(&mut self, id: u64) {
        let ignores_it = |replica: &Replica| replica.node.view().peers.get(&id).is_some_and(|peer| peer.has_forked);
        let is_reported = |world: &Self| world.reports_conflict(id) || world.any_replica(ignores_it);
        let (kept, copies) = (self.replica(id).core().last(), self.figures.copies);
        // A leader may still append one entry of its own, which ends its current section of the term.
        let expected = kept..=kept + u64::from(self.replica(id).core().is_leader());
        self.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
        // If the leader's log does not reach back to the node, only the offer of a resync reveals the fork.
        self.expect_within(10 * SECOND, "the conflict is reported", is_reported);
        self.run_for(5 * SECOND);
        assert!(
            expected.contains(&self.replica(id).core().last()),
            "it took the other side's entries"
        );
        assert!(is_reported(self));

        self.cut_power(id);
        self.outrun(kept + 1);
        self.boot(id);
        self.run_for(10 * SECOND);
        assert_eq!(self.figures.copies, copies, "it was overwritten");
        assert!(is_reported(self));
    }

    /// Runs until the active node's log no longer has this entry.
    pub(super) fn outrun(&mut self, index: u64) {
        for _ in 0..300 {
            let active = self.expect_service(FAILOVER_US);
            if self.replica(active).core().first() > index + 1 {
                return;
            }
            self.storm(active, 200);
            self.run_for(SECOND / 4);
        }
        panic!("the log does not turn over");
    }
}

/// A backup of a node that served alone is restored after the quorum has returned, and must become obsolete. In half of
/// the runs it first serves while cut off, and gets an operator's order (maintenance) that must not spread to the other
/// nodes.
pub fn a_restored_survivor_is_obsolete(world: &mut World) {
    world.has_register = true;
    let (survivor, lost) = world.serve_alone();
    give_and_wait(world, survivor, &Key::Maintenance.to_string(), true);
    world.revert(survivor, Step::Snapshot);
    lost.into_iter().for_each(|id| world.replace_disk(id));
    world.restore_everything();
    world.expect_within(3 * FAILOVER_US, "the quorum returns", |world| !world.has_survivor());
    world.expect_recovery();
    world.run_for(2 * SECOND);
    assert!(
        lost.iter().all(|id| world.is_in_maintenance(*id)),
        "the orders are inherited"
    );
    give_and_wait(world, survivor, &Key::Maintenance.to_string(), false);

    world.cut_power(survivor);
    let successor = world.expect_successor(survivor);
    world.restore_image(survivor);
    if world.random.chance(500) {
        world.cut_off(survivor);
        world.boot(survivor);
        world.expect_within(FAILOVER_US, "the copy serves", |world| world.serves(survivor));
        (0..3).for_each(|_| give_and_wait(world, survivor, &Key::Maintenance.to_string(), true));
        // Only the control port works at first.
        world.are_streams_blocked = true;
        world.net.heal();
        world.run_for(3 * SECOND);
        world.are_streams_blocked = false;
    } else {
        world.boot(survivor);
        let has_role = |world: &World| world.replica(survivor).core().is_leader();
        assert!(
            !world.run_until(world.now_us + DECIDED_US, has_role),
            "it serves before it has greeted its peers"
        );
    }
    world.expect_winner(successor, &[survivor]);
    assert!(
        !lost.iter().any(|id| world.is_in_maintenance(*id)),
        "an order of the copy has spread"
    );
}

pub fn two_restored_nodes_do_not_overwrite_the_third(world: &mut World) {
    let current = world.expect_recovery();
    let pair = world.others(current).into();
    let last = world.back_up(pair);
    world.restore_and_outrun(pair, last);
    world.boot(current);
    world.run_for(10 * SECOND);
    assert_eq!(world.figures.copies, 0, "the third node was overwritten");
    assert!(world.any_replica(|replica| replica.node.view().peers.values().any(|peer| peer.has_forked)));
}

/// Two nodes are restored from a backup that was taken at the end of a term, so they usually begin the next term at the
/// same index again. The third node has changes from the first use of that term in its log, and has not applied them
/// when it meets the others.
pub fn two_uses_of_one_term_are_never_mixed(world: &mut World) {
    world.expect_recovery();
    let third = world.random.one_of(&NODES);
    let pair: [u64; 2] = world.others(third).into();
    let last = world.back_up_at_rest(pair);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    world.restore_everything();
    world.expect_recovery();

    let lost_until = world.restore_pair(pair, last);
    world.expect_within(FAILOVER_US, "the pair has the longer log", |world| {
        pair.iter()
            .all(|id| world.replica(*id).core().committed() > lost_until + 5)
    });
    world.boot(third);
    let kept = world.replica(third).core().last();
    let term_on = |id| world.replica(id).core().term_at(kept);
    let is_reused = term_on(third) == term_on(pair[0]);
    let slow_us = world.random.between(0, SECOND);
    world.hang_disk(third, slow_us);
    if is_reused {
        world.expect_left_out(third);
    } else {
        world.run_for(5 * SECOND);
    }
    world.expect_service(FAILOVER_US);
}

/// The reverted leader creates entries at indexes where its peers have committed others. It cannot know which ones are
/// valid.
pub fn a_leader_that_is_reverted_with_its_memory_is_left_out(world: &mut World) {
    let write_until_suspended = |world: &mut World, leader, _| {
        world.storm(leader, 10);
        world.expect_within(FAILOVER_US, "its lease expires", |world| {
            world.replica(leader).core().suspended
        });
    };
    let standbys = |world: &mut World, leader| world.others(leader).into();
    let pair: [u64; 2] = world.revert_with_memory(standbys, write_until_suspended);
    let reverted = NODES.into_iter().find(|id| !pair.contains(id));
    world.expect_left_out(reverted.expect("there are three nodes"));
}

/// The two reverted nodes keep their connection and their term, and write past the third node's last entry. In one
/// variant, the third node was down at the time of the snapshot. In another, it returns only after the two have trimmed
/// their logs and restarted. In a further one, the second node was far behind, is resynced after the revert, and leads
/// when the third returns.
pub fn two_nodes_that_are_reverted_with_their_memory_leave_the_third_alone(world: &mut World) {
    let write_past = |world: &mut World, leader, lost_until: u64| {
        let is_behind = |id: &u64| {
            let machine = &world.machines[*id as usize - 1];
            machine.timeline == 0 && machine.replica().is_none()
        };
        if let Some(second) = NODES.into_iter().find(is_behind) {
            world.storm(leader, 10);
            world.boot(second);
            world.expect_within(60 * SECOND, "the second node is resynced", |world| {
                world.figures.copies > 0 && world.machines[second as usize - 1].replica().is_some()
            });
            let start = LogIndex(world.replica(second).core().first() - 1);
            let [own, sources] = [second, leader].map(|id| world.replica(id).store.hashes.get(start));
            assert!(own.is_known() && own == sources, "the resync has brought no hashes");
            world.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
            world.run_for(3 * SECOND);
            world.switch_over(leader, Some(second));
            world.expect_successor(leader);
        }
        world.expect_within(60 * SECOND, "the pair has the longer log", |world| {
            world.replica(leader).core().committed() > lost_until + 20
        });
        if world.random.chance(500) {
            world.outrun(lost_until + 600);
            let is_up = |id: &u64| world.machines[*id as usize - 1].replica().is_some();
            let pair = Vec::from_iter(NODES.into_iter().filter(is_up));
            pair.into_iter().for_each(|id| world.stop(id, 100_000));
            world.run_for(5 * SECOND);
        }
    };
    let choose = |world: &mut World, leader| {
        let (third, second) = world.others(leader);
        if world.random.chance(300) {
            world.cut_power(third);
            world.run_for(3 * SECOND);
        } else if world.random.chance(400) {
            world.cut_power(second);
            world.outrun(world.replica(leader).core().last());
        }
        [third]
    };
    let [third] = world.revert_with_memory(choose, write_past);
    // A change without a timestamp can be identical on both sides. If the third node has only such changes, there is no
    // fork.
    let (reverted, last) = (third % 3 + 1, world.replica(third).core().last());
    if world.has_entries_of(reverted, third, last) {
        world.expect_recovery();
    } else {
        world.expect_left_out(third);
    }
}

/// A node that has stopped for a resync has no replication stream on which it could notice that its peers were
/// restored from a backup. It must still refuse them as sources, because they lack some of its entries.
pub fn a_resync_takes_no_source_that_lacks_its_entries(world: &mut World) {
    let active = world.expect_recovery();
    let (behind, other) = world.others(active);
    let last = world.back_up([active, other]);
    world.cut_power(behind);
    world.outrun(world.timeline(active).order.last());
    world.boot(behind);
    world.expect_within(3 * FAILOVER_US, "the resync begins", |world| {
        world.machines[behind as usize - 1].is_copying()
    });
    world.restore_and_outrun([active, other], last);
    world.boot(behind);
    world.run_for(10 * SECOND);
    assert!(world.machines[behind as usize - 1].is_copying());
}

/// A node is recovered by mistake while the other two keep their quorum, and the quorum wins. The recovered node may
/// have been the active one, and one of the others may have restarted since.
pub fn an_unbroken_quorum_outranks_a_recovery(world: &mut World) {
    world.has_register = true;
    world.expect_recovery();
    let mistaken = world.random.one_of(&NODES);
    world.cut_off(mistaken);
    world.run_for(3 * SECOND);
    if world.random.chance(500) {
        let (restarted, _) = world.others(mistaken);
        world.stop(restarted, 100_000);
        world.run_for(4 * SECOND);
    }
    let winner = world.expect_successor(mistaken);
    world.recover(mistaken);
    world.expect_within(FAILOVER_US, "both sides serve", |world| {
        world.serves(mistaken) && world.serves(winner)
    });
    give_and_wait(world, mistaken, &Key::Maintenance.to_string(), true);
    world.expect_winner(winner, &[mistaken]);
    assert!(!world.is_in_maintenance(winner));
}

pub fn a_recovery_outranks_a_quorum_that_boots_later(world: &mut World) {
    let (survivor, lost) = world.serve_alone();
    world.cut_off(survivor);
    lost.into_iter().for_each(|id| world.boot(id));
    world.expect_within(FAILOVER_US + UNCLEAN_WAIT_US, "both sides serve", |world| {
        lost.iter().any(|id| world.serves(*id))
    });
    world.expect_winner(survivor, &lost);
}

/// The two restored nodes elect a leader in a term that the survivor saw before its forced recovery. The survivor wins.
pub fn a_recovery_outranks_two_nodes_that_were_restored(world: &mut World) {
    let survivor = world.expect_recovery();
    let pair: [u64; 2] = world.others(survivor).into();
    let last = world.back_up(pair);
    world.switch_over(survivor, Some(pair[0]));
    world.expect_successor(survivor);
    world.run_for(2 * SECOND);
    pair.into_iter().for_each(|id| world.cut_power(id));
    world.cut_off(survivor);
    world.recover(survivor);
    pair.into_iter().for_each(|id| world.restore_image(id));
    world.fork(&pair, last, false);
    world.timeline_mut(pair[0]).order.forget_proposals();
    pair.into_iter().for_each(|id| world.boot(id));
    world.expect_within(FAILOVER_US + UNCLEAN_WAIT_US, "both sides serve", |world| {
        world.serves(survivor) && pair.iter().any(|id| world.serves(*id))
    });
    world.expect_winner(survivor, &pair);
}

/// A backup is taken of a node that was recovered by mistake. It is restored after the node has rejoined, and all nodes
/// restart. The restored node must become obsolete.
pub fn a_copy_does_not_repeat_a_recovery(world: &mut World) {
    let active = world.expect_recovery();
    let (mistaken, _) = world.others(active);
    world.cut_off(mistaken);
    world.recover(mistaken);
    world.expect_within(FAILOVER_US, "it serves", |world| world.serves(mistaken));
    world.take_image(mistaken);
    world.cut_power(mistaken);
    world.replace_disk(mistaken);
    world.restore_everything();
    world.expect_within(3 * FAILOVER_US, "it is resynced", |world| world.figures.copies > 0);
    world.expect_recovery();
    world.run_for(SECOND);
    NODES.into_iter().for_each(|id| world.cut_power(id));
    world.restore_image(mistaken);
    world.restore_everything();
    let winner = world.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
    assert_ne!(winner, mistaken);
    world.expect_winner(winner, &[mistaken]);
}

/// Two nodes each serve alone, and the one that has served longer without a break wins. Either may have the lower id,
/// and the winner may have been recovered first or second.
pub fn the_lone_node_that_has_served_longer_goes_on(world: &mut World) {
    let (first, [second, _]) = world.serve_alone();
    world.isolate(first, FOR_GOOD);
    world.recover(second);
    world.expect_within(FAILOVER_US, "both serve", |world| {
        world.serves(first) && world.serves(second)
    });
    let (winner, loser) = world.random.one_of(&[(first, second), (second, first)]);
    world.cut_power(loser);
    world.boot(loser);
    world.expect_within(FAILOVER_US, "both serve again", |world| world.serves(loser));
    world.expect_winner(winner, &[loser]);
}

pub fn empty_nodes_found_a_file_system_only_when_told_to(world: &mut World) {
    let away = world.expect_recovery();
    world.run_for(2 * SECOND);
    let (one, other) = world.others(away);
    let elects = |world: &World| world.any_replica(|replica| replica.core().is_leader());
    let confirm = |world: &mut World| {
        let (dry_run, done) = (false, Box::new(drop));
        world.daemon(one, Command::ConfirmBootstrap { dry_run, done }.into());
    };
    NODES.into_iter().for_each(|id| world.cut_power(id));
    for id in [one, other] {
        world.replace_disk(id);
        // A reinstalled machine does not know that it was a member.
        world.machines[id as usize - 1].was_member = false;
        world.boot(id);
    }
    assert!(!world.run_until(world.now_us + FAILOVER_US, elects));

    // The confirmation has no effect while a node with data is reachable, and it does not survive a restart.
    world.boot(away);
    world.run_for(SECOND);
    confirm(world);
    assert!(!world.run_until(world.now_us + FAILOVER_US, elects));
    [away, other].into_iter().for_each(|id| world.cut_power(id));
    world.run_for(3 * SECOND);
    confirm(world);
    world.cut_power(one);
    [one, other].into_iter().for_each(|id| world.boot(id));
    assert!(!world.run_until(world.now_us + FAILOVER_US + UNCLEAN_WAIT_US, elects));

    world.fork(&[one, other], 0, true);
    world.timeline_mut(one).order.forget_proposals();
    confirm(world);
    world.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
}

pub fn a_stop_without_a_quorum_stays_on_its_node(world: &mut World) {
    world.has_register = true;
    world.set_hold(60 * SECOND);
    let isolated = world.expect_recovery();
    world.cut_off(isolated);
    let successor = world.expect_successor(isolated);
    world.run_for(5 * SECOND);
    world.on_register(isolated, async |node| register::stop_without_quorum(&node));
    world.expect_within(2 * SECOND, "the held PBX is killed", |world| {
        !world.machines[isolated as usize - 1].unit_runs
    });
    world.net.heal();
    assert!(!world.run_until(world.now_us + 5 * SECOND, |world| !world.serves(successor)));
    world.expect_recovery();
    world.switch_over(successor, Some(isolated));
    world.expect_within(FAILOVER_US, "the PBX runs there again", |world| world.serves(isolated));
}

/// The survivor is recovered a second time, and an empty node meets it. That node's resync completes only after the
/// survivor has been reverted to its first recovery. By then, the quorum may have returned without that node.
pub fn a_resynced_node_accepts_the_stores_of_its_new_history(world: &mut World) {
    let (survivor, [late, other]) = world.serve_alone();
    [late, other].into_iter().for_each(|id| world.replace_disk(id));
    world.revert(survivor, Step::Snapshot);
    world.run_for(SECOND);
    world.recover_alone(survivor);
    world.expect_service(FAILOVER_US);
    world.boot(late);
    world.expect_within(FAILOVER_US, "the resync begins", |world| {
        world.machines[late as usize - 1].replica().is_none()
    });
    [late, survivor].into_iter().for_each(|id| world.cut_power(id));
    world.restore_image(survivor);
    world.boot(survivor);
    if world.random.chance(750) {
        world.boot(other);
        world.expect_within(4 * FAILOVER_US, "the quorum returns", |world| !world.has_survivor());
    }
    world.restore_everything();
    world.expect_recovery();
}
