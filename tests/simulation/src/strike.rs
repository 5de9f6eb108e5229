//! Carries out each kind of fault.

use super::agent::Agent;
use super::client::STORM_MAX;
use super::clock::SECOND;
use super::disk;
use super::divergence::Divergence;
use super::machine::{Daemon, Machine};
use super::net::Weather;
use super::plan::{Fault, Kind};
use super::random::Random;
use super::replica::Turn;
use super::world::{What, Whom, World};
use holdfast_health::catalog::{Finding, Findings};
use holdfast_replicator::integrity::check::Scope;
use holdfast_replicator::node::Command;
use holdfast_replicator::node::role::Role;
use holdfast_storage::data;
use holdfast_storage::types::{BLOCK, Ino};
use std::collections::BTreeMap;

impl World {
    /// Returns the active node, or `any` if there is none.
    pub(super) fn active_or(&self, any: u64) -> u64 {
        let active = |id: &u64| {
            let role = self.machines[*id as usize - 1].replica().map(|replica| replica.role());
            matches!(role, Some(Role::Active { .. } | Role::HandOver { .. }))
        };
        (1..=3).find(active).unwrap_or(any)
    }

    pub(super) fn strike(&mut self, fault: Fault) {
        if self.calm {
            return;
        }
        self.measure_logs();
        let mut dice = Random::of(fault.seed, 0);
        let any = dice.between(1, 4);
        let now_us = self.now_us;
        let soon = dice.one_of(&[200_000, SECOND, 8 * SECOND]);
        let pause = dice.between(20_000, soon);
        self.tell(&format!(
            "fault {}: {:?} (n{any}, or the active one), {:.3} s",
            fault.number,
            fault.kind,
            pause as f64 / 1e6
        ));
        // Some kinds of fault are skipped in certain states of the cluster. Those are counted only when they take
        // effect.
        if !matches!(
            fault.kind,
            Kind::NewDisk
                | Kind::Corrupt
                | Kind::CorruptionUnderWrites
                | Kind::Misdirect
                | Kind::LogWriteLost
                | Kind::LogCorruption
                | Kind::Diverge
                | Kind::Revert
                | Kind::TwoAreLost
                | Kind::TwoAreEmptied
                | Kind::MistakenRecovery
                | Kind::DiskHangs
        ) {
            self.struck(fault.kind);
        }
        match fault.kind {
            Kind::Kill => self.crash(any, false, pause),
            Kind::PowerLoss => self.crash(any, true, pause),
            Kind::KillActive => self.crash(self.active_or(any), false, pause),
            Kind::PowerLossOfActive => self.crash(self.active_or(any), true, pause),
            Kind::PowerLossOfAll => {
                for id in 1..=3 {
                    let pause = dice.between(20_000, soon);
                    self.crash(id, true, pause);
                }
            }
            Kind::Stop => {
                let id = if dice.chance(300) { self.active_or(any) } else { any };
                if dice.chance(700) {
                    // An active node hands over its role before it stops, as the real daemon does.
                    self.switch_over(id, None);
                    self.stop_once_given(id, now_us + 10 * SECOND, pause);
                } else {
                    self.stop(id, pause);
                }
            }
            Kind::Isolate => self.isolate(any, now_us + pause),
            Kind::IsolateActive => self.isolate(self.active_or(any), now_us + pause),
            Kind::SwitchRestarts => {
                (1..=3).for_each(|id| self.isolate(id, now_us + pause + dice.between(3 * SECOND, 6 * SECOND)));
            }
            Kind::ArrayStalls => {
                for machine in &mut self.machines {
                    machine.disk_held_us = now_us + pause + dice.between(5 * SECOND, 7 * SECOND);
                }
            }
            Kind::CutOneWay => self.net.cut(any, any % 3 + 1, now_us + pause),
            Kind::CutPair => {
                self.net.cut(any, any % 3 + 1, now_us + pause);
                self.net.cut(any % 3 + 1, any, now_us + pause);
            }
            Kind::Flap => {
                for flap in 0..dice.between(3, 12) {
                    let at = flap * dice.between(50_000, 800_000);
                    let cut = Fault {
                        kind: Kind::CutPair,
                        seed: dice.next(),
                        ..fault
                    };
                    self.schedule(at, Whom::World, What::Fault(cut));
                }
            }
            Kind::Weather => self.net.change(Weather::drawn(&mut dice)),
            Kind::Heal => self.net.heal(),
            Kind::FreezeDaemon => self.machines[any as usize - 1].freeze_daemon(now_us + pause),
            Kind::FreezeAgent => {
                let id = self.active_or(any);
                self.machines[id as usize - 1].freeze_agent(now_us + pause);
            }
            Kind::FreezeNode => {
                let id = if dice.chance(500) { self.active_or(any) } else { any };
                let machine = &mut self.machines[id as usize - 1];
                machine.freeze_daemon(now_us + pause);
                machine.freeze_agent(now_us + pause);
            }
            Kind::KillAgent => {
                self.kill_agent(any);
                self.schedule(pause, Whom::World, What::StartAgent(any));
            }
            Kind::SlowDisk => {
                // Some disks hang for longer than any request may wait.
                let hangs = dice.chance(250).then(|| dice.between(8, 14) * SECOND);
                self.machines[any as usize - 1].disk_held_us = now_us + hangs.unwrap_or(pause.min(3 * SECOND));
            }
            Kind::LogRefuses => self.bad_disk(any, disk::Kind::Log, pause),
            Kind::DataRefuses => self.bad_disk(any, disk::Kind::Data, pause),
            Kind::MarksRefuse => self.bad_disk(any, disk::Kind::Other, pause),
            Kind::SyncFails => {
                let of = dice.one_of(&[disk::Kind::Log, disk::Kind::Data, disk::Kind::Data, disk::Kind::Other]);
                let machine = &mut self.machines[any as usize - 1];
                machine.disk.fail_sync_after(of, dice.between(0, 3));
                machine.has_faulty_reads = true;
                // The fault lasts long enough for a checkpoint to run.
                self.schedule(pause.max(3 * SECOND), Whom::World, What::DiskIsRepaired(any, true));
            }
            Kind::Unreadable => {
                let machine = &mut self.machines[any as usize - 1];
                machine.disk.unreadable(true);
                machine.has_faulty_reads = true;
                self.schedule(pause, Whom::World, What::DiskIsRepaired(any, true));
            }
            Kind::Full => self.fill(any, pause, &mut dice),
            Kind::Corrupt => drop(self.corrupt(any, &mut dice)),
            Kind::Misdirect => self.misdirect(any, &mut dice),
            Kind::LogWriteLost | Kind::LogCorruption => {
                let id = if dice.chance(300) { self.active_or(any) } else { any };
                self.harm_log(id, fault.kind == Kind::LogWriteLost, pause, &mut dice);
            }
            Kind::PbxFails => {
                let everywhere = dice.chance(300);
                let active = self.active_or(any);
                let until_us = now_us + dice.between(3 * SECOND, 40 * SECOND);
                for id in (1..=3).filter(|id| everywhere || *id == active) {
                    let machine = &mut self.machines[id as usize - 1];
                    machine.pbx_broken_until_us = until_us;
                    machine.unit_runs = false;
                    machine.agent.iter_mut().for_each(Agent::loses_unit);
                }
            }
            Kind::Diverge => {
                if self.diverge(any, dice.one_of(&Divergence::ALL), &mut dice) {
                    self.struck(Kind::Diverge);
                }
            }
            Kind::Check => {
                let scope = Scope {
                    repair: dice.chance(700),
                    ..Scope::default()
                };
                self.check(self.active_or(any), scope);
            }
            Kind::Move => self.try_to_move(dice.between(1, 4), any),
            Kind::Revert => {
                let id = if dice.chance(700) { self.active_or(any) } else { any };
                self.schedule_revert(id, &mut dice);
            }
            Kind::NewDisk => self.new_disk(any, pause),
            Kind::TwoAreLost => self.lose_two(any, &mut dice),
            Kind::TwoAreEmptied => self.empty_two(any, &mut dice),
            Kind::MistakenRecovery => self.recover_by_mistake(any, &mut dice),
            Kind::DiskHangs => self.hang_for_good(if dice.chance(700) { self.active_or(any) } else { any }),
            Kind::Order => {
                let replica = self.machines[any as usize - 1].replica();
                if replica.is_some_and(|replica| replica.shared.lineage.history() != 0) {
                    self.give(any, self.order_key(any), true);
                }
            }
            Kind::PlacementOrder => self.give_placement_order(any, &mut dice),
            Kind::Finding => {
                let (known, new) = (self.machines[any as usize - 1].findings, dice.one_of(Finding::ALL));
                self.set_findings(
                    any,
                    if dice.chance(300) {
                        Findings::NONE
                    } else {
                        known.with(new)
                    },
                );
            }
            Kind::Away => {
                let long = dice.between(8, 20) * SECOND;
                self.machines[any as usize - 1].away_until_us = now_us + long;
                self.crash(any, true, long);
            }
            Kind::HandOver => {
                let id = self.active_or(any);
                let to = dice
                    .chance(500)
                    .then(|| (id + dice.between(0, 2)) % 3 + 1)
                    .filter(|to| *to != id);
                self.switch_over(id, to);
            }
            Kind::Unmounted => {
                let id = self.active_or(any);
                if let Some(term) = self.machines[id as usize - 1]
                    .replica()
                    .map(|replica| replica.role().term())
                {
                    self.daemon(id, Command::MountEnded { term }.into());
                }
            }
            Kind::Storm => self.storm(self.active_or(any), dice.between(50, STORM_MAX)),
            Kind::ClockJump => {
                let seconds = dice.one_of(&[-3600, -1, 1, 86_400]);
                self.machines[any as usize - 1].clock.jump(seconds);
            }
            Kind::CutOffThenHung => {
                let id = self.active_or(any);
                self.isolate(id, now_us + 3 * SECOND + pause);
                let until_us = (!dice.chance(300)).then_some(now_us + 3 * SECOND);
                // The agent fails around the end of the lease, which comes 840 to 940 ms after the cut.
                let moment = dice.between(500_000, 1_100_000);
                self.schedule(moment, Whom::World, What::AgentFails(id, until_us));
            }
            Kind::VoterReturns => {
                let id = self.active_or(any);
                let (voter, deaf) = (id % 3 + 1, (id + 1) % 3 + 1);
                let (voter, deaf) = if dice.chance(500) { (voter, deaf) } else { (deaf, voter) };
                self.net.cut(id, deaf, now_us + 8 * SECOND);
                self.net.cut(deaf, id, now_us + 8 * SECOND);
                // The clients pause, so that the cut-off standby misses no entries and can still win an election.
                self.clients.rest_until_us = now_us + 8 * SECOND;
                for time in 1..=4 {
                    let moment = time * 1_600_000 + dice.between(0, 800_000);
                    let pause = dice.between(10_000, 300_000);
                    self.schedule(moment, Whom::World, What::Stop(voter, pause));
                }
            }
            Kind::StandbysHang
            | Kind::RoleComesBack
            | Kind::LateAnswers
            | Kind::StopsAfterCrash
            | Kind::CorruptionUnderWrites => self.strike_in_turn(fault.kind, self.active_or(any), &mut dice),
        }
    }

