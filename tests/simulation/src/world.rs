//! The simulated world: three machines, the network, the clients and the global clock ("true time"). It handles one
//! event at a time, and checks the invariants ("promises") after each.

use super::client::Clients;
use super::clock::{Clock, SECOND};
use super::figures::Figures;
use super::machine::{Daemon, Machine, Memory};
use super::model::Files;
use super::net::Net;
use super::plan::{Fault, Plan};
use super::procedure::Task;
use super::promises::Judge;
use super::random::Random;
use super::replica::{Event, Turn, Work};
use super::timers;
use super::trace::Trace;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::{self, Command};
use holdfast_replicator::write::epoch::RoleEpoch;
use holdfast_storage::log::Geometry;
use holdfast_storage::types::Ino;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use vip_agent_core::Verb;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    World,
    /// A node id and the daemon's start counter. The event is dropped if that process has ended.
    Daemon(u64, u64),
    Agent(u64, u64),
}

pub enum What {
    Daemon(Event),
    AgentTick,
    AgentHears(vip_agent_core::Facts),
    AgentCutOff,
    /// The daemon with this boot number has exited.
    AgentSeesExit(u64),
    /// The agent of the first node tells the daemon of the second that the first node's daemon has exited.
    ExitNotice(u64, u64, holdfast_replicator::raft::core::Leadership),
    AgentUnit(usize, u64, Verb),
    Client(u64),
    Late(u64),
    Fault(Fault),
    Revert(u64, super::revert::Step),
    Start(u64),
    StartAgent(u64),
    /// The first node tries to connect to the second.
    Connect(u64, u64),
    /// The first node notices that its connection to the second is broken. The pair of start counters identifies the
    /// connection.
    Broken(u64, u64, (u64, u64)),
    /// A daemon asks its peers for their status.
    Exchange,
    SaveTrust,
    /// A scrub reaches the metadata and verifies the digest.
    VerifyDigest,
    /// The operator restarts a node that has adopted a new address.
    FinishMove,
    /// The operator checks whether a divergent active node blocks a resync.
    UnblockResync,
    /// The operator looks for stores that are lost or obsolete.
    Operate,
    LookForCopy,
    LookAtMet,
    /// The recordings that were closed during a switchover are sealed.
    Sealed,
    /// The daemon finishes reading the older log segments after its start.
    ReadOlder,
    CopyStep,
    DiskIsRepaired(u64, bool),
    /// The daemon finds a corrupt block: inode, block number, and the microseconds that fetching it from a peer takes.
    LookAt(Ino, u64, u64),
    /// A check or repair procedure is polled again.
    Poll(Task),
    /// The node is stopped gracefully, and restarted after the given number of microseconds.
    Stop(u64, u64),
    /// The node is stopped gracefully once it has handed over its role, at the latest at the time in the second field.
    /// It is restarted after the microseconds in the third.
    StopOnceGiven(u64, u64, u64),
    /// The node's daemon is killed. If the flag is true, the machine loses power.
    Dies(u64, bool),
    /// The node's agent hangs until the given time, or is killed if there is none.
    AgentFails(u64, Option<u64>),
    /// The active node is cut off for the given number of microseconds. If no node is active, the given node is cut
    /// off.
    IsolateActive(u64, u64),
}

/// The parameters of a run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub seed: u64,
    /// The numbers of the planned faults to skip.
    pub skip: BTreeSet<u32>,
    pub shown: bool,
    /// The disks confirm syncs without doing them.
    pub lying_disks: bool,
}

pub struct World {
    pub(super) options: Options,
    pub now_us: u64,
    /// The random stream for durations and for the clients' choices.
    pub random: Random,
    /// The random stream for the effects of crashes and for the seeds of the processes.
    pub fate: Random,
    pub machines: Vec<Machine>,
    pub net: Net,
    pub vip_mix: super::vip_mix::VipMix,
    queue: BTreeMap<(u64, u64), (Whom, What)>,
    numbered: u64,
    pub clients: Clients,
    pub judge: Judge,
    pub trace: Trace,
    pub figures: Figures,
    /// The most recent faults and their consequences, for the failure report.
    pub story: VecDeque<String>,
    pub plan: Plan,
    /// The last time that a daemon ended.
    pub ended_us: u64,
    /// Faults have stopped.
    pub calm: bool,
    /// The daemons run their tasks for the register, which stores the operator's orders and other state outside the
    /// log.
    pub has_register: bool,
    /// The models in `promises` follow the run. The driver in `histories` has its own judge instead.
    pub(super) has_model: bool,
    /// A firewall refuses new replication streams.
    pub(super) are_streams_blocked: bool,
    pub(super) operator: super::operator::Operator,
    /// The setting `recordings.write_behind`.
    pub(super) write_behind: bool,
    /// The setting `recordings.keep_ctime`.
    pub(super) keep_ctime: bool,
    /// How long a node with a higher priority must have been ready for a failback. `None` turns failback off. If it is
    /// set, the simulated PBX also reports no calls.
    pub(super) failback_after_ms: Option<u64>,
}

