//! Scripted sequences of faults that are known to be dangerous. Random faults would rarely come in this order and this
//! close together.

use super::clock::SECOND;
use super::plan::Kind;
use super::random::Random;
use super::world::{What, Whom, World};

impl World {
    /// Starts the sequence `kind`. `id` is the active node.
    pub(super) fn strike_in_turn(&mut self, kind: Kind, id: u64, dice: &mut Random) {
        let (one, other) = (id % 3 + 1, (id + 1) % 3 + 1);
        let (one, other) = if dice.chance(500) { (one, other) } else { (other, one) };
        match kind {
            Kind::StandbysHang => self.standbys_hang([one, other], dice),
            Kind::RoleComesBack => self.role_comes_back(id, dice),
            Kind::LateAnswers => self.answers_come_late(id, [one, other], dice),
            Kind::StopsAfterCrash => self.stops_after_crash(id, one, other, dice),
            Kind::CorruptionUnderWrites => self.corrupt_under_writes(id, dice),
            _ => {}
        }
    }

    /// Corrupts a block, and lets the clients overwrite it while the repair is fetching it from a peer.
    fn corrupt_under_writes(&mut self, id: u64, dice: &mut Random) {
        let Some((ino, number)) = self.corrupt(id, dice) else {
            return;
        };
        let (asked_us, takes_us) = (10_000, dice.between(100_000, SECOND));
        let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
        self.schedule(asked_us, whom, What::LookAt(ino, number, takes_us));
        let from_us = self.now_us + asked_us;
        self.clients.drawn_to = Some(((ino, number), from_us..from_us + takes_us));
    }

    /// Hangs both standbys' disks, so that nothing is committed for longer than a request may wait. The lease stays
    /// valid.
    fn standbys_hang(&mut self, standbys: [u64; 2], dice: &mut Random) {
        let until_us = self.now_us + dice.between(9, 14) * SECOND;
        for id in standbys {
            self.machines[id as usize - 1].disk_held_us = until_us;
        }
    }

    /// Cuts the active node off until another one serves, and then cuts that one off. The first node may lead again
    /// while it is still suspended.
    fn role_comes_back(&mut self, id: u64, dice: &mut Random) {
        self.isolate(id, self.now_us + dice.between(1_600_000, 2_800_000));
        let moment = dice.between(1_800_000, 3_200_000);
        self.schedule(moment, Whom::World, What::IsolateActive(id, 3 * SECOND));
    }

    /// Delays the answers to the active node's heartbeats, but not the heartbeats themselves, and then cuts the node
    /// off.
    fn answers_come_late(&mut self, id: u64, standbys: [u64; 2], dice: &mut Random) {
        let late_us = dice.between(200_000, 900_000);
        for standby in standbys {
            self.net.delay(standby, id, late_us, self.now_us + 3 * SECOND);
        }
        let moment = dice.between(SECOND, 3 * SECOND);
        self.schedule(moment, Whom::World, What::IsolateActive(id, 4 * SECOND));
    }

    /// Cuts standby `lacks` off from the active node, so that only two nodes receive new entries. Standby `loses` then
    /// loses them in a power failure, and is stopped gracefully before it gets them again. The active node is cut off
    /// meanwhile.
    fn stops_after_crash(&mut self, id: u64, loses: u64, lacks: u64, dice: &mut Random) {
        let until_us = self.now_us + 12 * SECOND;
        self.net.cut(id, lacks, until_us);
        self.net.cut(lacks, id, until_us);
        let moment = dice.between(50_000, 500_000);
        self.machines[loses as usize - 1].disk_held_us = self.now_us + moment;
        self.schedule(moment, Whom::World, What::Dies(loses, true));
        let cut = moment + dice.between(0, 300_000);
        self.schedule(cut, Whom::World, What::IsolateActive(id, 12 * SECOND));
        // The standby restarts 200 ms after the power failure, so the stop comes later than that.
        let stop = moment + dice.between(210_000, 600_000);
        self.schedule(stop, Whom::World, What::Stop(loses, dice.between(10_000, 300_000)));
    }
}
