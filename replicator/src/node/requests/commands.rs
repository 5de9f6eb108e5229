//! Handles commands, and admits file system requests while this node holds the role and the lease.
//!
//! A change goes to the sequencer, which makes a log entry of it. A request that cannot go there yet is *parked*: it
//! waits in the node for the mount, for the lease, or for metadata from the disk.

use crate::node::role::Role;
use crate::node::worker::{ApplyWork, KeysWanted};
use crate::node::{Action, Actions, AgentFacts, Command, Node, Observation};
use crate::raft::core::Core;
use crate::raft::memory_log::OldEntries;
use crate::write::epoch::RoleEpoch;
use crate::write::request::{Failure, Request};
use crate::write::sequencer::{Propose, Submitted};
use crate::write::waiters::Waiting;
use bytes::Bytes;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::key::Key;
use holdfast_storage::plan::op::Op;
use holdfast_storage::types::{LogIndex, Term};
use std::collections::{BTreeMap, VecDeque};

/// The requests that have not reached the sequencer. The node keeps them, so that each ends by its deadline whatever
/// the disk does.
#[derive(Default)]
pub(in crate::node) struct Parked {
    /// The reads that wait for the lease.
    reads: Waiting,
    /// The changes that wait for the mount or for the lease.
    changes: VecDeque<Request>,
    /// Changes whose keys are being read from the disk, by request number.
    fetching: BTreeMap<u64, Request>,
    /// The number of the request that was last added to `fetching`.
    last_number: u64,
}

impl Parked {
    /// Fails the requests whose deadline has passed. `now_ms` is a time of the deadline clock.
    pub(in crate::node) fn expire(&mut self, now_ms: u64) {
        self.reads.expire(now_ms);
        for request in std::mem::take(&mut self.changes) {
            if request.deadline_ms <= now_ms {
                (request.done)(Err(Failure::Deadline));
            } else {
                self.changes.push_back(request);
            }
        }
        for (number, request) in std::mem::take(&mut self.fetching) {
            if request.deadline_ms <= now_ms {
                // This is not reported as `Deadline`, because nothing of the change was done and the kernel's caches
                // stay valid.
                (request.done)(Err(Failure::Unreadable));
            } else {
                self.fetching.insert(number, request);
            }
        }
    }

    /// Fails all requests, because the role has ended.
    pub(in crate::node) fn fail_all(&mut self) {
        self.reads.fail_all(Failure::Lost);
        let fetching = std::mem::take(&mut self.fetching).into_values();
        for request in self.changes.drain(..).chain(fetching) {
            (request.done)(Err(Failure::Lost));
        }
    }
}

impl<O: OldEntries> Propose for Core<O> {
    fn propose(&mut self, _: &Op, data: Bytes) -> Option<LogIndex> {
        Core::propose(self, data)
    }
}

/// Proposes to the core, and records each entry if the driver observes them.
struct Proposer<'a, O: OldEntries> {
    core: &'a mut Core<O>,
    observer: Option<&'a mut Actions>,
}

