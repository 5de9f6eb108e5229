//! Two simulated servers, a model of their daemons, and the rules that must hold at every moment.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use holdfast_fake_docker::Docker;
use holdfast_health::catalog::{Finding, Kind, Problem};
use holdfast_proto::control::{LeaseFacts, Role};
use holdfast_system::docker::{COPY_REPOSITORY, ImageContent};
use parking_lot::Mutex;
use tokio::sync::watch;
use vip_agent_core::{BootMs, Event, Facts, role_report};

use super::agent::Agent;
use super::machine::{Machine, SERVICES};
use super::vendor::{Data, Vendor};
use crate::pbx::units::compose::host::Host as _;

const TICK_MS: u64 = 50;
pub(super) const LEASE_MS: u64 = 1000;
pub(super) const GRACE_MS: u64 = 2000;
/// How long a container may run that starts after the fencing deadline, or that Docker has not shown yet. Only a
/// periodic check finds it.
const STRAY_MS: u64 = 12_000;
/// The sockets are idle when nothing has passed through them for this many turns of the runtime.
const IDLE_TURNS: u32 = 8;

pub(super) struct Node {
    pub machine: Arc<Machine>,
    pub agent: Option<Agent>,
    pub role: Role,
    /// When its containers must be frozen or dead, and those that the agent knew just before that.
    pub deadline: Option<(u64, Vec<String>)>,
    /// It cannot unpack the images that it copies.
    pub is_full: bool,
    /// No copy of an image reaches it.
    pub gets_no_images: bool,
    /// When its engine or its agent last was out of action.
    impaired_ms: u64,
    term: u64,
}