    pub(super) fn switch_over(&mut self, id: u64, to: Option<u64>) {
        let (to, done) = (to.map(|to| format!("n{to}")), Box::new(drop));
        self.daemon(
            id,
            Command::Switchover {
                to,
                is_forced: false,
                done,
            }
            .into(),
        );
    }

    pub(super) fn struck(&mut self, kind: Kind) {
        *self.figures.faults.entry(kind).or_default() += 1;
    }

    pub(super) fn crash(&mut self, id: u64, power: bool, pause: u64) {
        self.end(id, power);
        self.schedule(pause, Whom::World, What::Start(id));
    }

    pub(super) fn stop_once_given(&mut self, id: u64, latest_us: u64, pause: u64) {
        let role = self.machines[id as usize - 1].replica().map(|replica| replica.role());
        if matches!(role, Some(Role::HandOver { .. } | Role::Lost { .. })) && self.now_us < latest_us {
            self.schedule(5000, Whom::World, What::StopOnceGiven(id, latest_us, pause));
        } else {
            self.stop(id, pause);
        }
    }

    /// Stops a daemon gracefully, so that it records a clean shutdown, and restarts it after `pause` µs. The process
    /// may still be killed during the stop.
    pub(super) fn stop(&mut self, id: u64, pause: u64) {
        self.schedule(pause, Whom::World, What::Start(id));
        if self.machines[id as usize - 1].is_copying() || self.hung_disk() == Some(id) {
            return self.end(id, false);
        }
        if self.fate.chance(300) {
            let calls = self.fate.between(0, 30);
            self.machines[id as usize - 1].disk.dies_after(calls);
        }
        self.stop_replica(id);
    }

