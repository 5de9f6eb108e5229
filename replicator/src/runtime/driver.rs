//! The consensus thread (`hf-loop`). It feeds events to the node and carries out the node's actions, and decides
//! nothing itself.
//!
//! After each group of events it runs a *round*, in which the node sends its output, admits waiting requests and
//! answers callers. Between two rounds the node is unlocked, so that a FUSE thread can sequence a write itself
//! (`Handle::submit`).

use super::clock;
use super::net::{self, Local, Outgoing};
use super::threads::WorkQueues;
use crate::error::ReplicaError;
use crate::id::NodeId;
use crate::node::view::View;
use crate::node::worker::Report;
use crate::node::{Action, Actions, Command, Event, Node, PeerEvent, Stopped};
use crate::write::sequencer::Now;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The most events that are fed before a round.
const EVENTS_PER_ROUND: usize = 1024;
const PEER_EVENTS_MAX: usize = 1024;

pub(super) type RealStopped = Stopped<RealDisk, Rocks>;

type RealNode = Node<RealDisk, Rocks>;

/// Holds the node until it stops. Only the consensus thread waits for this lock; other threads only try it.
pub(super) type NodeSlot = Mutex<Option<RealNode>>;

/// A message from another thread to the consensus thread.
pub(crate) enum Control {
    Command(Command),
    /// Another thread has stepped the node. The driver must carry out these actions and run a round.
    Round(Actions),
    Stop,
}

/// Everything that the consensus thread takes with it.
pub(super) struct Setup {
    pub(super) node: Arc<NodeSlot>,
    pub(super) tick: Duration,
    pub(super) control: mpsc::UnboundedReceiver<Control>,
    pub(super) reports: mpsc::UnboundedReceiver<Report>,
    pub(super) workers: WorkQueues,
    pub(super) view: watch::Sender<Arc<View>>,
    /// Counts ticks for the watchdog.
    pub(super) ticks: Arc<AtomicU64>,
}

struct Driver {
    setup: Setup,
    peer_events: mpsc::Receiver<(NodeId, PeerEvent)>,
    links: BTreeMap<NodeId, Outgoing>,
    /// The events that follow from actions.
    follow_ups: VecDeque<Event>,
    /// The latest reading of the clocks.
    now: Now,
    is_stopping: bool,
}