impl World {
    pub fn new(options: &Options, plan: Plan) -> Self {
        let seed = options.seed;
        let mut random = Random::of(seed, 2);
        // The segments are small, so that logs wrap around within seconds. They still hold a few of raft-rs's largest
        // messages.
        let segment_kib = random.one_of(&[512, 768, 1024]);
        let geometry = Geometry {
            segment_bytes: segment_kib << 10,
            segments: 4,
        };
        let machines = (1..=3).map(|id| Machine::new(id, Clock::drawn(timers::DRIFT_PERMILLE, &mut random), geometry));
        let mut world = Self {
            options: options.clone(),
            now_us: 0,
            machines: machines.collect(),
            net: Net::new(Random::of(seed, 3)),
            vip_mix: super::vip_mix::VipMix::of(seed),
            fate: Random::of(seed, 4),
            random,
            queue: BTreeMap::new(),
            numbered: 0,
            clients: Clients::default(),
            judge: Judge::default(),
            trace: Trace::new(options.shown),
            figures: Figures {
                runs: 1,
                ..Figures::default()
            },
            story: VecDeque::new(),
            plan,
            ended_us: 0,
            calm: false,
            has_register: false,
            has_model: true,
            are_streams_blocked: false,
            operator: Default::default(),
            failback_after_ms: None,
            keep_ctime: Random::of(seed, 71).chance(500),
            write_behind: Random::of(seed, 23).chance(300),
        };
        if options.lying_disks {
            world.machines.iter().for_each(|machine| machine.disk.lie());
        }
        let faults = world.plan.faults.clone();
        for fault in faults.into_iter().filter(|fault| !options.skip.contains(&fault.number)) {
            world.schedule(fault.at_us, Whom::World, What::Fault(fault));
        }
        // The hold is disabled, shorter than many faults, or longer than all of them.
        world.set_hold(Random::of(seed, 22).one_of(&[0, 4 * SECOND, 300 * SECOND]));
        for id in 1..=3 {
            world.schedule(id * 1000, Whom::World, What::Start(id));
            world.schedule(id * 1500, Whom::World, What::StartAgent(id));
            for peer in (1..=3).filter(|peer| *peer != id) {
                world.schedule(5000 * id + peer, Whom::World, What::Connect(id, peer));
            }
        }
        for slot in 0..timers::CLIENTS as u64 {
            world.schedule(SECOND + slot * 777, Whom::World, What::Client(slot));
        }
        world
    }

    pub fn schedule(&mut self, in_us: u64, whom: Whom, what: What) {
        self.numbered += 1;
        self.queue.insert((self.now_us + in_us, self.numbered), (whom, what));
    }

    pub fn tell(&mut self, what: &str) {
        self.trace.say(self.now_us, what);
        self.story
            .push_back(format!("{:>10.3} s  {what}", self.now_us as f64 / 1e6));
        if self.story.len() > 40 {
            self.story.pop_front();
        }
    }

    /// Handles events until `end_us`, until a promise is broken, or until `done` is true. Returns true only in the last
    /// case.
    pub fn run_until(&mut self, end_us: u64, done: impl Fn(&Self) -> bool) -> bool {
        while self.judge.broken.is_none() {
            if done(self) {
                return true;
            }
            match self.queue.first_key_value() {
                Some(((at, _), _)) if *at <= end_us => self.step(),
                _ => {
                    self.now_us = end_us;
                    return false;
                }
            }
        }
        false
    }

    fn step(&mut self) {
        let Some(((at_us, _), (whom, what))) = self.queue.pop_first() else {
            return;
        };
        self.now_us = self.now_us.max(at_us);
        self.figures.events += 1;
        match whom {
            Whom::World => self.world_event(what),
            Whom::Daemon(id, start) => self.daemon_event(id, start, what),
            Whom::Agent(id, start) => self.agent_event(id, start, what),
        }
        if self.has_model {
            self.suspect();
        }
    }