    /// Stops a replica gracefully. Returns true if the stop succeeded and redo had finished, so that the checksums
    /// match the files.
    pub(super) fn stop_replica(&mut self, id: u64) -> bool {
        let now_us = self.now_us;
        let outstanding: Vec<u64> = self.timeline(id).received.indexes().collect();
        let is_harmed = self.settle_harm(id);
        let machine = &mut self.machines[id as usize - 1];
        let reader = match &machine.daemon {
            Some(Daemon::Replica(replica)) => replica.shared.log.clone(),
            _ => return false,
        };
        let Some(Daemon::Replica(replica)) = machine.daemon.take() else {
            return false;
        };
        let mut turn = Turn::new(machine.clock.read(now_us), &mut self.random);
        let stopped = replica.stop(&mut turn);
        let committed = std::mem::take(&mut turn.committed);
        let held = |index: &u64| Some((*index, reader.term(holdfast_storage::types::LogIndex(*index))?.0));
        let stored = outstanding.iter().filter_map(held).collect();
        let dead = machine.disk.is_dead();
        machine.forget_process(false, &mut self.fate);
        machine.stored = if is_harmed { BTreeMap::new() } else { stored };
        self.note_unwritten(id);
        // `committed` checks that two disks have synced each entry, but cannot count a stopped node's disk. Setting
        // `ended_us` first suspends that check.
        self.ended_us = now_us;
        self.committed(id, &committed);
        self.ended(id);
        match stopped {
            Ok(sound) => sound && !dead,
            Err(_) => false,
        }
    }

