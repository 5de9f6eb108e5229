//! The engine's containers, images, volumes and events.

use std::collections::{BTreeMap, VecDeque};

use futures::channel::mpsc;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::{Clock, Faults};

const EVENTS_KEPT: usize = 256;

/// Each has the number of its HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Unchanged = 304,
    NotFound = 404,
    Conflict = 409,
    Failed = 500,
}

#[derive(Clone, Debug)]
pub struct Image {
    pub id: String,
    pub names: Vec<String>,
    /// Its label `version`, which also stands for its contents.
    pub version: String,
    /// No container can be created from an image that the engine could not unpack.
    pub is_unpacked: bool,
    /// The containerd store cannot describe an image whose pull has skipped a layer.
    pub is_described_as_empty: bool,
}

#[derive(Clone, Debug)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub image: Image,
    /// The body of the request that has created it.
    pub config: Value,
    /// What the engine believes, and what the kernel knows.
    pub is_running: bool,
    pub has_processes: bool,
    pub is_frozen: bool,
    pub ignores_stop_signal: bool,
    pub exit_code: Option<u8>,
    pub started_ms: Option<u64>,
    /// A request waits for containerd to confirm a signal. The engine notices no exit meanwhile.
    pub(crate) is_being_signalled: bool,
}

impl Container {
    /// Returns true if the stop signal would not end its processes at present.
    pub(crate) fn outlasts_stop_signal(&self) -> bool {
        self.is_frozen || (self.ignores_stop_signal && self.has_processes)
    }
}

pub struct State {
    pub faults: Faults,
    pub containers: Vec<Container>,
    pub images: Vec<Image>,
    /// The options of each volume, by its name.
    pub volumes: BTreeMap<String, Value>,
    pub paused_until: u64,
    /// Until then, only the requests that need no containerd are answered.
    pub containerd_paused_until: u64,
    /// With the containerd store, lists of containers and requests about images need containerd too.
    pub has_containerd_store: bool,
    /// A list of containers is answered this much later than it was made.
    pub list_takes_ms: u64,
    /// The containers that a request has started, each with the time at which that request arrived.
    pub requested_starts: Vec<(u64, Container)>,
    /// Grows whenever something passes through the socket.
    pub traffic: u64,
    /// Whether the streams of events were ever ended, so that a client may have missed some.
    pub has_ended_streams: bool,
    pub(crate) random: StdRng,
    /// The container, the command and the exit code of each exec.
    pub(crate) execs: Vec<(String, String, Option<u8>)>,
    down_until: u64,
    events: VecDeque<(u64, Value)>,
    streams: Vec<mpsc::UnboundedSender<Value>>,
    clock: Clock,
}

impl State {
    pub(crate) fn new(clock: Clock, random: StdRng) -> Self {
        Self {
            faults: Faults::None,
            containers: Vec::new(),
            images: Vec::new(),
            volumes: BTreeMap::new(),
            paused_until: 0,
            containerd_paused_until: 0,
            has_containerd_store: false,
            list_takes_ms: 0,
            requested_starts: Vec::new(),
            traffic: 0,
            has_ended_streams: false,
            random,
            execs: Vec::new(),
            down_until: 0,
            events: VecDeque::new(),
            streams: Vec::new(),
            clock,
        }
    }

    pub(crate) fn now(&self) -> u64 {
        *self.clock.borrow()
    }

    pub fn is_paused(&self) -> bool {
        self.now() < self.paused_until
    }

    pub fn is_containerd_paused(&self) -> bool {
        self.now() < self.containerd_paused_until
    }

    pub fn is_down(&self) -> bool {
        self.now() < self.down_until
    }

    /// Returns true once in `odds` times, if the engine has faults of this level.
    pub(crate) fn draws(&mut self, level: Faults, odds: u32) -> bool {
        self.faults >= level && self.random.random_ratio(1, odds)
    }

    fn new_id(&mut self) -> String {
        format!("{:032x}", self.random.random::<u128>()).repeat(2)
    }

    /// Adds an image with this name, and returns its id.
    pub fn load(&mut self, name: &str, version: &str, is_unpacked: bool) -> String {
        let id = format!("sha256:{}", self.new_id());
        self.untag(name);
        self.images.push(Image {
            id: id.clone(),
            names: vec![name.to_owned()],
            version: version.to_owned(),
            is_unpacked,
            is_described_as_empty: false,
        });
        id
    }

    pub(crate) fn untag(&mut self, name: &str) {
        self.images
            .iter_mut()
            .for_each(|image| image.names.retain(|it| it != name));
    }

