//! Drives the product's `Node` and its workers in simulated time, as `replicator::runtime` does with threads.
//!
//! This module decides only when things happen: how long a write takes, how late a tick is, where a crash falls.

mod event;
mod workers;

pub use event::{Event, Sequenced, Turn};
pub use workers::{Work, Workers};

use super::disk::FaultyDisk;
use super::{Store, timers};
use holdfast_replicator::error::ReplicaError;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::store_ids::StoreIds;
use holdfast_replicator::node::worker::Report;
use holdfast_replicator::node::{self, Action, Actions, Config, Handshake, Observation, Stopped};
use holdfast_replicator::raft::core::Core;
use holdfast_replicator::raft::lease::Timing;
use holdfast_replicator::write::epoch::RoleEpoch;
use holdfast_replicator::write::request::Request;
use holdfast_replicator::write::sequencer::Now;
use holdfast_storage::error::chain;
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open;
use holdfast_storage::store::identity::Identity;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

pub type Node = node::Node<FaultyDisk, SimMeta>;
pub type Shared = node::Shared<FaultyDisk, SimMeta>;

pub struct Replica {
    pub id: u64,
    pub node: Node,
    pub shared: Arc<Shared>,
    pub store: Arc<Store>,
    pub identity: Identity,
    pub workers: Workers,
    /// When the replica started, by its machine's clock.
    pub began_ms: u64,
    pub ticks: u64,
    /// True if the store had never seen a Raft term when the replica started.
    pub started_new: bool,
    /// The entries that may have been applied before this start and are applied again.
    pub redo: RangeInclusive<u64>,
    timing: Timing,
    /// The events that result from the node's actions and have not been fed back to it yet.
    follow_ups: VecDeque<node::Event>,
    tick_late_us: u64,
    wakes_at_ms: Option<u64>,
}

impl Replica {
    pub fn start(
        config: Config,
        (disk, meta): (&FaultyDisk, &SimMeta),
        identity: Identity,
        store_ids: StoreIds,
        (now, slew_ppm): (Now, i64),
    ) -> Result<Self, ReplicaError> {
        let mut opened = open::open_with_log(disk.clone(), meta.clone(), identity, 0)?;
        // The simulator has one thread, so a reader must not sleep while it waits for the apply worker.
        Arc::get_mut(&mut opened.store).expect("not shared yet").look_every = Duration::ZERO;
        let (id, identity) = (config.id.0, opened.identity.clone());
        let redo = opened.checkpoint.0 + 1..=opened.redo.until.0;
        let started_new = opened.recovered.hard_state.term.0 == 0;
        let timing = config.timing();
        let started = Node::start(config, opened, store_ids, now, slew_ppm)?;
        let shared = started.node.shared().clone();
        Ok(Self {
            id,
            workers: Workers::new(started.log, started.apply, started.checkpoint, started.reader),
            node: started.node,
            store: shared.store.clone(),
            shared,
            identity,
            began_ms: now.boot_ms,
            ticks: 0,
            started_new,
            redo,
            timing,
            follow_ups: VecDeque::new(),
            tick_late_us: 0,
            wakes_at_ms: None,
        })
    }

    pub fn core(&self) -> &Core<LogReader<FaultyDisk>> {
        self.node.core()
    }

    pub fn role(&self) -> Role {
        self.node.role()
    }

    pub fn halted(&self) -> Option<&str> {
        self.node.halted()
    }

    pub fn may_answer(&self, now_ms: u64) -> bool {
        self.shared.gate.may_answer(now_ms)
    }

    /// Returns true once the store has applied all entries that it may have held before this start, from a crash or a
    /// resync.
    pub fn is_redone(&self) -> bool {
        !self.workers.apply().is_redoing()
    }

    pub fn handshake(&self) -> Handshake {
        let own = self.shared.lineage.introduction();
        Handshake {
            store_id: self.shared.store_id.clone(),
            joined: self.identity.joined,
            history: own.history,
            succeeds: own.succeeds,
            tip: own.store_state.tip,
            timing: self.timing,
        }
    }