    pub(super) fn isolate(&mut self, id: u64, until_us: u64) {
        for peer in (1..=3).filter(|peer| *peer != id) {
            self.net.cut(id, peer, until_us);
            self.net.cut(peer, id, until_us);
        }
    }

    fn bad_disk(&mut self, id: u64, kind: disk::Kind, pause: u64) {
        self.machines[id as usize - 1].disk.refuse(kind, true);
        self.machines[id as usize - 1].has_faulty_reads = true;
        self.schedule(pause, Whom::World, What::DiskIsRepaired(id, true));
    }

    /// Returns true if the disk returns I/O errors, or may have no room for a log.
    pub(super) fn has_a_bad_disk(&self, id: u64) -> bool {
        let machine = &self.machines[id as usize - 1];
        machine.has_faulty_reads || machine.disk.is_small()
    }

    /// Simulates an operator who repairs a disk, and restarts the daemon if `restart` is true.
    pub(super) fn disk_is_repaired(&mut self, id: u64, restart: bool) {
        self.machines[id as usize - 1].disk.clear_faults();
        if restart {
            self.end(id, false);
            self.schedule(200_000, Whom::World, What::Start(id));
            self.machines[id as usize - 1].has_faulty_reads = false;
        }
    }

    fn fill(&mut self, id: u64, pause: u64, dice: &mut Random) {
        let machine = &self.machines[id as usize - 1];
        let total = machine.geometry.total_bytes();
        let free = dice.between(total / 8, total * 2);
        machine.disk.leave_free(free);
        self.schedule(pause, Whom::World, What::DiskIsRepaired(id, false));
    }