    fn world_event(&mut self, what: What) {
        match what {
            What::Client(slot) => self.client(slot),
            What::Late(op) => self.late(op),
            What::Fault(fault) => self.strike(fault),
            What::Revert(_, super::revert::Step::PowerOff) if self.calm => {}
            What::Revert(id, step) => self.revert(id, step),
            What::Start(id) => self.start(id),
            What::StartAgent(id) => self.start_agent(id),
            What::ExitNotice(from, to, ended) => self.deliver_exit_notice(from, to, ended),
            What::Connect(from, to) => self.connect(from, to),
            What::Broken(from, to, link) => self.link_broke(from, to, link),
            What::FinishMove => self.finish_move(),
            What::Operate => self.operate(),
            What::UnblockResync => self.unblock_resync(),
            // `calm_down` has already repaired this disk and restarted its daemon.
            What::DiskIsRepaired(id, true) if self.calm && !self.machines[id as usize - 1].has_faulty_reads => {}
            What::DiskIsRepaired(id, restart) => self.disk_is_repaired(id, restart),
            What::Stop(id, pause) if !self.calm => self.stop(id, pause),
            What::StopOnceGiven(id, latest_us, pause) if !self.calm => self.stop_once_given(id, latest_us, pause),
            What::Dies(id, power) if !self.calm => self.dies(id, power),
            What::IsolateActive(or, lasts_us) if !self.calm => {
                let id = self.active_or(or);
                self.isolate(id, self.now_us + lasts_us);
                self.tell(&format!("n{id} is cut off"));
            }
            What::AgentFails(id, Some(until_us)) if !self.calm => {
                self.machines[id as usize - 1].freeze_agent(until_us);
                self.tell(&format!("n{id}'s agent hangs"));
            }
            What::AgentFails(id, None) if !self.calm => {
                self.kill_agent(id);
                self.tell(&format!("n{id}'s agent is killed"));
                self.schedule(3 * SECOND, Whom::World, What::StartAgent(id));
            }
            other => drop(other),
        }
    }

    // ---- daemons ------------------------------------------------------------------------------------

    pub(super) fn memory(&mut self, id: u64) -> &mut Memory {
        &mut self.machines[id as usize - 1].memory
    }

    fn daemon_event(&mut self, id: u64, start: u64, what: What) {
        let machine = &self.machines[id as usize - 1];
        if machine.start != start || machine.daemon.is_none() {
            return;
        }
        let disk = matches!(&what, What::Daemon(event) if event.needs_disk()) || matches!(what, What::SaveTrust);
        if disk && machine.has_hung_disk {
            return;
        }
        let until = if disk {
            machine.daemon_frozen_us.max(machine.disk_held_us)
        } else {
            machine.daemon_frozen_us
        };
        if until > self.now_us {
            // Postpone the event to the end of the stall. The one pending tick is then delivered before all other
            // events.
            let later = until - self.now_us + u64::from(!matches!(what, What::Daemon(Event::Tick)));
            self.schedule(later, Whom::Daemon(id, start), what);
            return;
        }
        match what {
            What::Daemon(event) => {
                let applies = matches!(event, Event::Work(Work::Apply));
                self.daemon(id, event);
                if applies && self.has_model && self.random.chance(60) {
                    self.compare_with_history(id);
                }
            }
            What::Exchange => self.exchange(id),
            What::SaveTrust => self.save_trust(id),
            What::VerifyDigest => self.verify_digest(id),
            What::LookForCopy => self.look_for_copy(id),
            What::ReadOlder => {
                if let Some(replica) = self.machines[id as usize - 1].replica() {
                    replica.workers.reader.read_last_changed();
                    replica.workers.reader.clone().into_older_log()();
                }
            }
            What::Sealed => self.count_unsealed(id, 0),
            What::LookAtMet => self.look_at_met(id),
            What::CopyStep => self.copy_step(id),
            What::LookAt(ino, number, takes_us) => drop(self.repair(id, vec![(ino, number)], takes_us)),
            What::Poll(task) => self.poll(id, task),
            _ => {}
        }
    }