/// Starts the consensus thread, which also runs the connections to the peers. It has a tokio runtime of its own,
/// because a shared one costs more and stalls for longer.
pub(super) fn spawn(
    setup: Setup,
    local: Arc<Local>,
    listener: std::net::TcpListener,
) -> Result<JoinHandle<RealStopped>, ReplicaError> {
    let failed = |error| ReplicaError::Thread("hf-loop", error);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(failed)?;
    let listener = {
        let _context = runtime.enter();
        tokio::net::TcpListener::from_std(listener).map_err(failed)?
    };
    let run = move || async move {
        super::resident::lock_stack();
        let (to_node, peer_events) = mpsc::channel(PEER_EVENTS_MAX);
        let connect = |peer: &u64| (NodeId(*peer), Outgoing::start(*peer, local.clone(), to_node.clone()));
        let links: BTreeMap<_, _> = local.peers.keys().map(connect).collect();
        let called = links.iter().map(|(id, link)| (id.0, link.called.clone())).collect();
        tokio::task::spawn_local(net::listen(listener, local, called, to_node));
        let driver = Driver {
            setup,
            peer_events,
            links,
            follow_ups: VecDeque::new(),
            now: clock::now(),
            is_stopping: false,
        };
        // The driver is a task of its own, so that waking it does not poll all the other tasks.
        match tokio::task::spawn_local(driver.run()).await {
            Ok(stopped) => stopped,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    };
    let thread = std::thread::Builder::new().name("hf-loop".into());
    thread
        .spawn(move || tokio::task::LocalSet::new().block_on(&runtime, run()))
        .map_err(failed)
}

impl Driver {
    async fn run(mut self) -> RealStopped {
        let mut ticks = tokio::time::interval(self.setup.tick);
        // Do not make up for missed ticks. In a burst of them, a follower would answer a heartbeat and time out within
        // a millisecond.
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // The timer requests a round when a batch is due. Setting it can cost a system call, so it is moved only to an
        // earlier time. A round that is early is harmless.
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut timer_at_ms = None;
        let slot = self.setup.node.clone();
        loop {
            // Wait without the lock, so that other threads can use the node meanwhile.
            let event = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.setup.ticks.fetch_add(1, Ordering::Relaxed);
                    Some(Event::Tick { slew_ppm: clock::slewed_ppm() })
                }
                Some(report) = self.setup.reports.recv() => Some(Event::Worker(report)),
                Some((peer, event)) = self.peer_events.recv() => Some(Event::Peer(peer, event)),
                Some(control) = self.setup.control.recv() => self.on_control(control),
                () = &mut timer, if timer_at_ms.is_some() => {
                    timer_at_ms = None;
                    None
                }
            };
            let mut locked = slot.lock();
            let node = locked.as_mut().expect("only this thread removes the node");
            self.now = clock::now();
            self.step(node, event);
            // Feed all events that are ready before the round, so that one round serves them all.
            self.feed_ready_events(node);
            self.step(node, Some(Event::ROUND));
            if self.is_stopping {
                let (actions, stopped) = node.stop(clock::now());
                self.carry_out(actions);
                *locked = None;
                return stopped;
            }
            let now_ms = self.now.boot_ms;
            let due_in_ms = node.round_due_in_ms(now_ms);
            drop(locked);
            if let Some(due_in_ms) = due_in_ms
                && timer_at_ms.is_none_or(|at_ms| now_ms + due_in_ms < at_ms)
            {
                timer.set(tokio::time::sleep(Duration::from_millis(due_in_ms)));
                timer_at_ms = Some(now_ms + due_in_ms);
            }
        }
    }

    /// Steps the node with the events that are already waiting, up to `EVENTS_PER_ROUND`.
    fn feed_ready_events(&mut self, node: &mut RealNode) {
        for _ in 0..EVENTS_PER_ROUND {
            let event = if let Ok(report) = self.setup.reports.try_recv() {
                Some(Event::Worker(report))
            } else if let Ok((peer, event)) = self.peer_events.try_recv() {
                Some(Event::Peer(peer, event))
            } else if let Ok(control) = self.setup.control.try_recv() {
                self.on_control(control)
            } else {
                return;
            };
            // Read the clock for each event, so that the lease is checked at a time after the request arrived.
            self.now = clock::now();
            self.step(node, event);
        }
    }

    /// Returns the event for the node, if the message has one.
    fn on_control(&mut self, control: Control) -> Option<Event> {
        match control {
            Control::Command(command) => return Some(Event::Command(command)),
            Control::Round(actions) => self.carry_out(actions),
            Control::Stop => self.is_stopping = true,
        }
        None
    }

    /// Steps the node with this event and with all that follow from it.
    ///
    /// The clock is read again before each phase that may answer under the lease, and before no other: on some virtual
    /// machines every reading is a system call.
    fn step(&mut self, node: &mut RealNode, mut next: Option<Event>) {
        while let Some(event) = next {
            if let Event::Round(phase) = event
                && node.may_answer_in(phase)
            {
                self.now.boot_ms = holdfast_system::clock::boottime_ms();
            }
            let actions = node.step(self.now, event);
            self.carry_out(actions);
            next = self.follow_ups.pop_front();
        }
    }

    fn carry_out(&mut self, actions: Actions) {
        let workers = &self.setup.workers;
        // A send fails only if the worker has ended after reporting why, or if its one pending request is enough.
        for action in actions {
            match action {
                Action::Send(to, message) => {
                    if let Some(link) = self.links.get(&to) {
                        link.send(message);
                    }
                }
                Action::Log(work) => drop(workers.log.send(work)),
                Action::Apply(work) => drop(workers.apply.send(work)),
                Action::RequestCheckpoint => drop(workers.checkpoint.try_send(())),
                Action::Probe => drop(workers.probe.try_send(())),
                Action::ReadKeys(wanted) => drop(workers.keys.send(wanted)),
                Action::ReadEntries { wanted, peers } => {
                    // If a peer's queue is already filling up, the entries might only be dropped. Report an empty read
                    // instead.
                    let is_any_link_busy = peers
                        .iter()
                        .filter_map(|peer| self.links.get(peer))
                        .any(Outgoing::is_busy);
                    if is_any_link_busy {
                        let nothing = Report::EntriesRead(wanted, Ok(Vec::new()));
                        self.follow_ups.push_back(Event::Worker(nothing));
                    } else {
                        drop(workers.entries.send(wanted));
                    }
                }
                Action::Publish(view) => drop(self.setup.view.send_replace(view)),
                Action::Continue(phase) => self.follow_ups.push_back(Event::Round(phase)),
                Action::Observe(_) => {}
            }
        }
    }
}
