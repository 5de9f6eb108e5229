//! Simulates the programs that use the file system on the active node. Each client runs one operation at a time, and
//! every answer is checked against the invariants in `promises`.

use super::choice::{Chosen, choose, created, touched, write};
use super::clock::SECOND;
use super::model::{Change, Files};
use super::promises::{Timeline, answers_are_linearizable as linearizable, holds_are_safe, one_writer};
use super::replica::Sequenced;
use super::timers;
use super::world::{What, Whom, World};
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::{Command, Recipient};
use holdfast_replicator::write::request::{Done, Failure, Request, Scope, Wait};
use holdfast_storage::log::effects::Entry;
use holdfast_storage::meta::class::Class;
use holdfast_storage::plan::op::{Op, Refusal, Reply};
use holdfast_storage::types::{BLOCK, Ino, LogIndex};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub type Outcomes = Arc<Mutex<Vec<(u64, Result<Option<Reply>, Failure>)>>>;

/// An operation that has been submitted and has no answer yet.
pub struct Running {
    deadline_ms: u64,
    slot: u64,
    node: u64,
    start: u64,
    /// The requested operation. Operations that wait for a log entry on one node are all different, so this field
    /// identifies the operation to which a new entry belongs.
    op: Option<Op>,
    /// The change to the model. The number of a new inode is known only once the log entry exists.
    change: Option<Change>,
    /// The state that the client asks to wait for. The file's class may require a later one.
    wait: Wait,
    /// The index and term of the operation's log entry, and the state that the entry must reach before it is
    /// acknowledged.
    logged: Option<(u64, u64, Wait)>,
    /// How many process exits and store losses had occurred when the entry was sequenced. After a further one, the
    /// entry need not be on two nodes when it is acknowledged as received.
    ends: u64,
    /// For an fsync, the index and term of each entry that it must make durable.
    covers: Vec<(u64, u64)>,
    /// It sets a mode that the file has had at some time since the operation began.
    was_in_place: bool,
}

/// This long after the last fault, no operation may fail for lack of space. A disk may have been full until then, and
/// restarted nodes need time to report their free space.
const ROOM_AGAIN_US: u64 = 15 * SECOND;

pub const STORM_MAX: u64 = 500;
const FIRST_OF_A_STORM: u64 = 1000;

const DURABLE: &str = "what is durable stays";

#[derive(Default)]
pub struct Clients {
    /// The number of requests that ended with an unknown outcome.
    pub failed: u64,
    pub running: BTreeMap<u64, Running>,
    /// Maps each client to the operation that it waits for.
    waits_for: BTreeMap<u64, u64>,
    next_op: u64,
    pub outcomes: Outcomes,
    /// While this is true, the clients start no new operations.
    pub quiet: bool,
    /// The clients start no new operations before this time.
    pub rest_until_us: u64,
    /// A block, as inode and block number, and the period during which the clients overwrite it often.
    pub drawn_to: Option<((Ino, u64), Range<u64>)>,
}

impl Clients {
    /// Returns true if the clients have stopped and every operation has ended.
    pub fn are_done(&self) -> bool {
        self.quiet && self.running.is_empty()
    }
}

/// A caller that does not wait for the result of its check. The simulator's `Judge` gets each replica's result by
/// another route.
struct Gone;

impl<T> Recipient<T> for Gone {
    fn send(&mut self, _: T) {}

    fn is_gone(&self) -> bool {
        true
    }
}

type Answered = (Change, Result<(), Refusal>);

fn keep_wrong(suspect: &mut Vec<Answered>, files: &Files) {
    suspect.retain(|(change, answer)| !linearizable::is_right(*answer, change, files));
}

