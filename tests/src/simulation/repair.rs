//! Runs the product's repair procedures in simulated time. Their `Environment` is the simulated network and replicas.

use super::clock::SECOND;
use super::world::{What, Whom, World};
use bytes::Bytes;
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::{self, BlockId, Distrust, Environment, Heard, IntegrityError, RepairOrder, Write};
use holdfast_replicator::node::view::View;
use holdfast_replicator::node::worker::RepairWork;
use holdfast_replicator::node::{CheckError, Command, Recipient, ReplyTo};
use holdfast_storage::data::sums::Sum;
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::check::Part;
use holdfast_storage::integrity::repair::{self, Mended, State};
use holdfast_storage::integrity::scrub;
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::types::{LogIndex, Term};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

/// How long fetching a block usually takes.
pub(super) const REPAIR_US: u64 = 20_000;
const POLL_US: u64 = 5_000;
/// A request to a peer fails after this time.
const CALL_MS: u64 = 20_000;

/// A queue through which a result gets from whoever produces it to whoever waits.
pub struct Slot<T>(Arc<Mutex<VecDeque<T>>>);
struct Sender<T>(Weak<Mutex<VecDeque<T>>>);

impl<T> Slot<T> {
    fn new() -> (Sender<T>, Self) {
        let queue = Arc::default();
        (Sender(Arc::downgrade(&queue)), Self(queue))
    }

    pub fn take(&self) -> Option<T> {
        self.0.lock().expect("one thread").pop_front()
    }

    fn is_closed(&self) -> bool {
        Arc::weak_count(&self.0) == 0
    }
}

impl<T: Send> Recipient<T> for Sender<T> {
    fn send(&mut self, value: T) {
        if let Some(queue) = self.0.upgrade() {
            queue.lock().expect("one thread").push_back(value);
        }
    }

    fn is_gone(&self) -> bool {
        self.0.strong_count() == 0
    }
}

/// A procedure on one daemon. It ends with that process.
pub struct Task {
    port: Port,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

/// A procedure's access to the world.
#[derive(Clone)]
struct Port {
    id: u64,
    fetch_ms: u64,
    state: Arc<Mutex<PortState>>,
}

#[derive(Default)]
struct PortState {
    view: Option<Arc<View>>,
    now_ms: u64,
    /// What the procedure wants done before it is polled again.
    jobs: Vec<Job>,
}

type Job = Box<dyn FnOnce(&mut World) + Send>;

impl Port {
    fn state(&self) -> MutexGuard<'_, PortState> {
        self.state.lock().expect("one thread")
    }

    /// Waits until the slot has a value. Returns `None` if it is closed or the time is over.
    async fn receive<T>(&self, slot: &Slot<T>, within_ms: u64) -> Option<T> {
        let until_ms = self.now_ms().saturating_add(within_ms);
        std::future::poll_fn(|_| match slot.take() {
            None if !slot.is_closed() && self.now_ms() < until_ms => Poll::Pending,
            value => Poll::Ready(value),
        })
        .await
    }

    async fn in_world<T: Send + 'static>(&self, job: impl FnOnce(&mut World) -> T + Send + 'static) -> T {
        let (mut sender, result) = Slot::new();
        self.state().jobs.push(Box::new(move |world| sender.send(job(world))));
        self.receive(&result, u64::MAX).await.expect("the job has run")
    }

    async fn on_apply_worker<T: Send + 'static>(
        &self,
        ordered_in: Option<Term>,
        work: impl FnOnce(ReplyTo<T>) -> RepairWork,
    ) -> Option<T> {
        let (id, (sender, result)) = (self.id, Slot::new());
        let work = work(Box::new(sender));
        self.in_world(move |world| world.daemon(id, Command::Repair { work, ordered_in }.into()))
            .await;
        self.receive(&result, u64::MAX).await
    }

    /// Runs a procedure on a peer, if the network and its process allow it.
    async fn on_peer<T: Send + 'static, F: Future<Output = Result<T, IntegrityError>> + 'static>(
        &self,
        peer: NodeId,
        procedure: impl FnOnce(Port) -> F + Send + 'static,
    ) -> Result<T, IntegrityError> {
        let id = self.id;
        let call = move |world: &mut World| {
            world.reach(id, peer.0)?;
            Some(world.spawn(peer.0, REPAIR_US, procedure))
        };
        let result = self.in_world(call).await.ok_or(IntegrityError::NoAnswer)?;
        self.receive(&result, CALL_MS).await.ok_or(IntegrityError::NoAnswer)?
    }
}