    /// Returns true if both other machines have complete, undamaged stores on working disks, and the cluster is not
    /// split.
    pub(super) fn others_are_sound(&self, id: u64) -> bool {
        let sound = |machine: &Machine| machine.is_undamaged() && machine.whole && !machine.has_hung_disk;
        self.machines.iter().all(|machine| machine.id == id || sound(machine)) && !self.is_split()
    }

    /// Returns true if neither other machine has corruption, and one of them has all committed entries. The other one
    /// may be lagging or in a resync.
    fn another_is_sound(&self, id: u64) -> bool {
        let mut others = self.machines.iter().filter(|machine| machine.id != id);
        let undamaged = |machine: &Machine| machine.corruption.is_empty() && !machine.disk.is_harmed();
        !self.is_split()
            && others.clone().all(undamaged)
            && others.any(|machine| machine.whole && !machine.has_hung_disk && self.has_all(machine))
    }

    pub(super) fn has_all(&self, machine: &Machine) -> bool {
        let replica = machine.replica();
        replica.is_some_and(|replica| replica.core().durable() >= self.timeline(machine.id).order.last())
    }

    pub(super) fn hung_disk(&self) -> Option<u64> {
        self.machines
            .iter()
            .find(|machine| machine.has_hung_disk)
            .map(|machine| machine.id)
    }

    /// Hangs a disk permanently, if the cluster can tolerate that. The disk counts as lost, although its daemon keeps
    /// running.
    fn hang_for_good(&mut self, id: u64) {
        let is_whole = self.machines[id as usize - 1].whole && !self.has_survivor() && self.may_lose_stores();
        if is_whole && self.others_are_sound(id) && self.timeline(id).order.last() > 0 {
            self.struck(Kind::DiskHangs);
            self.tell(&format!("n{id}'s disk hangs for good"));
            self.machines[id as usize - 1].has_hung_disk = true;
        }
    }

    /// Chooses a byte to damage, as inode and offset. Returns `None` if all files are empty, or if no other machine is
    /// sure to have an intact copy.
    pub(super) fn to_be_damaged(&self, id: u64, dice: &mut Random) -> Option<(Ino, u64)> {
        let files = self.files_of(id);
        let inos: Vec<_> = files
            .files
            .iter()
            .filter(|(_, bytes)| !bytes.is_empty())
            .map(|(ino, bytes)| (*ino, bytes.len() as u64))
            .collect();
        if !self.another_is_sound(id) || inos.is_empty() {
            return None;
        }
        let (ino, size) = dice.one_of(&inos);
        Some((ino, dice.between(0, size)))
    }

    /// Records that an unknown number of a file's blocks are corrupt.
    pub(super) fn is_damaged(&mut self, id: u64, ino: Ino) {
        self.has_a_damaged_block(id, ino);
        self.machines[id as usize - 1].corruption.insert_all_of(ino);
    }

    fn has_a_damaged_block(&mut self, id: u64, ino: Ino) {
        let machine = &mut self.machines[id as usize - 1];
        machine.corruption.insert(ino);
        if !machine.replica().is_some_and(super::replica::Replica::is_redone) {
            machine.corruption.mark_unverified(ino);
        }
    }