pub(super) struct World {
    pub nodes: [Node; 2],
    pub active: usize,
    pub data: Arc<Mutex<Data>>,
    /// The records on a quorum, each with the time since which it has had a value.
    pub register: BTreeMap<String, (u64, String)>,
    /// An agent has restarted something because of a fault.
    pub has_seen_fault: bool,
    /// Why an agent has first asked for a failover. The daemons' model does not act on that.
    pub failure: Option<String>,
    /// The revision of the last `holdfast pbx stop`, `holdfast pbx start` or `holdfast clear`.
    pub revision: u64,
    /// An operator has run `holdfast pbx stop`.
    is_pbx_stopped: bool,
    clock: watch::Sender<u64>,
    _sockets: tempfile::TempDir,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let clock = watch::Sender::new(1_000_000);
        let sockets = tempfile::tempdir().unwrap();
        let nodes = [0, 1].map(|number| {
            let machine = Arc::new(Machine {
                docker: Docker::new(clock.subscribe(), seed * 2 + number),
                socket: sockets.path().join(format!("n{number}")),
                clock: clock.subscribe(),
                file: Mutex::new("1".into()),
                handover: Mutex::default(),
            });
            machine.docker.listen(&machine.socket).unwrap();
            machine.docker.state().load("db:14", "db", true);
            machine.docker.state().load("pbx:22", "1", true);
            let role = if number == 0 { Role::Active } else { Role::Standby };
            Node {
                agent: Some(Agent::start(&machine)),
                machine,
                role,
                deadline: None,
                is_full: false,
                gets_no_images: false,
                impaired_ms: 0,
                term: 1,
            }
        });
        let data = Arc::new(Mutex::new(Data {
            version: "1".into(),
            writer: Some(0),
        }));
        Self {
            nodes,
            active: 0,
            data,
            register: BTreeMap::new(),
            has_seen_fault: false,
            failure: None,
            revision: 0,
            is_pbx_stopped: false,
            clock,
            _sockets: sockets,
        }
    }

    pub(super) fn now(&self) -> u64 {
        *self.clock.borrow()
    }

    pub(super) fn agent(&self, node: usize) -> &Agent {
        self.nodes[node].agent.as_ref().unwrap()
    }

    pub(super) fn docker(&self, node: usize) -> &Arc<Docker> {
        &self.nodes[node].machine.docker
    }

    pub(super) fn vendor(&self, release: &str) -> Vendor {
        Vendor {
            node: self.active,
            machine: self.nodes[self.active].machine.clone(),
            data: self.data.clone(),
            release: release.into(),
        }
    }

    /// Gives the active node this role. Its containers must be fenced after `fenced_in_ms`.
    pub(super) fn set_role(&mut self, role: Role, fenced_in_ms: Option<u64>) {
        let now = self.now();
        let node = &mut self.nodes[self.active];
        println!("{now} n{}: {role:?}", self.active);
        node.term = if node.role == Role::Standby { now } else { node.term };
        (node.role, node.deadline) = (role, fenced_in_ms.map(|ms| (now + ms, Vec::new())));
        self.data.lock().writer = (role == Role::Active).then_some(self.active);
    }

    pub(super) fn fail_over(&mut self) {
        self.set_role(Role::Standby, Some(0));
        self.active = 1 - self.active;
        self.set_role(Role::Active, None);
    }

    pub(super) fn stop_pbx(&mut self) {
        self.is_pbx_stopped = true;
        self.revision += 1;
    }

    pub(super) fn start_pbx(&mut self) {
        self.is_pbx_stopped = false;
        self.revision += 1;
    }

    pub(super) fn record(&mut self, records: HashMap<String, String>) {
        for (key, value) in BTreeMap::from_iter(records) {
            let now = self.now();
            let (since, known) = self.register.entry(key.clone()).or_default();
            if known.is_empty() != value.is_empty() {
                println!("{now} record {key}: {value:.40}");
                *since = now;
            }
            *known = value;
        }
    }

    /// Returns since when a record has been set.
    pub(super) fn recorded(&self, key: &str) -> Option<u64> {
        self.register
            .get(key)
            .filter(|record| !record.1.is_empty())
            .map(|record| record.0)
    }

    /// Returns true if the active node runs every service, and with the data's version.
    pub(super) fn serves(&self) -> bool {
        let mut state = self.docker(self.active).state();
        let data = self.data.lock();
        SERVICES.iter().all(|name| {
            state.container(name).is_ok_and(|container| {
                container.has_processes
                    && !container.is_frozen
                    && ["db", &data.version].contains(&&*container.image.version)
            })
        })
    }

    /// Returns true if this service has processes on the active node.
    pub(super) fn runs(&self, service: &str) -> bool {
        let mut state = self.docker(self.active).state();
        state.container(service).is_ok_and(|container| container.has_processes)
    }

    pub(super) async fn pass(&mut self, ms: u64) {
        self.pass_until(ms, |_| false).await;
    }

    /// Advances the time by at most `ms`, until `holds` returns true. Returns false if the time is over first.
    pub(super) async fn pass_until(&mut self, ms: u64, holds: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..ms / TICK_MS {
            self.clock.send_modify(|now| *now += TICK_MS);
            (0..2).for_each(|node| self.run_daemon(node));
            self.settle().await;
            (0..2).for_each(|node| self.check_rules(node));
            if holds(self) {
                return true;
            }
        }
        false
    }

    /// Lets everything happen that takes no time.
    async fn settle(&mut self) {
        let mut idle = 0;
        let mut seen = 0;
        while idle < IDLE_TURNS {
            tokio::task::yield_now().await;
            self.nodes
                .iter_mut()
                .flat_map(|node| &mut node.agent)
                .for_each(Agent::handle_outcomes);
            let traffic = self.nodes.iter().map(|node| node.machine.docker.state().traffic).sum();
            idle = if std::mem::replace(&mut seen, traffic) == traffic {
                idle + 1
            } else {
                0
            };
        }
    }

    /// Plays one node's daemon for one tick: it sends the agent its facts, and takes in the agent's report.
    fn run_daemon(&mut self, number: usize) {
        let now = self.now();
        let node = &mut self.nodes[number];
        node.machine.docker.tick();
        let (Some(agent), is_active) = (&mut node.agent, node.role == Role::Active) else {
            return;
        };
        if let Some((_, known)) = node.deadline.as_mut().filter(|deadline| now <= deadline.0 + TICK_MS) {
            *known = agent.compose.containers();
        }
        let facts = LeaseFacts {
            node: format!("n{number}"),
            role: node.role.into(),
            term: node.term,
            role_epoch: Some(node.term),
            lease_until_ms: if is_active { now + LEASE_MS } else { 0 },
            grace_until_ms: node.deadline.as_ref().map_or(0, |deadline| deadline.0),
            hold_ms: 60_000,
            writable: is_active,
            pbx_stopped: self.is_pbx_stopped,
            stop_revision: self.revision,
            clear_revision: self.revision,
            records: self
                .register
                .iter()
                .map(|(key, record)| (key.clone(), record.1.clone()))
                .collect(),
            ..LeaseFacts::default()
        };
        agent.handle(Event::Facts(Facts::new(&facts, BootMs(now))));
        let mut report = role_report(&agent.core, node.machine.now());
        report.records.extend(agent.cluster.changed_records());
        self.has_seen_fault |= Problem::find(&report.notices, Kind::UnitRestarted).is_some();
        let mut faults = agent.core.faults(node.machine.now()).into_iter();
        if let Some(fault) = faults.find(|fault| fault.finding == Some(Finding::PbxFailed)) {
            self.failure.get_or_insert(fault.summary);
        }
        if is_active {
            self.record(report.records);
        }
        if !self.nodes[number].gets_no_images {
            self.copy_images(number);
        }
    }

    fn copy_images(&self, number: usize) {
        let content = |version: &String| {
            ImageContent {
                labels: [("version".into(), version.clone())].into(),
                ..ImageContent::default()
            }
            .digest()
        };
        let [mut own, peer] = [number, 1 - number].map(|node| self.docker(node).state());
        for lacking in self
            .agent(number)
            .surveyed
            .lock()
            .images
            .iter()
            .filter(|image| image.id.is_empty())
        {
            let version = &peer
                .images
                .iter()
                .chain(&own.images)
                .find(|image| content(&image.version) == lacking.content)
                .unwrap()
                .version
                .clone();
            if own
                .images
                .iter()
                .all(|image| image.version != *version || image.is_described_as_empty)
            {
                own.load(
                    &format!("{COPY_REPOSITORY}:{version}"),
                    version,
                    !self.nodes[number].is_full,
                );
            }
        }
    }

    /// Asserts rules 1 and 2 of the parent module for one node.
    fn check_rules(&mut self, number: usize) {
        let now = self.now();
        let machine = self.nodes[number].machine.clone();
        let mut state = machine.docker.state();
        for (asked_ms, started) in state.requested_starts.drain(..) {
            let name = &started.name;
            let software = &*started.image.version;
            let data = &self.data.lock().version;
            println!("{now} n{number}: starts {name} {software}");
            assert!(
                ["db", data].contains(&software),
                "rule 1: n{number} has started {name} {software} on the data {data}"
            );
            let stopped_ms = self.recorded(&format!("stopped/pbx/{name}"));
            assert!(
                stopped_ms.is_none_or(|stopped_ms| stopped_ms >= asked_ms),
                "rule 2: n{number} has undone the stop of {name}"
            );
        }
        let node = &mut self.nodes[number];
        if state.is_paused() || state.is_down() || node.agent.as_ref().is_none_or(|agent| *agent.is_stalled.borrow()) {
            node.impaired_ms = now;
        }
        let Some((deadline, known)) = &node.deadline else {
            return;
        };
        for container in state
            .containers
            .iter()
            .filter(|container| container.has_processes && !container.is_frozen)
        {
            let due = match container.started_ms.unwrap() {
                started if started < *deadline && known.contains(&container.id) => deadline + 2 * TICK_MS,
                started => started.max(*deadline).max(node.impaired_ms) + STRAY_MS,
            };
            assert!(
                now <= due,
                "rule 1: {} runs on n{number} {} ms after the fencing deadline",
                container.name,
                now - deadline
            );
        }
    }
}