    /// Passes an event to a replica, and then runs or schedules the node's round.
    pub(super) fn daemon(&mut self, id: u64, event: Event) {
        let name = event.name();
        if self.trace.is_shown() {
            eprintln!("{:>12.6} n{id} {}", self.now_us as f64 / 1e6, event.describe());
        }
        // Messages that arrive in quick succession are handled in one round.
        let more_follows = event.message().is_some() && self.random.chance(300);
        // A FUSE thread that finds the node busy queues its write.
        let is_node_free = !self.figures.events.is_multiple_of(4);
        self.with_replica(id, |replica, turn| {
            match event {
                Event::Node(node::Event::Command(Command::Submit(request, epoch)))
                    if is_node_free && request.is_direct() =>
                {
                    return replica.write_directly(request, epoch, turn);
                }
                event => replica.happen(event, turn),
            }
            if more_follows {
                turn.later.push((turn.random.between(10, 1000), Event::Wake));
            } else {
                replica.round(turn);
            }
        });
        if let Some(replica) = self.machines[id as usize - 1].replica() {
            let core = replica.core();
            let numbers = [
                core.term(),
                core.last(),
                core.durable(),
                core.committed(),
                replica.store.applied().0,
                core.lease_until_ms(),
            ];
            self.trace.event(self.now_us, id, name, &numbers);
        }
    }