    /// Corrupts a random block. Returns its inode and block number, or `None` if nothing was corrupted.
    pub(super) fn corrupt(&mut self, id: u64, dice: &mut Random) -> Option<(Ino, u64)> {
        let (ino, offset) = self.to_be_damaged(id, dice)?;
        if !self.machines[id as usize - 1].disk.corrupt(&data::path(ino), offset) {
            return None;
        }
        self.has_a_damaged_block(id, ino);
        // A resync reads the local files only when it begins, so a block that is corrupted later is still corrupt at
        // its end.
        if let Some(receiver) = self.machines[id as usize - 1].receiver_mut() {
            receiver.damaged.insert(ino);
        }
        self.struck(Kind::Corrupt);
        self.tell(&format!("n{id}: byte {offset} of inode {ino} rots"));
        let block = (ino, offset / BLOCK);
        if dice.chance(600) {
            let (soon, takes_us) = (
                dice.between(10_000, 2 * SECOND),
                dice.one_of(&[1000, 100_000, 2 * SECOND]),
            );
            let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
            self.schedule(soon, whom, What::LookAt(block.0, block.1, takes_us));
        }
        Some(block)
    }

    /// Misdirects the next write of file data to a random block. That block is overwritten, and the intended block
    /// keeps its old data.
    fn misdirect(&mut self, id: u64, dice: &mut Random) {
        let Some((ino, offset)) = self.to_be_damaged(id, dice) else {
            return;
        };
        // Skip this fault during redo, which cannot distinguish a misdirected write from one that a crash has torn. The
        // fault hits the next write, which would be one of redo's.
        let replica = self.machines[id as usize - 1].replica();
        if !replica.is_some_and(super::replica::Replica::is_redone) {
            return;
        }
        let at = offset / BLOCK * BLOCK;
        self.struck(Kind::Misdirect);
        self.machines[id as usize - 1].disk.misdirect(data::path(ino), at);
        self.is_damaged(id, ino);
        self.tell(&format!(
            "n{id}: the next write of data ends up at byte {at} of inode {ino}"
        ));
    }

    /// Marks the files that missed a misdirected write as corrupt.
    pub(super) fn note_unwritten(&mut self, id: u64) {
        for path in self.machines[id as usize - 1].disk.unwritten() {
            let number = path
                .rsplit('/')
                .next()
                .and_then(|name| u64::from_str_radix(name, 16).ok());
            if let Some(ino) = number.map(Ino) {
                self.is_damaged(id, ino);
                self.tell(&format!("n{id}: a write of inode {ino} has gone astray"));
            }
        }
    }

    /// Returns true if both other nodes are running and have synced all committed entries, so that they can continue
    /// without this node.
    pub(super) fn others_have_all(&self, id: u64) -> bool {
        let mut machines = self.machines.iter();
        machines.all(|machine| machine.id == id || self.has_all(machine))
    }

    /// Returns true if both other nodes are running and one of them has synced all committed entries. The other one can
    /// then catch up from the log or by a resync.
    fn others_can_go_on(&self, id: u64) -> bool {
        let others = self.machines.iter().filter(|machine| machine.id != id);
        let cores: Vec<_> = others.filter_map(|machine| Some(machine.replica()?.core())).collect();
        let [one, other] = cores[..] else { return false };
        one.durable().max(other.durable()) >= self.timeline(id).order.last()
    }

    /// Loses the next write to a node's log if `lost` is true, and otherwise corrupts a byte of the log. The daemon is
    /// stopped or killed after `pause` µs, so that its next start meets the damage.
    fn harm_log(&mut self, id: u64, lost: bool, pause: u64, dice: &mut Random) {
        let machine = &self.machines[id as usize - 1];
        let is_sound =
            machine.whole && !machine.has_hung_disk && machine.corruption.is_empty() && !machine.disk.is_harmed();
        if !is_sound || machine.replica().is_none() || !self.others_are_sound(id) || self.has_a_bad_disk(id) {
            return;
        }
        if lost {
            machine.disk.lose_log_write();
        } else if !machine.disk.corrupt_log(dice) {
            return;
        }
        let what = if lost {
            "the next write of its log is lost"
        } else {
            "a byte of its log rots"
        };
        self.machines[id as usize - 1].may_have_forgotten = true;
        self.operator.may_recover |= self.has_survivor();
        self.struck(if lost { Kind::LogWriteLost } else { Kind::LogCorruption });
        self.tell(&format!("n{id}: {what}"));
        let what = if dice.chance(300) {
            What::Stop(id, 200_000)
        } else {
            What::Dies(id, dice.chance(500))
        };
        self.schedule(pause, Whom::World, what);
    }