    pub fn happen(&mut self, event: Event, turn: &mut Turn<'_>) {
        match event {
            Event::Node(event) => self.feed(event, turn),
            Event::Tick => {
                // Each tick is a little late, counted from when it was due, so the delays do not add up.
                let late_us = turn.random.between(0, 3000);
                let in_us = 1000 * timers::TICK_MS + late_us - std::mem::replace(&mut self.tick_late_us, late_us);
                turn.later.push((in_us, Event::Tick));
                self.ticks += 1;
                let slew_ppm = turn.slew_ppm;
                self.feed(node::Event::Tick { slew_ppm }, turn);
            }
            Event::Wake => self.wakes_at_ms = None,
            Event::Work(work) => {
                for report in self.workers.complete(work, &self.store, turn) {
                    self.feed(node::Event::Worker(report), turn);
                }
            }
        }
    }

    /// Submits a write as a FUSE thread does, and runs a round only if the node asks for one.
    pub(super) fn write_directly(&mut self, request: Request, epoch: RoleEpoch, turn: &mut Turn<'_>) {
        let write = self.node.write_directly(turn.now, request, epoch);
        // An entry always comes with an observation.
        let has_entry = !write.actions.is_empty();
        self.carry_out(write.actions, turn);
        if let Some(reply) = write.reply {
            reply(Ok(()));
        }
        if write.needs_round {
            return self.round(turn);
        }
        let due_ms = self
            .node
            .round_due_in_ms(turn.now.boot_ms)
            .map(|in_ms| turn.now.boot_ms + in_ms);
        assert!(
            !has_entry || (self.wakes_at_ms.is_some() && self.wakes_at_ms <= due_ms),
            "no round is scheduled in time for a sequenced write"
        );
    }

    /// Runs a round, starts the workers that have work, and sets the timer for the next round.
    pub fn round(&mut self, turn: &mut Turn<'_>) {
        self.feed(node::Event::ROUND, turn);
        self.workers.begin(turn);
        if let Some(in_ms) = self.node.round_due_in_ms(turn.now.boot_ms) {
            let at_ms = turn.now.boot_ms + in_ms;
            if self.wakes_at_ms.is_none_or(|planned_ms| at_ms < planned_ms) {
                self.wakes_at_ms = Some(at_ms);
                turn.later.push((in_ms * 1000 + 100, Event::Wake));
            }
        }
    }

    pub fn feed(&mut self, event: node::Event, turn: &mut Turn<'_>) {
        self.follow_ups.push_back(event);
        while let Some(event) = self.follow_ups.pop_front() {
            let actions = self.node.step(turn.now, event);
            self.carry_out(actions, turn);
        }
    }

    fn carry_out(&mut self, actions: Actions, turn: &mut Turn<'_>) {
        for action in actions {
            match action {
                Action::Send(to, message) => turn.send.push((to.0, message)),
                Action::Log(work) => self.workers.log.push(work),
                Action::Apply(work) => self.workers.apply().push(work),
                Action::RequestCheckpoint => self.workers.checkpoint.request(),
                Action::ReadKeys(wanted) => Workers::read_keys(wanted, turn),
                Action::ReadEntries { wanted, .. } => self.workers.read_entries(wanted, turn),
                Action::Probe => {
                    let report = Report::Probed(self.workers.reader.probe());
                    self.follow_ups.push_back(node::Event::Worker(report));
                }
                Action::Publish(_) => turn.publish = true,
                Action::Continue(phase) => self.follow_ups.push_back(node::Event::Round(phase)),
                Action::Observe(Observation::Committed(entries)) => turn.committed.extend(entries),
                Action::Observe(Observation::Sequenced { op, index, term, data }) => {
                    turn.sequenced.push(Sequenced { op, index, term, data });
                }
            }
        }
    }

    /// Stops gracefully, and returns whether the store's checksums are sure to match its files.
    pub fn stop(mut self, turn: &mut Turn<'_>) -> Result<bool, String> {
        // The daemon only logs an error here.
        drop(self.shared.record_lineage_at_stop());
        let (actions, stopped) = self.node.stop(turn.now);
        self.carry_out(actions, turn);
        let Stopped::Draining(shutdown) = stopped else {
            return Err("its disk has failed".into());
        };
        self.workers.drain(turn)?;
        shutdown.finish(turn.now.boot_ms).map_err(|error| chain(&error))?;
        Ok(self.shared.is_intact_after_stop(self.node.view()))
    }
}
