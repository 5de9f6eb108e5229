//! The one task of a Compose unit. It passes commands, events and answers to the state machine in `owner`, and carries
//! out the effects that this returns. It decides nothing itself.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::future::{AbortHandle, Abortable, BoxFuture, OptionFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_config::{Unit, UnitControl, preflight};
use tokio::sync::{mpsc, oneshot, watch};
use vip_agent_core::{BootMs, Intervention};

use super::Compose;
use super::calls::{Answer, Call, Event, Failure};
use super::engine::Engine;
use super::host::Host;
use super::owner::{Command, Effect, Input, Owner, Reply, Settings, Step};
use crate::pbx::units::{Binds, ClusterView, UnitContext};

type Replier = oneshot::Sender<Result<Reply, String>>;
type Subscriber = Box<dyn Fn(String, Intervention) + Send>;
type Answering = BoxFuture<'static, (u64, Result<Answer, Failure>)>;

pub(super) enum Message {
    Command(Command, Replier),
    Reconfigure(Box<Unit>),
    Subscribe(Subscriber),
}

/// What the handle `Compose` can read without waiting for the task.
#[derive(Default)]
pub(super) struct Published {
    /// The ids of the containers that fencing must reach.
    pub containers: Vec<String>,
    /// Why Docker is down, if it is.
    pub outage: Option<String>,
}

pub(super) struct Driver {
    owner: Owner,
    settings: Arc<Settings>,
    binds: Arc<Binds>,
    cluster: Arc<ClusterView>,
    engine: Arc<Engine>,
    host: Arc<dyn Host>,
    messages: mpsc::UnboundedReceiver<Message>,
    published: watch::Sender<Published>,
    event_sender: mpsc::UnboundedSender<Event>,
    /// The events from Docker that the owner has yet to get.
    events: mpsc::UnboundedReceiver<Event>,
    /// The calls that are under way.
    calls: FuturesUnordered<Abortable<Answering>>,
    /// The handle that cancels each of those calls, by the call's number.
    cancels: BTreeMap<u64, AbortHandle>,
    /// The number of the latest command.
    commands: u64,
    /// Where the reply to each command goes, by the command's number.
    repliers: BTreeMap<u64, Replier>,
    subscriber: Option<Subscriber>,
    /// The stops and starts by others that were seen before there was a subscriber, each with its service.
    pending_interventions: Vec<(String, Intervention)>,
}

impl Driver {
    pub(super) fn new(
        unit: &Unit,
        config: &holdfast_config::Compose,
        context: &UnitContext,
        engine: Engine,
        host: Arc<dyn Host>,
    ) -> (Compose, Self) {
        let (sender, messages) = mpsc::unbounded_channel();
        let (event_sender, events) = mpsc::unbounded_channel();
        let this = Self {
            owner: Owner::new(host.inherited()),
            settings: Arc::new(Settings {
                unit: unit.clone(),
                compose: config.clone(),
                socket: preflight::docker_socket(config)
                    .unwrap_or_default()
                    .display()
                    .to_string(),
                mount: context.binds.mount().to_owned(),
                replicated: context.binds.replicated(),
                run: context.run.clone(),
            }),
            binds: context.binds.clone(),
            cluster: context.cluster.clone(),
            engine: engine.into(),
            host: host.clone(),
            messages,
            published: watch::Sender::default(),
            event_sender,
            events,
            calls: FuturesUnordered::new(),
            cancels: BTreeMap::new(),
            commands: 0,
            repliers: BTreeMap::new(),
            subscriber: None,
            pending_interventions: Vec::new(),
        };
        this.publish();
        (
            Compose {
                host,
                messages: sender,
                published: this.published.subscribe(),
                cluster: this.cluster.clone(),
            },
            this,
        )
    }