impl World {
    pub(super) fn client(&mut self, slot: u64) {
        let pause = self.random.one_of(&[5_000, 20_000, 100_000]);
        let pause = self.random.between(500, pause);
        let rests = self.clients.quiet || self.now_us < self.clients.rest_until_us;
        if rests || self.clients.waits_for.contains_key(&slot) {
            self.schedule(20_000 + pause, Whom::World, What::Client(slot));
            return;
        }
        let has_role = |id: &u64| {
            let role = self.machines[*id as usize - 1].replica().map(|replica| replica.role());
            !matches!(role, None | Some(Role::None | Role::Lost { .. }))
        };
        // Programs run on every node that has a mount, even if that node is waiting for its lease.
        let nodes: Vec<u64> = (1..=3).filter(has_role).collect();
        if nodes.is_empty() {
            self.schedule(10_000 + pause, Whom::World, What::Client(slot));
            return;
        }
        let id = self.random.one_of(&nodes);
        self.act(slot, id);
        self.schedule(pause, Whom::World, What::Client(slot));
    }

    /// Submits a burst of operations at once, each from a short-lived client of its own.
    pub(super) fn storm(&mut self, id: u64, many: u64) {
        for _ in 0..many {
            let slot = FIRST_OF_A_STORM + self.clients.next_op;
            self.act(slot, id);
        }
    }

    fn act(&mut self, slot: u64, id: u64) {
        let now_us = self.now_us;
        let machine = &self.machines[id as usize - 1];
        let (Some(files), Some(_)) = (&machine.sequenced, machine.replica()) else {
            return;
        };
        let stamp = self.clients.next_op + 1;
        let block = match &self.clients.drawn_to {
            Some((block, when_us)) if when_us.contains(&now_us) && files.files.contains_key(&block.0) => Some(*block),
            _ => None,
        };
        let chosen = match block {
            Some((ino, number)) if self.random.chance(300) => write(ino, number * BLOCK, BLOCK as usize, stamp),
            _ => choose(files, stamp, &mut self.random),
        };
        self.carry_out(slot, id, chosen);
    }

    /// Runs one scripted operation on a node that has a mount.
    pub(super) fn perform(&mut self, id: u64, chosen: Chosen) {
        self.carry_out(FIRST_OF_A_STORM + self.clients.next_op, id, chosen);
    }

    fn carry_out(&mut self, slot: u64, id: u64, chosen: Chosen) {
        let machine = &self.machines[id as usize - 1];
        let replica = machine.replica().expect("it runs");
        let now_ms = machine.clock.at_ms(self.now_us);
        let answers = replica.may_answer(now_ms);
        match chosen {
            Chosen::Read(ino) if answers => self.read(id, ino),
            Chosen::Read(_) => {}
            Chosen::Check(part) => {
                let (results, sequenced) = (Box::new(Gone), Box::new(Gone));
                self.daemon(
                    id,
                    Command::Check {
                        part,
                        results,
                        sequenced,
                    }
                    .into(),
                );
            }
            Chosen::Change(op, change) => {
                let wait = if self.random.chance(100) {
                    Wait::Committed
                } else {
                    Wait::Sequenced
                };
                if let Some(command) = self.submit(slot, id, (op, change), wait) {
                    self.daemon(id, command.into());
                }
            }
            Chosen::Sync(scope) => {
                let covers = machine
                    .role_ops
                    .iter()
                    .filter(|(_, _, inos, names)| match scope {
                        Scope::All => true,
                        Scope::File(ino) => *names || inos.contains(&ino),
                    })
                    .map(|(index, term, ..)| (*index, *term));
                let covers = covers.collect();
                let epoch = replica.node.epoch();
                let is_synced = replica.shared.is_synced(scope, epoch, now_ms);
                let done = self.begin(slot, id, None, Wait::Committed, covers);
                let deadline_ms = self.deadline_ms(id);
                let done: Done<()> = Box::new(move |outcome| done(outcome.map(|()| None)));
                if is_synced {
                    done(Ok(()));
                    return self.hear_outcomes();
                }
                self.daemon(
                    id,
                    Command::Sync {
                        epoch,
                        scope,
                        deadline_ms,
                        done,
                    }
                    .into(),
                );
            }
        }
    }