impl Environment for Port {
    type Answers = Slot<(NodeId, Part)>;

    fn id(&self) -> NodeId {
        NodeId(self.id)
    }

    fn members(&self) -> Vec<NodeId> {
        (1..=3).map(NodeId).collect()
    }

    fn name(&self, node: NodeId) -> String {
        format!("n{node}")
    }

    fn view(&self) -> Arc<View> {
        self.state().view.clone().expect("it is set before each poll")
    }

    /// The digests are not watched here, so no replica is ever marked.
    fn distrust(&self) -> Distrust {
        Distrust::default()
    }

    fn now_ms(&self) -> u64 {
        self.state().now_ms
    }

    async fn pause(&self, ms: u64) {
        let (_open, never) = Slot::<()>::new();
        self.receive(&never, ms).await;
    }

    async fn ask(&self, part: CheckPart) -> Result<(LogIndex, Self::Answers), IntegrityError> {
        let id = self.id;
        let asked = self.in_world(move |world| world.sequence_check(id, part)).await;
        asked.map_err(|error| IntegrityError::Reported(error.to_string()))
    }

    async fn next_answer(&self, answers: &mut Self::Answers, within_ms: u64) -> Heard {
        match self.receive(answers, within_ms).await {
            Some((node, part)) => Heard::Answer(node, part.found),
            None if answers.is_closed() => Heard::Closed,
            None => Heard::Nothing,
        }
    }

    async fn inspect(&self, blocks: Vec<BlockId>) -> Result<Vec<State>, IntegrityError> {
        let states = self.on_apply_worker(None, |done| RepairWork::Inspect(blocks, done));
        states.await.ok_or(IntegrityError::Halted)
    }

    async fn write(&self, write: Write) -> Option<Vec<Mended>> {
        let (term, as_of, blocks) = match write {
            Write::Corrupt(as_of, blocks) => (None, as_of, blocks),
            Write::Divergent(term, as_of, blocks) => (Some(term), Some(as_of), blocks),
            Write::Keys(..) => unreachable!("only `holdfast check` repairs keys"),
        };
        let (id, files) = (self.id, blocks.iter().map(|block| block.ino).collect::<Vec<_>>());
        let work = |done| RepairWork::Blocks(as_of, blocks, done);
        let outcomes: Vec<Mended> = self.on_apply_worker(term, work).await?;
        let noted = outcomes.clone();
        self.in_world(move |world| {
            for (ino, outcome) in files.into_iter().zip(noted) {
                world.tell(&format!("n{id}: repair of a block of inode {ino}: {outcome:?}"));
                if outcome == Mended::Done {
                    world.figures.mended += 1;
                    world.machines[id as usize - 1].rot.mended_one(ino);
                }
            }
        })
        .await;
        Some(outcomes)
    }

    async fn verify_digest(&self) -> Result<(), IntegrityError> {
        unreachable!("only `holdfast check` verifies digests")
    }

    /// A simulated disk that loses a write shows that itself, at the next sync or read.
    fn disk_failed(&self, _: &StoreError) {}

    async fn fetch_block(&self, peer: NodeId, (ino, number): BlockId, sum: Sum) -> Option<Bytes> {
        let id = self.id;
        let read = move |world: &mut World| repair::block(&world.reach(id, peer.0)?.0.store, ino, number, sum).ok()?;
        let block = self.in_world(read).await?;
        self.pause(self.fetch_ms).await;
        Some(block)
    }

    async fn fetch_value(&self, _: NodeId, _: Bytes, _: Sum) -> Option<Bytes> {
        unreachable!("only `holdfast check` repairs keys")
    }

    async fn examine_on(&self, active: NodeId, blocks: Vec<BlockId>, all: bool) -> Result<(), IntegrityError> {
        self.on_peer(active, move |port| async move {
            integrity::examine(&port, &blocks, all).await
        })
        .await
    }

    async fn send_order(&self, peer: NodeId, order: RepairOrder) -> Result<Vec<IntegrityError>, IntegrityError> {
        self.on_peer(
            peer,
            move |port| async move { integrity::carry_out(&port, order).await },
        )
        .await
    }
}