    pub fn image(&mut self, name: &str) -> Result<&mut Image, Refusal> {
        let found = self
            .images
            .iter_mut()
            .find(|it| it.id == name || it.names.iter().any(|it| it == name));
        found.ok_or(Refusal::NotFound)
    }

    pub fn container(&mut self, name: &str) -> Result<&mut Container, Refusal> {
        self.containers
            .iter_mut()
            .find(|it| it.id == name || it.name == name)
            .ok_or(Refusal::NotFound)
    }

    pub fn create(&mut self, name: &str, config: Value) -> Result<String, Refusal> {
        let (image, id) = (
            self.image(config["Image"].as_str().unwrap_or_default())?.clone(),
            self.new_id(),
        );
        if self.container(name).is_ok() {
            return Err(Refusal::Conflict);
        } else if !image.is_unpacked {
            return Err(Refusal::Failed);
        }
        self.containers.push(Container {
            id: id.clone(),
            name: name.to_owned(),
            image,
            config,
            is_running: false,
            has_processes: false,
            is_frozen: false,
            ignores_stop_signal: false,
            exit_code: None,
            started_ms: None,
            is_being_signalled: false,
        });
        self.emit(&id, "create", &[]);
        Ok(id)
    }

    pub fn start(&mut self, name: &str) -> Result<Container, Refusal> {
        let (now, container) = (self.now(), self.container(name)?);
        if container.is_running {
            return Err(Refusal::Unchanged);
        }
        (container.is_running, container.has_processes, container.started_ms) = (true, true, Some(now));
        self.emit(name, "start", &[]);
        self.container(name).cloned()
    }

    /// Returns the container's id. Only SIGKILL has an effect.
    pub(crate) fn signal(&mut self, name: &str, signal: u8) -> Result<String, Refusal> {
        let id = Some(self.container(name)?)
            .filter(|it| it.is_running)
            .ok_or(Refusal::Conflict)?
            .id
            .clone();
        self.emit(name, "kill", &[("signal", &signal.to_string())]);
        if signal == 9 {
            self.exit(name, 137);
        }
        Ok(id)
    }

    pub(crate) fn exit(&mut self, name: &str, code: u8) {
        if let Some(it) = self.container(name).ok().filter(|it| it.is_running) {
            (it.is_running, it.has_processes, it.is_frozen, it.exit_code) = (false, false, false, Some(code));
            self.emit(name, "die", &[("exitCode", &code.to_string())]);
        }
    }

    /// Kills the container if it runs.
    pub fn remove(&mut self, name: &str) -> Result<(), Refusal> {
        let id = self.signal(name, 9).or_else(|_| Ok(self.container(name)?.id.clone()))?;
        self.emit(name, "destroy", &[]);
        self.containers.retain(|it| it.id != id);
        Ok(())
    }

    pub fn emit(&mut self, name: &str, action: &str, details: &[(&str, &str)]) {
        let Ok(container) = self.container(name) else { return };
        let mut attributes = container.config["Labels"].clone();
        for (key, value) in details.iter().chain(&[("name", &*container.name)]) {
            attributes[key] = json!(value);
        }
        let event =
            json!({"Type": "container", "Action": action, "Actor": {"ID": container.id, "Attributes": attributes}});
        if !self.draws(Faults::Failures, 15) {
            self.streams
                .retain(|stream| stream.unbounded_send(event.clone()).is_ok());
        }
        self.traffic += 1;
        self.events.push_back((self.now(), event));
        self.events.drain(..self.events.len().saturating_sub(EVENTS_KEPT));
    }

    /// Repeats the events between these times. Without an end, the later ones follow.
    pub(crate) fn subscribe(&mut self, since: u64, until: Option<u64>) -> mpsc::UnboundedReceiver<Value> {
        let (stream, receiver) = mpsc::unbounded();
        for (_, event) in self
            .events
            .iter()
            .filter(|(time, _)| (since..until.unwrap_or(u64::MAX)).contains(time))
        {
            stream.unbounded_send(event.clone()).expect("the receiver is here");
        }
        self.streams.extend(until.is_none().then_some(stream));
        receiver
    }

    pub fn end_streams(&mut self) {
        self.streams.clear();
        self.has_ended_streams = true;
        self.traffic += 1;
    }

    /// Closes the socket for this long, stops the containers, and forgets the events.
    pub fn restart(&mut self, ms: u64) {
        self.down_until = self.now() + ms;
        for Container { id, .. } in self.containers.clone() {
            if self.signal(&id, 15).is_ok() {
                self.exit(&id, 0);
                self.emit(&id, "stop", &[]);
            }
        }
        self.end_streams();
        self.events.clear();
    }
}