    /// Returns the number of the operation on this node that equals `op` and has no log entry yet.
    fn unlogged(&self, node: u64, op: &Op) -> Option<u64> {
        let is_it =
            |running: &Running| running.node == node && running.logged.is_none() && running.op.as_ref() == Some(op);
        let mut running = self.clients.running.iter();
        running.find_map(|(number, running)| is_it(running).then_some(*number))
    }

    /// Registers an operation and returns the command that submits it. Returns `None` if an equal operation is already
    /// waiting for its log entry.
    fn submit(&mut self, slot: u64, node: u64, (op, change): (Op, Change), wait: Wait) -> Option<Command> {
        if self.unlogged(node, &op).is_some() {
            return None;
        }
        let done = self.begin(slot, node, Some((op.clone(), change)), wait, Vec::new());
        let request = Request {
            op,
            wait,
            deadline_ms: self.deadline_ms(node),
            done: Box::new(move |outcome| done(outcome.map(Some))),
        };
        Some(Command::Submit(request, self.epoch_of(node)))
    }

    fn begin(
        &mut self,
        slot: u64,
        node: u64,
        change: Option<(Op, Change)>,
        wait: Wait,
        covers: Vec<(u64, u64)>,
    ) -> impl FnOnce(Result<Option<Reply>, Failure>) + Send + use<> {
        self.clients.next_op += 1;
        let op = self.clients.next_op;
        let start = self.machines[node as usize - 1].start;
        let (asked, change) = change.unzip();
        let running = Running {
            deadline_ms: self.deadline_ms(node),
            op: asked,
            slot,
            node,
            start,
            change,
            wait,
            logged: None,
            ends: 0,
            was_in_place: false,
            covers,
        };
        self.clients.running.insert(op, running);
        self.clients.waits_for.insert(slot, op);
        let late_ms = timers::DEADLINE_MS + super::promises_late_ms();
        let late_us = self.machines[node as usize - 1].clock.true_us(late_ms);
        self.schedule(late_us, Whom::World, What::Late(op));
        let outcomes = self.clients.outcomes.clone();
        move |outcome| outcomes.lock().push((op, outcome))
    }

    fn deadline_ms(&self, node: u64) -> u64 {
        self.machines[node as usize - 1].deadline_clock_ms(self.now_us) + timers::DEADLINE_MS
    }

    /// Handles an operation whose deadline has passed. If its daemon is still running, the missing answer breaks a
    /// promise.
    pub(super) fn late(&mut self, op: u64) {
        let Some(running) = self.clients.running.get(&op) else {
            return;
        };
        let (node, start, slot) = (running.node, running.start, running.slot);
        let machine = &self.machines[node as usize - 1];
        let runs = machine.start == start && machine.replica().is_some_and(|replica| !replica.node.view().out);
        let is_extended = !machine.timers.hold.is_zero()
            && machine.deadline_clock_ms(self.now_us) < running.deadline_ms + super::promises_late_ms();
        if runs && (is_extended || machine.daemon_frozen_us + 1_000_000 >= self.now_us) {
            // A hold has extended the deadline, or the daemon was frozen. Check again later.
            self.schedule(2_000_000, Whom::World, What::Late(op));
            return;
        }
        if runs {
            self.request_is_late(node, op);
        }
        self.clients.running.remove(&op);
        self.clients.waits_for.retain(|of, waits| *of != slot || *waits != op);
    }

