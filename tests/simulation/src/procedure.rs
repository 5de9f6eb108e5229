//! Runs the product's check and repair procedures in simulated time. Their `Environment` is the simulated network and
//! replicas.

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
use holdfast_storage::integrity::repair::{self, RepairOutcome, State};
use holdfast_storage::log::effects::CheckPart;
use holdfast_storage::meta::digest;
use holdfast_storage::types::LogIndex;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// How long fetching a block usually takes.
pub(super) const REPAIR_US: u64 = 20_000;
/// A procedure polls for a result at this interval at first, and less often the longer it has waited.
const POLL_MS: u64 = 5;
/// A request to a peer fails after this time.
const CALL_MS: u64 = 20_000;

/// The receiving end of a queue that carries results between simulated tasks.
pub struct Slot<T>(Arc<Mutex<VecDeque<T>>>);
struct Sender<T>(Weak<Mutex<VecDeque<T>>>);

impl<T> Slot<T> {
    fn new() -> (Sender<T>, Self) {
        let queue = Arc::default();
        (Sender(Arc::downgrade(&queue)), Self(queue))
    }

    pub fn take(&self) -> Option<T> {
        self.0.lock().pop_front()
    }

    pub fn is_closed(&self) -> bool {
        Arc::weak_count(&self.0) == 0
    }
}

impl<T: Send> Recipient<T> for Sender<T> {
    fn send(&mut self, value: T) {
        if let Some(queue) = self.0.upgrade() {
            queue.lock().push_back(value);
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
pub(super) struct Port {
    id: u64,
    fetch_ms: u64,
    state: Arc<Mutex<PortState>>,
}

#[derive(Default)]
struct PortState {
    view: Option<Arc<View>>,
    distrust: Distrust,
    now_ms: u64,
    /// How long to wait before the procedure is polled again, if `jobs` is empty.
    idle_ms: u64,
    /// The closures to run on the `World` before the procedure is polled again.
    jobs: Vec<Job>,
}

type Job = Box<dyn FnOnce(&mut World) + Send>;

impl Port {
    fn state(&self) -> MutexGuard<'_, PortState> {
        self.state.lock()
    }

    fn poll_again_in<T>(&self, ms: u64) -> Poll<T> {
        let mut state = self.state();
        state.idle_ms = state.idle_ms.min(ms);
        Poll::Pending
    }

    /// Waits until the slot has a value. Returns `None` if the slot is closed or `within_ms` has passed.
    async fn receive<T>(&self, slot: &Slot<T>, within_ms: u64) -> Option<T> {
        let since_ms = self.now_ms();
        std::future::poll_fn(|_| match (slot.take(), self.now_ms() - since_ms) {
            (None, waited_ms) if !slot.is_closed() && waited_ms < within_ms => {
                self.poll_again_in(POLL_MS.max(waited_ms / 4).min(within_ms - waited_ms))
            }
            (value, _) => Poll::Ready(value),
        })
        .await
    }

    pub(super) async fn in_world<T: Send + 'static>(&self, job: impl FnOnce(&mut World) -> T + Send + 'static) -> T {
        let (mut sender, result) = Slot::new();
        self.state().jobs.push(Box::new(move |world| sender.send(job(world))));
        self.receive(&result, u64::MAX).await.expect("the job has run")
    }

    /// Gives the node a command and waits for its result.
    async fn command<T: Send + 'static>(&self, command: impl FnOnce(ReplyTo<T>) -> Command) -> Option<T> {
        let (id, (sender, result)) = (self.id, Slot::new());
        let command = command(Box::new(sender));
        self.in_world(move |world| world.daemon(id, command.into())).await;
        self.receive(&result, u64::MAX).await
    }