    /// Runs `what` on a replica, and then delivers the output and checks it against the promises. Returns `None` if the
    /// replica is not running.
    pub(super) fn with_replica<T>(
        &mut self,
        id: u64,
        what: impl FnOnce(&mut super::replica::Replica, &mut Turn<'_>) -> T,
    ) -> Option<T> {
        let now_us = self.now_us;
        let machine = &mut self.machines[id as usize - 1];
        let (clocks, start) = (machine.clock.read(now_us), machine.start);
        let Some(Daemon::Replica(replica)) = &mut machine.daemon else {
            return None;
        };
        let was = replica.role();
        let mut turn = Turn::new(clocks, &mut self.random);
        let result = what(replica, &mut turn);
        let role = replica.role();
        let Turn {
            send,
            later,
            committed,
            sequenced,
            parts,
            publish,
            ..
        } = turn;
        self.note_unwritten(id);
        for (in_us, event) in later {
            let clock = &self.machines[id as usize - 1].clock;
            let in_us = if matches!(event, Event::Tick) {
                clock.stretched_us(in_us)
            } else {
                in_us
            };
            self.schedule(in_us, Whom::Daemon(id, start), What::Daemon(event));
        }
        self.committed(id, &committed);
        self.role_changed(id, was, role);
        self.logged(id, sequenced);
        for part in parts.into_iter().filter(|_| self.has_model) {
            let machine = &self.machines[id as usize - 1];
            let verdict = self.judge.timelines[machine.timeline].agree.found(machine, part);
            self.judge.judge(now_us, "replicas agree", verdict);
        }
        for (to, message) in send {
            self.send(id, to, &message);
        }
        if publish {
            self.publish(id);
        }
        self.hear_outcomes();
        Some(result)
    }

    pub(super) fn committed(&mut self, id: u64, entries: &[holdfast_storage::apply::Committed]) {
        if !entries.is_empty() {
            self.maybe_lose_peers_of_copy(id, 300);
        }
        for entry in if self.has_model { entries } else { &[] } {
            let now_us = self.now_us;
            self.follow_timeline(id, entry);
            let machine = &mut self.machines[id as usize - 1];
            (machine.committed, machine.is_blank) = (machine.committed.max(entry.index.0), false);
            match self.timeline_mut(id).order.committed(id, entry) {
                Ok(false) => {}
                Ok(true) => {
                    let (index, term) = (entry.index.0, entry.term.0);
                    let disks = self.disks(id, index, term);
                    let timeline = self.timeline_mut(id);
                    let durable = timeline.durable.committed(index, term, disks);
                    let received = timeline.received.committed(index, term);
                    self.judge.judge(now_us, "what is durable stays", durable);
                    self.judge.judge(now_us, "what is received stays", received);
                }
                Err(facts) => self.judge.blame(now_us, "one order", facts),
            }
        }
    }

    /// Returns how many nodes have synced this entry. Returns `None` if a node may have committed it alone, or if a
    /// daemon has ended so recently that its confirmation could still have been in flight.
    fn disks(&self, id: u64, index: u64, term: u64) -> Option<usize> {
        let has_synced = |machine: &&Machine| {
            let replica = machine.replica();
            replica
                .is_some_and(|replica| replica.core().durable() >= index && replica.core().term_at(index) == Some(term))
        };
        (self.now_us > self.ended_us + 10 * SECOND && !self.was_alone_at(id, index))
            .then(|| self.machines.iter().filter(has_synced).count())
    }

    fn role_changed(&mut self, id: u64, was: Role, role: Role) {
        if was == role {
            return;
        }
        self.tell(&format!("n{id}: {was:?} → {role:?}"));
        let start = self.machines[id as usize - 1].start;
        match role {
            Role::Promoting { term } => {
                if self.has_model {
                    self.promoted(id);
                }
                if self.keep_ctime {
                    self.schedule(
                        0,
                        Whom::Daemon(id, start),
                        What::Daemon(Command::KeepCtime(true).into()),
                    );
                }
                if self.write_behind {
                    self.schedule(
                        0,
                        Whom::Daemon(id, start),
                        What::Daemon(Command::WriteBehind(true).into()),
                    );
                }
                let takes = self.random.between(10_000, 300_000);
                let epoch = self.epoch_of(id);
                self.schedule(
                    takes,
                    Whom::Daemon(id, start),
                    What::Daemon(Command::Mounted { epoch, term }.into()),
                );
            }
            Role::Lost { term } => {
                let machine = &mut self.machines[id as usize - 1];
                machine.sequenced = None;
                machine.role_ops.clear();
                let takes = self.random.between(1000, 300_000);
                self.schedule(
                    takes,
                    Whom::Daemon(id, start),
                    What::Daemon(Command::Fenced { term }.into()),
                );
            }
            Role::None => {
                self.machines[id as usize - 1].sequenced = None;
            }
            // The PBX closes a recording as it stops. Sealing it may take longer than the switchover waits.
            Role::HandOver { .. } if self.random.chance(400) => {
                self.count_unsealed(id, 1);
                let most = self.random.one_of(&[50_000, SECOND, 8 * SECOND]);
                let takes = self.random.between(1000, most);
                self.schedule(takes, Whom::Daemon(id, start), What::Sealed);
            }
            _ => {}
        }
    }

    fn count_unsealed(&self, id: u64, files: usize) {
        if let Some(replica) = self.machines[id as usize - 1].replica() {
            replica.shared.gate.unsealed.store(files, Ordering::Relaxed);
        }
    }

    /// Returns the epoch under which a node's file system is mounted now.
    pub(super) fn epoch_of(&self, id: u64) -> RoleEpoch {
        let replica = self.machines[id as usize - 1].replica();
        replica.map(|replica| replica.node.epoch()).unwrap_or_default()
    }

    /// Checks that a newly promoted node has all acknowledged entries, builds the model of its files, and compares the
    /// two.
    fn promoted(&mut self, id: u64) {
        self.figures.roles += 1;
        if self.machines[id as usize - 1].priority == 0 {
            self.judge
                .blame(self.now_us, "priority 0 never serves", format!("n{id} is promoted"));
        }
        let (now_us, machine) = (self.now_us, &mut self.machines[id as usize - 1]);
        let Some(Daemon::Replica(replica)) = &machine.daemon else {
            return;
        };
        let timeline = &self.judge.timelines[machine.timeline];
        let order = &timeline.order;
        let durable = timeline.durable.promoted(replica, order);
        let received = timeline.received.promoted(replica);
        let applied = replica.store.applied().0;
        let mut files = if applied >= machine.shadow.index {
            machine.shadow.advance(applied, order);
            machine.shadow.files.clone()
        } else {
            let mut anew = super::promises::Shadow::default();
            anew.advance(applied, order);
            anew.files
        };
        for index in applied + 1..=replica.core().last() {
            let term = replica.core().term_at(index).unwrap_or_default();
            if let Some(change) = order.proposed(index, term) {
                files.apply(change);
            }
        }
        machine.sequenced = Some(files);
        machine.role_ops.clear();
        self.judge.judge(now_us, "what is durable stays", durable);
        self.judge.judge(now_us, "what is received stays", received);
        self.read(id, None);
    }

    pub(super) fn files_of(&self, id: u64) -> Files {
        let machine = &self.machines[id as usize - 1];
        let mut shadow = machine.shadow.clone();
        if let Some(replica) = machine.replica() {
            shadow.advance(replica.store.applied().0, &self.timeline(id).order);
        }
        shadow.files
    }
}