    /// Applies the entries that a node has just sequenced to the model, and checks that the planner's answers were
    /// correct.
    pub(super) fn logged(&mut self, id: u64, sequenced: Vec<Sequenced>) {
        let numbers: Vec<_> = sequenced.iter().map(|entry| self.unlogged(id, &entry.op)).collect();
        let mut suspect = self.answered_without_entry(id, &numbers);
        self.note_modes_in_place(id, &mut suspect);
        for (Sequenced { index, term, data, .. }, op) in sequenced.into_iter().zip(numbers) {
            let (index, term) = (index.0, term.0);
            let Some(running) = op.and_then(|op| self.clients.running.get_mut(&op)) else {
                continue;
            };
            let Some(mut change) = running.change.clone() else {
                continue;
            };
            let entry = Entry::decode(LogIndex(index), &data).expect("just encoded");
            if let Change::Create { ino, .. } | Change::CreateUnnamed { ino, .. } = &mut change {
                *ino = created(&entry).expect("a create makes an inode");
            }
            let machine = &mut self.machines[id as usize - 1];
            let Some(files) = &mut machine.sequenced else { continue };
            keep_wrong(&mut suspect, files);
            let allowed = linearizable::is_allowed(&change, files);
            self.judge.judge(self.now_us, linearizable::PROMISE, allowed);
            let touched = touched(&change, files);
            let is_only_ctime = matches!(&change, Change::SetMode { ino, mode } if files.modes.get(ino) == Some(mode));
            files.apply(&change);
            // A reap removes the inode, so no class applies to it.
            let class_wants = match change {
                Change::Reap { .. } => Wait::Sequenced,
                Change::Write { ino, .. }
                    if self.write_behind && files.classes.get(&ino) == Some(&Class::Recordings) =>
                {
                    Wait::Sequenced
                }
                _ if is_only_ctime && files.wait_for(&touched) < Wait::Committed => Wait::Sequenced,
                _ => files.wait_for(&touched),
            };
            running.logged = Some((index, term, class_wants.max(running.wait)));
            let timeline = &mut self.judge.timelines[machine.timeline];
            running.ends = timeline.received.ends;
            let names = matches!(
                change,
                Change::Create { .. }
                    | Change::Link { .. }
                    | Change::Rename { .. }
                    | Change::Exchange { .. }
                    | Change::Unlink { .. }
            );
            machine.role_ops.push((index, term, touched, names));
            timeline.order.propose(index, term, change);
            self.note_modes_in_place(id, &mut suspect);
        }
        if let Some(files) = &self.machines[id as usize - 1].sequenced {
            keep_wrong(&mut suspect, files);
            if let Some((change, answer)) = suspect.first() {
                let facts = format!("n{id} answered {answer:?} to {change:?}, and made no entry");
                self.judge.blame(self.now_us, linearizable::PROMISE, facts);
            }
        }
    }

    /// With `keep_ctime`, a chmod that finds its mode in place makes no entry. Its answer may wait for a standby.
    fn note_modes_in_place(&mut self, id: u64, suspect: &mut Vec<Answered>) {
        let Some(files) = self.machines[id as usize - 1]
            .sequenced
            .as_ref()
            .filter(|_| self.keep_ctime)
        else {
            return;
        };
        for running in self
            .clients
            .running
            .values_mut()
            .filter(|it| it.node == id && it.logged.is_none())
        {
            if let Some(Change::SetMode { ino, mode }) = running.change {
                running.was_in_place |= files.modes.get(&ino) == Some(&mode);
                let is_own =
                    |it: &Change| matches!(it, Change::SetMode { ino: of, mode: to } if (*of, *to) == (ino, mode));
                suspect.retain(|(change, answer)| !(running.was_in_place && answer.is_ok() && is_own(change)));
            }
        }
    }

    /// Returns the operations that the planner has just answered without creating a log entry. Refusals for lack of
    /// space are left out, because the model does not track free space.
    fn answered_without_entry(&self, id: u64, logged: &[Option<u64>]) -> Vec<Answered> {
        let answered = |(op, outcome): &(u64, Result<Option<Reply>, Failure>)| {
            let running = self.clients.running.get(op).filter(|running| running.node == id)?;
            if running.logged.is_some() || logged.contains(&Some(*op)) {
                return None;
            }
            let answer = match outcome {
                Ok(_) => Ok(()),
                Err(Failure::Refused(refusal)) if *refusal != Refusal::NoSpace => Err(*refusal),
                Err(_) => return None,
            };
            Some((running.change.clone()?, answer))
        };
        let outcomes = self.clients.outcomes.lock();
        outcomes.iter().filter_map(answered).collect()
    }