    async fn on_apply_worker<T: Send + 'static>(&self, work: impl FnOnce(ReplyTo<T>) -> RepairWork) -> Option<T> {
        let command = |done| Command::Repair {
            work: work(done),
            ordered_in: None,
        };
        self.command(command).await
    }

    /// Runs a procedure on a peer. Fails if the peer cannot be reached or does not answer in time.
    pub(super) async fn on_peer<T: Send + 'static, F: Future<Output = Result<T, IntegrityError>> + 'static>(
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

    fn distrust(&self) -> Distrust {
        self.state().distrust
    }

    fn now_ms(&self) -> u64 {
        self.state().now_ms
    }

    async fn pause(&self, ms: u64) {
        let until_ms = self.now_ms() + ms;
        std::future::poll_fn(|_| match until_ms.saturating_sub(self.now_ms()) {
            0 => Poll::Ready(()),
            left_ms => self.poll_again_in(left_ms),
        })
        .await;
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
        let states = self.on_apply_worker(|done| RepairWork::Inspect(blocks, done));
        states.await.ok_or(IntegrityError::Halted)
    }

    async fn write(&self, write: Write) -> Option<Vec<RepairOutcome>> {
        let corrupt: Vec<_> = match &write {
            Write::Corrupt(_, blocks) => blocks.iter().map(|block| block.ino).collect(),
            Write::Divergent(..) | Write::Keys(..) => Vec::new(),
        };
        let (id, outcomes) = (self.id, self.command(|done| write.into_command(done)).await?);
        let noted = outcomes.clone();
        self.in_world(move |world| {
            for (ino, outcome) in corrupt.into_iter().zip(noted) {
                world.tell(&format!("n{id}: repair of a block of inode {ino}: {outcome:?}"));
                if outcome == RepairOutcome::Done {
                    world.figures.repaired += 1;
                    world.machines[id as usize - 1].corruption.repaired_one(ino);
                }
            }
        })
        .await;
        Some(outcomes)
    }

    async fn verify_digest(&self) -> Result<(), IntegrityError> {
        // Two procedures that find the same digest wrong must not both correct it.
        let id = self.id;
        let take_turn = move |world: &mut World| !std::mem::replace(&mut world.memory(id).is_verifying, true);
        while !self.in_world(take_turn).await {
            self.pause(POLL_MS).await;
        }
        let verify = move |world: &mut World| digest::verify(&world.machines[id as usize - 1].meta);
        let mismatch = self
            .in_world(verify)
            .await
            .expect("the simulated metadata store does not fail");
        if let Some(mismatch) = mismatch {
            self.in_world(move |world| world.digest_was_stale(id)).await;
            self.on_apply_worker(|done| RepairWork::Digest(mismatch, done)).await;
        }
        self.in_world(move |world| world.memory(id).is_verifying = false).await;
        Ok(())
    }

    /// Does nothing, because a simulated disk reveals its failure at the next sync or read anyway.
    fn disk_failed(&self, _: &StoreError) {}

    async fn fetch_block(&self, peer: NodeId, (ino, number): BlockId, sum: Sum) -> Option<Bytes> {
        let id = self.id;
        let read = move |world: &mut World| repair::block(&world.reach(id, peer.0)?.0.store, ino, number, sum).ok()?;
        let block = self.in_world(read).await?;
        self.pause(self.fetch_ms).await;
        Some(block)
    }

    async fn fetch_value(&self, peer: NodeId, key: Bytes, hash: Sum) -> Option<Bytes> {
        let id = self.id;
        let read = move |world: &mut World| repair::value(&world.reach(id, peer.0)?.0.store, &key, hash).ok()?;
        let value = self.in_world(read).await?;
        self.pause(self.fetch_ms).await;
        Some(value)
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
    pub(super) fn spawn<T: Send + 'static, F: Future<Output = T> + 'static>(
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
        *task.port.state() = PortState {
            view: Some(replica.node.view().clone()),
            distrust: machine.memory.trust.distrust(),
            now_ms: machine.clock.at_ms(self.now_us),
            idle_ms: CALL_MS,
            jobs: Vec::new(),
        };
        if task
            .future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
        {
            let jobs = std::mem::take(&mut task.port.state().jobs);
            let idle_us = machine.clock.true_us(task.port.state().idle_ms);
            let in_us = if jobs.is_empty() { idle_us } else { 100 };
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
}
