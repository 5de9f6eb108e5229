//! Carries out the operator's actions.

use super::action::{Script, Step, Verb};
use super::contest::SAMPLES_PER_SECOND;
use super::export::{Writes, file_name};
use super::ledger::{Ledger, StoreRecord};
use crate::choice::{self, Chosen};
use crate::clock::SECOND;
use crate::disk::FaultyDisk;
use crate::machine::Machine;
use crate::store_id_file::StoreIdFile;
use crate::timers;
use crate::world::World;
use holdfast_health::status::Key;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{Members, Orders};
use holdfast_replicator::node::Command;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::write::request::{Request, Wait};
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open::{self, recover};
use holdfast_storage::resync;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::Ino;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const NODES: [u64; 3] = [1, 2, 3];
/// After an action, the operator waits this long for a side to serve. That covers an election after an unclean shutdown.
const SERVES_WITHIN_US: u64 = 14 * SECOND;
/// The nodes get this long to meet, and to decide between two sides.
const SETTLE_US: u64 = 4 * SECOND;

/// The disks of a machine: its store and its configuration directory.
struct Image {
    disk: FaultyDisk,
    meta: SimMeta,
    store_ids: StoreIdFile,
    orders: Orders,
    members: Members,
    was_member: bool,
    record: StoreRecord,
}

pub(super) struct Driver<'a> {
    pub(super) world: &'a mut World,
    pub(super) ledger: Ledger,
    next_write: u64,
    /// Each machine's latest image, and its backup from before the first action.
    images: Vec<Image>,
    backups: Vec<Image>,
}

pub(super) fn play(world: &mut World, script: &Script) {
    let mut driver = Driver {
        world,
        ledger: Ledger::default(),
        next_write: 0,
        images: Vec::new(),
        backups: Vec::new(),
    };
    let first = driver.set_up();
    for (number, step) in (0..).zip(&script.steps) {
        if !driver.world.options.skip.contains(&number) && driver.world.judge.broken.is_none() {
            let node = (first + step.node + 1) % 3 + 1;
            driver.world.tell(&format!("the operator: {step} (node 1 is n{first})"));
            driver.step(Step { node, ..*step }, script.is_idle);
        }
    }
    if driver.world.judge.broken.is_none() {
        driver.follow_advice();
    }
}