    /// Runs until the handle is dropped.
    pub(super) async fn run(mut self) {
        let mut role_states = self.cluster.role_states();
        let mut input = Input::Tick;
        loop {
            let timer = OptionFuture::from(self.feed(input).map(|at| self.host.sleep_until(at)));
            input = tokio::select! {
                biased;
                Some(event) = self.events.recv() => Input::Event(event),
                message = self.messages.recv() => match message {
                    Some(message) => self.handle_message(message),
                    None => return,
                },
                Some(answered) = self.calls.next() => answered.map_or(Input::Tick, |(number, answer)| {
                    self.cancels.remove(&number);
                    Input::Answer(number, answer)
                }),
                Ok(()) = role_states.changed() => Input::Tick,
                Some(()) = timer => Input::Tick,
            };
            // An answer may be the end of the stream of events, so the owner gets the queued events first.
            while matches!(input, Input::Answer(..))
                && let Ok(event) = self.events.try_recv()
            {
                self.feed(Input::Event(event));
            }
        }
    }

    /// Handles a message from the handle, and returns the owner's next input.
    fn handle_message(&mut self, message: Message) -> Input {
        match message {
            Message::Command(command, replier) => {
                if command == Command::Survey {
                    Arc::make_mut(&mut self.settings).replicated = self.binds.replicated();
                }
                self.commands += 1;
                self.repliers.insert(self.commands, replier);
                return Input::Command(self.commands, command);
            }
            Message::Reconfigure(unit) => {
                let settings = Arc::make_mut(&mut self.settings);
                if let UnitControl::Compose(config) = &unit.control {
                    settings.compose.clone_from(config);
                }
                settings.unit = *unit;
            }
            Message::Subscribe(subscriber) => {
                self.pending_interventions
                    .drain(..)
                    .for_each(|(service, intervention)| subscriber(service, intervention));
                self.subscriber = Some(subscriber);
            }
        }
        Input::Tick
    }

    /// Steps the owner with this input, and with each answer that is available at once. Returns the time at which the
    /// next step is due.
    fn feed(&mut self, input: Input) -> Option<BootMs> {
        let mut inputs = VecDeque::from([input]);
        let mut wake = None;
        while let Some(input) = inputs.pop_front() {
            let role_state = self.cluster.role_state();
            let settings = self.settings.clone();
            let mut step = Step {
                now: self.host.now(),
                role_state: &role_state,
                settings: &settings,
                records: self.cluster.records(),
                effects: Vec::new(),
                wake: None,
            };
            self.owner.step(&mut step, input);
            // Fencing must know a container before it is started.
            self.publish();
            self.host.hand_over(self.owner.handover());
            // The end of an upgrade and its images must reach the daemon together.
            self.cluster
                .record_all(step.effects.iter().filter_map(|effect| match effect {
                    Effect::Record(key, value) => Some((key.clone(), value.clone())),
                    _ => None,
                }));
            inputs.extend(step.effects.into_iter().filter_map(|effect| self.carry_out(effect)));
            wake = step.wake;
        }
        wake
    }

    fn publish(&self) {
        self.published.send_replace(Published {
            containers: self.owner.container_ids().into_iter().cloned().collect(),
            outage: self.owner.outage(),
        });
    }

    /// Carries out one effect. If that is a call that needs no waiting, it returns the answer.
    fn carry_out(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Call(number, Call::ReadCgroups(containers)) => {
                return Some(Input::Answer(
                    number,
                    Ok(Answer::Processes(self.host.read_cgroups(&containers))),
                ));
            }
            Effect::Call(number, call) => {
                let answering = match call {
                    Call::Docker(request) => self.engine.clone().request(request, self.event_sender.clone()).boxed(),
                    call => self.host.clone().call(call, self.settings.clone()),
                };
                let (answering, cancel) = abortable(answering.map(move |answer| (number, answer)).boxed());
                self.calls.push(answering);
                self.cancels.insert(number, cancel);
            }
            Effect::Cancel(number) => self.cancels.remove(&number)?.abort(),
            Effect::Kill(containers) => self.host.kill(&containers),
            // Nobody may be waiting for the reply, because the core abandons a command when it gives the next one.
            Effect::Reply(number, reply) => drop(self.repliers.remove(&number)?.send(reply)),
            Effect::Intervened(service, intervention) => match &self.subscriber {
                Some(subscriber) => subscriber(service, intervention),
                None => self.pending_interventions.push((service, intervention)),
            },
            // `feed` has already passed the records on.
            Effect::Record(..) => {}
        }
        None
    }
}