    /// Call this before a daemon ends. Damage to its log is undone unless both other nodes have all committed entries,
    /// because it could otherwise destroy the last copy of an entry. Returns true if the log stays damaged.
    pub(super) fn settle_harm(&mut self, id: u64) -> bool {
        let stays = self.others_have_all(id);
        let machine = &mut self.machines[id as usize - 1];
        if let Some(replica) = machine.replica() {
            machine.applied_before = replica.store.applied().0;
        }
        machine.disk.settle_harm(stays)
    }

    pub(super) fn dies(&mut self, id: u64, power: bool) {
        self.crash(id, power, 200_000);
    }

    /// Handles a node that cannot read its log. The operator waits until the other nodes have all committed entries,
    /// scrubs them if necessary, and then replaces the disk.
    pub(super) fn replace_harmed(&mut self, id: u64) {
        self.end(id, false);
        if self.others_have_all(id) && (self.others_are_sound(id) || self.others_are_scrubbed(id)) {
            self.tell(&format!("n{id}'s log can't be read"));
            self.replace_disk(id);
        }
        self.schedule(SECOND, Whom::World, What::Start(id));
    }

    /// Scrubs the other nodes if they are idle and have applied all committed entries. Returns true if the scrub ran
    /// and found no corrupt block. Corrupt data that redo has given a valid checksum may remain, because only a third
    /// replica could reveal it.
    fn others_are_scrubbed(&mut self, id: u64) -> bool {
        let last = self.timeline(id).order.last();
        let is_still = |machine: &Machine| {
            let applied = machine.replica().map(|replica| replica.store.applied().0);
            applied == Some(last) && !machine.disk.is_harmed()
        };
        let mut machines = self.machines.iter();
        let are_still = self.clients.are_done() && machines.all(|machine| machine.id == id || is_still(machine));
        are_still && self.scrub().is_ok()
    }

    /// Replaces a node's disk with an empty one, if both other stores are intact and their nodes can continue without
    /// it. During a forced recovery, it is enough that no other store is damaged, so the fault may then destroy the
    /// only copy of the data.
    fn new_disk(&mut self, id: u64, pause: u64) {
        let is_tolerated = self.others_are_sound(id) && self.others_can_go_on(id) && self.timeline(id).order.last() > 0;
        let others_are_undamaged = self
            .machines
            .iter()
            .all(|machine| machine.id == id || machine.is_undamaged());
        if !(is_tolerated || (self.is_recovering() && others_are_undamaged)) {
            return;
        }
        self.struck(Kind::NewDisk);
        self.crash(id, true, pause);
        self.replace_disk(id);
    }

    pub(super) fn replace_disk(&mut self, id: u64) {
        self.operator.may_recover |= self.has_survivor();
        self.machines[id as usize - 1].lose_disk();
        self.judge.addresses = None;
        self.process_or_disk_is_gone();
        self.tell(&format!("n{id} has a new disk"));
        // Two empty nodes that have not yet recorded that a file system exists may create one of their own.
        let is_new = |id: &u64| self.machines[*id as usize - 1].is_blank && !self.machines[*id as usize - 1].was_member;
        let new = Vec::from_iter((1..=3).filter(is_new));
        if new.len() >= 2 && new.contains(&id) {
            self.fork(&new, 0, true);
            self.timeline_mut(id).order.forget_proposals();
        }
    }
}