pub(super) fn others(id: u64) -> [u64; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

impl Driver<'_> {
    pub(super) fn machine(&self, id: u64) -> &Machine {
        &self.world.machines[id as usize - 1]
    }

    /// Runs until `done` is true, or for at most this long. Returns true in the first case.
    pub(super) fn run_until(&mut self, most_us: u64, done: impl Fn(&Self) -> bool) -> bool {
        let (end_us, sample_us) = (self.world.now_us + most_us, SECOND / SAMPLES_PER_SECOND);
        while !done(self) {
            if self.world.now_us >= end_us || self.world.judge.broken.is_some() {
                return false;
            }
            self.world.run_for(sample_us - self.world.now_us % sample_us);
            self.ledger.sample(self.world);
        }
        true
    }

    pub(super) fn run_for(&mut self, us: u64) {
        self.run_until(us, |_| false);
    }

    /// Forms the cluster, backs it up, and writes something that the backups lack. Returns the active node.
    fn set_up(&mut self) -> u64 {
        assert!(
            self.run_until(SERVES_WITHIN_US, |it| it.world.active().is_some()),
            "no cluster forms"
        );
        self.write();
        self.run_for(2 * SECOND);
        (self.images, self.backups) = (self.images_of_all(), self.images_of_all());
        self.write();
        self.world.active().expect("nothing has failed")
    }

    fn images_of_all(&self) -> Vec<Image> {
        NODES.into_iter().map(|id| self.image_of(id)).collect()
    }

    fn step(&mut self, step: Step, is_idle: bool) {
        self.act(step.verb, step.node);
        let has_no_stop = |id: &u64| Key::Stop.in_force(&self.world.register(*id).copy).is_none();
        let watched = NODES.into_iter().filter(has_no_stop);
        let watched = Vec::from_iter(watched.map(|id| (id, self.ledger.writes(self.world, id))));
        if step.verb == Verb::Stop {
            self.stop_pbx(step.node);
        }
        if step.is_hurried {
            self.run_for(SECOND / 2);
        } else {
            self.run_until(SERVES_WITHIN_US, |it| it.world.active().is_some());
            self.run_for(SETTLE_US);
        }
        for (id, writes) in watched {
            self.ledger.check_stop(self.world, id, &writes);
        }
        if !is_idle && !step.is_hurried {
            self.write();
        }
        self.ledger.check_writes(self.world);
    }

    fn act(&mut self, verb: Verb, id: u64) {
        let at = id as usize - 1;
        match verb {
            Verb::Write => self.write(),
            Verb::TurnOver => self.serving().into_iter().for_each(|id| self.turn_over(id)),
            Verb::Wait => self.run_for(20 * SECOND),
            Verb::RestartAll => {
                let running = NODES.into_iter().filter(|id| self.machine(*id).daemon.is_some());
                let running = Vec::from_iter(running);
                running.iter().for_each(|id| self.shut_down(*id));
                running.iter().for_each(|id| self.world.boot(*id));
            }
            Verb::Heal => self.world.net.heal(),
            Verb::HotSnapshot => self.images[at] = self.image_of(id),
            Verb::ColdSnapshot => {
                let was_on = self.machine(id).daemon.is_some();
                self.shut_down(id);
                self.images[at] = self.image_of(id);
                was_on.then(|| self.world.boot(id));
            }
            Verb::Rehearse => {
                let mut clone = self.image_of(id);
                clone.disk.crash(self.world.fate.next());
                clone.meta.crash(self.world.fate.next());
                if self.recover_store(id, &clone.disk, &clone.meta) {
                    clone.store_ids = StoreIdFile::default();
                    self.images[at] = clone;
                }
            }
            Verb::Revert => self.restore(&[(id, self.images[at].copy())]),
            Verb::Swap => {
                self.world.cut_power(id);
                let image = self.image_of(id);
                let image = std::mem::replace(&mut self.images[at], image);
                self.restore(&[(id, image)]);
            }
            Verb::RevertOthers => {
                self.world.cut_power(id);
                self.restore(&others(id).map(|id| (id, self.images[id as usize - 1].copy())));
            }
            Verb::RestoreOthers => {
                self.world.cut_power(id);
                self.restore(&others(id).map(|id| (id, self.backups[id as usize - 1].copy())));
            }
            Verb::Empty => {
                self.empty(id);
                self.ledger.accept_losses(self.world);
            }
            Verb::Off => self.world.cut_power(id),
            Verb::On => self.world.boot(id),
            Verb::OthersOff => others(id).into_iter().for_each(|id| self.world.cut_power(id)),
            Verb::OthersOn => others(id).into_iter().for_each(|id| self.world.boot(id)),
            Verb::Cut => self.world.cut_off(id),
            Verb::Recover => drop(self.recover(id)),
            Verb::Confirm => self.confirm(id),
            Verb::Replace => self.replace(id),
            // The order is given once the ledger has noted what the nodes had before.
            Verb::Stop => {}
        }
    }

    fn serving(&self) -> Vec<u64> {
        let serves = |id: &u64| {
            let (machine, replica) = (self.machine(*id), self.machine(*id).replica());
            let now_ms = machine.clock.at_ms(self.world.now_us);
            replica.is_some_and(|it| matches!(it.role(), Role::Active { .. }) && it.may_answer(now_ms))
        };
        NODES.into_iter().filter(serves).collect()
    }

    /// Submits a change, and returns true once it is acknowledged as durable.
    fn commit(&mut self, id: u64, chosen: Chosen) -> bool {
        let (Chosen::Change(op, _), is_done) = (chosen, Arc::new(AtomicBool::new(false))) else {
            unreachable!("only changes are submitted");
        };
        let done = is_done.clone();
        let request = Request {
            op,
            wait: Wait::Committed,
            deadline_ms: self.machine(id).deadline_clock_ms(self.world.now_us) + timers::DEADLINE_MS,
            done: Box::new(move |outcome| done.store(outcome.is_ok(), Ordering::Relaxed)),
        };
        let epoch = self.world.epoch_of(id);
        self.world.daemon(id, Command::Submit(request, epoch).into());
        self.run_until(SECOND, |_| is_done.load(Ordering::Relaxed))
    }

    /// Lets each side that serves acknowledge a write, and waits until its nodes have recorded that it is committed.
    pub(super) fn write(&mut self) {
        for id in self.serving() {
            self.next_write += 1;
            let write = self.next_write;
            if self.commit(id, choice::make((Ino::ROOT, file_name(write).into()), None, false)) {
                self.world.figures.durable += 1;
                self.world.tell(&format!("n{id} acknowledges write {write}"));
                self.ledger.acknowledged.insert(write);
                self.ledger.held.insert(write);
            }
        }
        let is_recorded = |it: &Self, id: u64| {
            let replica = it
                .machine(id)
                .replica()
                .filter(|replica| replica.node.view().leader.is_some());
            replica.is_none_or(|replica| replica.store.checkpointed().0 >= replica.core().last())
        };
        self.run_until(5 * SECOND, |it| NODES.into_iter().all(|id| is_recorded(it, id)));
    }

    fn turn_over(&mut self, id: u64) {
        self.next_write += 1;
        let name = format!("filler{}", self.next_write);
        self.commit(id, choice::make((Ino::ROOT, name.clone().into()), None, false));
        let Some(replica) = self.machine(id).replica() else {
            return;
        };
        let (Ok((ino, _)), last) = (replica.store.lookup(Ino::ROOT, name.as_bytes()), replica.core().last()) else {
            return;
        };
        for stamp in 1..200 {
            let is_trimmed = self.machine(id).replica().is_none_or(|it| it.core().first() > last + 5);
            // An offset inside a block keeps the data in the log.
            if is_trimmed || !self.commit(id, choice::write(ino, 1, 100_000, stamp)) {
                break;
            }
        }
    }

    fn image_of(&self, id: u64) -> Image {
        let machine = self.machine(id);
        Image {
            disk: machine.disk.fork(),
            meta: machine.meta.fork(),
            store_ids: machine.store_ids.fork(),
            orders: machine.register.stored(),
            members: machine.members.clone(),
            was_member: machine.was_member,
            record: self.ledger.stores[id as usize - 1].clone(),
        }
    }

    /// Switches these machines off, and starts them from the images.
    fn restore(&mut self, images: &[(u64, Image)]) {
        images.iter().for_each(|(id, _)| self.world.cut_power(*id));
        // Their last messages arrive first.
        self.run_for(SECOND / 5);
        for (id, image) in images {
            let (machine, image) = (&mut self.world.machines[*id as usize - 1], image.copy());
            (machine.disk, machine.meta, machine.store_ids) = (image.disk, image.meta, image.store_ids);
            (machine.members, machine.was_member) = (image.members, image.was_member);
            machine.register.restore(image.orders);
            machine.disk.crash(self.world.fate.next());
            machine.meta.crash(self.world.fate.next());
            self.ledger.stores[*id as usize - 1] = image.record;
        }
        self.ledger.has_reverted = true;
        self.ledger.accept_losses(self.world);
        images.iter().for_each(|(id, _)| self.world.boot(*id));
    }

    pub(super) fn shut_down(&mut self, id: u64) {
        self.world.stop_replica(id);
        self.world.cut_power(id);
    }

    pub(super) fn empty(&mut self, id: u64) {
        self.world.cut_power(id);
        self.world.machines[id as usize - 1].lose_disk();
        self.ledger.stores[id as usize - 1] = StoreRecord::default();
        self.run_for(SECOND / 5);
        self.world.boot(id);
    }

    /// Runs `holdfast recover --alone` on a machine, and starts it. Returns false if the command refuses the store.
    pub(super) fn recover(&mut self, id: u64) -> bool {
        self.shut_down(id);
        self.run_for(2 * SECOND);
        let (disk, meta) = (self.machine(id).disk.clone(), self.machine(id).meta.clone());
        let is_recovered = self.recover_store(id, &disk, &meta);
        if is_recovered {
            self.world.machines[id as usize - 1].store_ids = StoreIdFile::default();
        }
        self.world.boot(id);
        is_recovered
    }

    fn recover_store(&mut self, id: u64, disk: &FaultyDisk, meta: &SimMeta) -> bool {
        let identity = Identity::read(disk).expect("the disk works");
        let opened = identity.and_then(|identity| open::open_with_log(disk.clone(), meta.clone(), identity, 0).ok());
        let Some(opened) = opened.filter(|it| it.recovered.last.0 > 0 && recover::check(it).is_ok()) else {
            return false;
        };
        self.world
            .force_recovery(id, opened, meta.clone())
            .expect("the disk works");
        self.ledger
            .confirm(self.world, resync::history(meta).expect("the disk works"));
        true
    }

    pub(super) fn confirm(&mut self, id: u64) {
        let (dry_run, done) = (false, Box::new(drop));
        self.world
            .daemon(id, Command::ConfirmBootstrap { dry_run, done }.into());
    }

    fn replace(&mut self, id: u64) {
        self.world.cut_power(id);
        self.run_for(SETTLE_US);
        let runs = |id: &u64| self.machine(*id).replica().is_some();
        let running = Vec::from_iter(others(id).into_iter().filter(runs));
        let changed = (running.into_iter()).find_map(|on| self.world.change_node(on, id, Change::Replace).ok());
        if let Some(members) = changed {
            let machine = &mut self.world.machines[id as usize - 1];
            machine.members = members;
            machine.was_member = true;
            self.empty(id);
            self.ledger.accept_losses(self.world);
        }
    }

    fn stop_pbx(&mut self, id: u64) {
        if self.machine(id).replica().is_none() {
            return;
        }
        let writes: Writes = self.ledger.writes(self.world, id);
        let before = Key::Stop.in_force(&self.world.register(id).copy).cloned();
        self.world.give(id, Key::Stop.to_string(), true);
        self.run_for(SECOND);
        let given = Key::Stop.in_force(&self.world.register(id).copy).cloned();
        let given = given.filter(|order| Some(order) != before.as_ref() && order.node == format!("n{id}"));
        self.ledger.stops.extend(given.map(|order| (order, writes)));
    }
}

impl Image {
    fn copy(&self) -> Self {
        Self {
            disk: self.disk.fork(),
            meta: self.meta.fork(),
            store_ids: self.store_ids.fork(),
            orders: self.orders.clone(),
            members: self.members.clone(),
            record: self.record.clone(),
            ..*self
        }
    }
}