    /// Processes the answers that the clients have received since the last call.
    pub(super) fn hear_outcomes(&mut self) {
        let outcomes = std::mem::take(&mut *self.clients.outcomes.lock());
        for (op, outcome) in outcomes {
            let Some(running) = self.clients.running.remove(&op) else {
                continue;
            };
            self.clients.waits_for.retain(|_, waits| *waits != op);
            match outcome {
                Ok(reply) => self.succeeded(running, reply.as_ref()),
                Err(failure @ (Failure::Refused(_) | Failure::NotActive | Failure::Unreadable)) => {
                    self.refused(op, &running, failure);
                }
                Err(_) => self.clients.failed += 1,
            }
        }
    }

    fn succeeded(&mut self, running: Running, reply: Option<&Reply>) {
        let (now_us, timeline) = (self.now_us, self.machines[running.node as usize - 1].timeline);
        let was_alone = running
            .logged
            .is_some_and(|(index, ..)| self.was_alone_at(running.node, index));
        let Timeline {
            order,
            durable,
            received,
            ..
        } = &mut self.judge.timelines[timeline];
        let mut verdicts = vec![(
            "one writer",
            one_writer::acknowledged(running.node, &self.machines, now_us),
        )];
        verdicts.push((
            holds_are_safe::PROMISE,
            holds_are_safe::acknowledged(running.node, &mut self.machines),
        ));
        match running.logged {
            Some((index, term, Wait::Committed)) => {
                self.figures.durable += 1;
                verdicts.push((DURABLE, durable.acknowledged(index, term, order)));
            }
            Some((index, term, Wait::Received)) => {
                self.figures.received += 1;
                if order.term(index).is_none() && !was_alone {
                    let verdict = received.acknowledged(index, term, &self.machines, running.ends);
                    verdicts.push(("what is received stays", verdict));
                }
            }
            Some((_, _, Wait::Sequenced)) => self.figures.sequenced += 1,
            None if !running.covers.is_empty() => {
                self.figures.durable += 1;
                for (index, term) in running.covers {
                    verdicts.push((DURABLE, durable.acknowledged(index, term, order)));
                }
            }
            None => {}
        }
        for (promise, verdict) in verdicts {
            self.judge.judge(now_us, promise, verdict);
        }
        // No simulated client keeps a file open, so an inode that has lost its last name is reaped at once.
        if let Some(Reply::Done { orphaned: Some(ino) }) = reply {
            let reap = (Op::Reap { ino: *ino }, Change::Reap { ino: *ino });
            if let Some(command) = self.submit(running.slot, running.node, reap, Wait::Sequenced) {
                self.schedule(
                    200,
                    Whom::Daemon(running.node, running.start),
                    What::Daemon(command.into()),
                );
            }
        }
    }

    fn refused(&mut self, op: u64, running: &Running, failure: Failure) {
        if let Some((index, ..)) = running.logged {
            let facts = format!("operation {op} was refused ({failure}), but stands in the log at {index}");
            self.judge.blame(self.now_us, "what is refused isn't done", facts);
        }
        let has_room = self.calm && self.now_us > self.plan.ends_us + ROOM_AGAIN_US;
        if failure == Failure::Refused(Refusal::NoSpace) && has_room {
            let facts = format!("operation {op} finds no room on disks that have plenty");
            self.judge.blame(self.now_us, "what is refused has a reason", facts);
        }
    }

    /// Forgets the operations of a daemon that has ended, because they will never be answered.
    pub(super) fn abandon(&mut self, id: u64) {
        let gone: Vec<u64> = self
            .clients
            .running
            .iter()
            .filter(|(_, running)| running.node == id)
            .map(|(op, _)| *op)
            .collect();
        for op in gone {
            self.clients.running.remove(&op);
            self.clients.waits_for.retain(|_, waits| *waits != op);
        }
    }
}