impl World {
    fn spawn<T: Send + 'static, F: Future<Output = T> + 'static>(
        &mut self,
        id: u64,
        fetch_us: u64,
        procedure: impl FnOnce(Port) -> F,
    ) -> Slot<T> {
        let (fetch_ms, state) = (fetch_us / 1000, Arc::default());
        let (port, (mut sender, result)) = (Port { id, fetch_ms, state }, Slot::new());
        let procedure = procedure(port.clone());
        let future = Box::pin(async move { sender.send(procedure.await) });
        let whom = Whom::Daemon(id, self.machines[id as usize - 1].start);
        self.schedule(500, whom, What::Poll(Task { port, future }));
        result
    }

    pub(super) fn poll(&mut self, id: u64, mut task: Task) {
        let machine = &self.machines[id as usize - 1];
        let Some(replica) = machine.replica() else { return };
        let whom = Whom::Daemon(id, machine.start);
        task.port.state().view = Some(replica.node.view().clone());
        task.port.state().now_ms = machine.clock.at_ms(self.now_us);
        if task
            .future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
        {
            let jobs = std::mem::take(&mut task.port.state().jobs);
            let in_us = if jobs.is_empty() { POLL_US } else { 100 };
            jobs.into_iter().for_each(|job| job(self));
            self.schedule(in_us, whom, What::Poll(task));
        }
    }

    pub(super) fn sequence_check(
        &mut self,
        id: u64,
        part: CheckPart,
    ) -> Result<(LogIndex, Slot<(NodeId, Part)>), CheckError> {
        let ((results, answers), (sequenced, index)) = (Slot::new(), Slot::new());
        let check = Command::Check {
            part,
            results: Box::new(results),
            sequenced: Box::new(sequenced),
        };
        self.daemon(id, check.into());
        Ok((index.take().ok_or(CheckError::Stopping)??, answers))
    }

    /// Starts a repair in which each fetch takes `fetch_us`. The result says whether all blocks are intact.
    pub(super) fn repair(&mut self, id: u64, blocks: Vec<BlockId>, fetch_us: u64) -> Slot<bool> {
        self.spawn(id, fetch_us, |port| async move {
            integrity::repair(&port, &blocks).await.is_complete()
        })
    }

    /// Runs the daemon's rounds of repair for the blocks that reads, applying and resyncs have met.
    pub(super) fn look_at_met(&mut self, id: u64) {
        let Some(store) = self.machines[id as usize - 1]
            .replica()
            .map(|replica| replica.store.clone())
        else {
            return;
        };
        let machine = &self.machines[id as usize - 1];
        let (whom, damage) = (Whom::Daemon(id, machine.start), machine.damage.clone());
        // Only the round that is running has another reference.
        if std::rc::Rc::strong_count(&damage) == 2 {
            let blocks = damage.borrow_mut().begin_round(store.take_rotten());
            self.spawn(id, REPAIR_US, |port| async move {
                let repaired = integrity::repair(&port, &blocks).await;
                damage.borrow_mut().note(&blocks, &repaired, port.now_ms());
                damage.borrow_mut().end_round(&repaired);
            });
        }
        self.schedule(SECOND, whom, What::LookAtMet);
    }

    /// Scrubs every running replica and starts the repair of what it finds. An error names a block that is corrupt now.
    pub(in crate::simulation) fn scrub(&mut self) -> Result<(), String> {
        let mut verdict = Ok(());
        for id in 1..=3 {
            let machine = &mut self.machines[id as usize - 1];
            let Some(replica) = machine.replica() else { continue };
            let (mut corrupt, mut next) = (Vec::new(), Some(Bytes::new()));
            while let Some(from) = next {
                let step = scrub::step(&replica.store, &from);
                let step = step.map_err(|error| error.to_string())?;
                corrupt.extend(step.suspects.into_iter().chain(step.damaged));
                next = step.next;
            }
            if let Some((ino, number)) = corrupt.first() {
                verdict = Err(format!("n{id}: block {number} of inode {ino} is corrupt"));
                self.repair(id, corrupt, REPAIR_US);
            } else {
                machine.rot.mended();
            }
        }
        verdict
    }
}