impl<O: OldEntries> Propose for Proposer<'_, O> {
    fn propose(&mut self, op: &Op, data: Bytes) -> Option<LogIndex> {
        let Some(actions) = &mut self.observer else {
            return self.core.propose(data);
        };
        let index = self.core.propose(data.clone())?;
        let op = op.clone();
        let term = Term(self.core.term());
        actions.push(Action::Observe(Observation::Sequenced { op, index, term, data }));
        Some(index)
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    pub(in crate::node) fn on_command(&mut self, command: Command) {
        match command {
            Command::Submit(request, epoch) if epoch != self.epoch => (request.done)(Err(Failure::Lost)),
            Command::Submit(request, _) => self.submit(request),
            Command::Sync {
                epoch,
                scope,
                deadline_ms,
                done,
            } => match self.check_role(epoch) {
                Ok(()) => self.sequencer.sync(scope, self.core.last(), deadline_ms, done),
                failure => done(failure),
            },
            Command::AwaitLease {
                epoch,
                deadline_ms,
                done,
            } => match self.check_role(epoch) {
                // The index is a placeholder: `admit_waiting` releases all of these requests together.
                Ok(()) if !self.may_answer() => self.parked.reads.push(0, deadline_ms, done),
                outcome => done(outcome),
            },
            Command::Mounted { epoch, term } => self.on_mounted(epoch, term),
            Command::MountEnded { term } => self.on_mount_ended(term),
            Command::Fenced { term } => self.on_fenced(term),
            Command::Divergent(id) => self.divergent = id,
            Command::Agent(facts) => self.on_agent(facts),
            Command::KeepCtime(is_enabled) => self.sequencer.keeps_ctime = is_enabled,
            Command::WriteBehind(is_enabled) => self.sequencer.write_behind = is_enabled,
            Command::Switchover { to, is_forced, done } => self.order_switchover(to.as_deref(), is_forced, done),
            Command::PeerExited(peer, ended) => self.core.leader_exited(peer.0, ended, self.now.boot_ms),
            Command::Drill { dry_run, mut done } => done.send(self.begin_drill(dry_run)),
            Command::ConfirmBootstrap { dry_run, mut done } => done.send(self.confirm_bootstrap(dry_run)),
            Command::Check {
                part,
                results,
                mut sequenced,
            } => sequenced.send(self.begin_check(part, results)),
            Command::Repair { work, ordered_in } => {
                // A role begins only after a later entry is applied, so the work is done before anything is served.
                let is_standby_in = |term: Term| term.0 == self.core.term() && self.role == Role::None;
                if ordered_in.is_none_or(is_standby_in) {
                    self.actions.push(Action::Apply(ApplyWork::Repair(work)));
                }
            }
        }
    }

    /// Fails unless this node has the active role of this role epoch. It does not check the lease.
    fn check_role(&self, epoch: RoleEpoch) -> Result<(), Failure> {
        match self.role {
            _ if epoch != self.epoch => Err(Failure::Lost),
            Role::None => Err(Failure::NotActive),
            Role::Lost { .. } => Err(Failure::Lost),
            _ => Ok(()),
        }
    }

    /// Takes a new report about vip-agent and the operator's orders.
    fn on_agent(&mut self, facts: AgentFacts) {
        // A node that started without a VIP and units has taken them from its configuration file.
        if let Some(wait_ms) = facts.adopted_vip_wait_ms {
            if let Some(failover) = self.failover.as_mut().filter(|_| !self.config.has_vip) {
                failover.precedes_pbx = true;
            }
            self.config.needs_agent = true;
            self.config.has_vip = true;
            self.config.vip_wait_ms = wait_ms;
            self.core.set_vip_after_lease(wait_ms);
        }

        // Record when the VIP and the PBX came up. This compares with the previous report, which is replaced last.
        let times_pbx_start = self.failover.as_ref().is_some_and(|failover| !failover.precedes_pbx);
        if times_pbx_start && facts.vip_held && !self.agent.vip_held {
            self.record_failover_time(|failover| &mut failover.vip_ms);
        }
        if times_pbx_start && facts.units_healthy && !self.agent.units_healthy {
            self.record_failover_time(|failover| &mut failover.units_ms);
        }
        let have_orders_changed = self.agent.orders != facts.orders;
        self.observed.has_changed |= have_orders_changed;
        self.agent = facts;
        self.advertise();
    }

    /// Passes a change to the sequencer, parks it, or fails it, depending on the role and the lease.
    fn submit(&mut self, request: Request) {
        match self.role {
            Role::None | Role::Lost { .. } => (request.done)(Err(Failure::NotActive)),
            // The mount is coming up, and its first requests wait for the role.
            Role::Promoting { .. } => self.parked.changes.push_back(request),
            _ if !self.switchover_allows_requests() => (request.done)(Err(Failure::NotActive)),
            _ if !self.may_answer() => self.parked.changes.push_back(request),
            _ => {
                let term = Term(self.core.term());
                let mut proposer = Proposer {
                    core: &mut self.core,
                    observer: self.config.observe.then_some(&mut self.actions),
                };
                if let Submitted::Fetch(request, keys) = self.sequencer.submit(request, &mut proposer, term, self.now) {
                    self.read_keys(request, keys);
                }
            }
        }
    }

    /// Lets the requests that waited for the lease or for room continue. The caller has checked the lease.
    pub(in crate::node) fn admit_waiting(&mut self) {
        self.parked.reads.answer_up_to(u64::MAX);
        for request in std::mem::take(&mut self.parked.changes) {
            self.submit(request);
        }
        // The sequencer has its own queue of requests that wait for room.
        let term = Term(self.core.term());
        let mut needing_keys = Vec::new();
        let mut proposer = Proposer {
            core: &mut self.core,
            observer: self.config.observe.then_some(&mut self.actions),
        };
        self.sequencer.drain(&mut proposer, term, self.now, &mut needing_keys);
        for (request, keys) in needing_keys {
            self.read_keys(request, keys);
        }
    }

    /// Parks a change while the reader loads the metadata that it needs.
    fn read_keys(&mut self, request: Request, keys: Vec<Key>) {
        self.parked.last_number += 1;
        let number = self.parked.last_number;
        self.parked.fetching.insert(number, request);
        self.actions
            .push(Action::ReadKeys(KeysWanted { request: number, keys }));
    }

    /// Submits a parked change again once its metadata is in memory.
    pub(in crate::node) fn on_keys_read(&mut self, number: u64, read: Result<(), StoreError>) {
        // The request is gone if its deadline has passed or the role has ended.
        let Some(request) = self.parked.fetching.remove(&number) else {
            return;
        };
        match read {
            Ok(()) => self.submit(request),
            Err(error) => {
                tracing::error!(error = chain(&error), "reading metadata failed");
                (request.done)(Err(Failure::Unreadable));
            }
        }
    }
}
