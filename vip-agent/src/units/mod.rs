//! Carries out the verbs on the units: start, stop, kill, look and check. The core decides which one is due.
//!
//! Everything here runs on the ordinary runtime, apart from the thread that renews the address.

mod cgroup;
mod command;
mod compose;
mod environment;
mod ocf;
mod output;
mod reaper;
mod runner;
mod systemd;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_config::Config;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::warn;

pub(crate) use compose::Compose;
pub(crate) use environment::Environment;
pub(crate) use runner::Runner;

use crate::core::{Event, Verb};

/// Something on this node that is wrong with a unit, whether or not the unit runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub what: String,
    pub advice: String,
}

/// Where things of this node's units lie that aren't on the mount.
#[derive(Debug, Clone)]
pub(crate) struct Places {
    /// For the pipes that carry the units' output.
    pub run: PathBuf,
    /// Names this node's cgroup; no other agent on this machine has the same.
    pub cgroup: String,
}

impl Places {
    /// Both follow from the daemon's socket, which is this node's own.
    pub(crate) fn beside(socket: &Path) -> Self {
        let escaped = socket.to_string_lossy().replace('-', "--").replace('/', "-");
        Self {
            run: socket.with_extension("units"),
            cgroup: format!("vip-agent{escaped}"),
        }
    }
}

/// The cgroup (v2) that all processes started by the units of this node's agent are in, for an agent that shares the
/// caller's own cgroup: what has to be killed with a node, and removed with it. The agent removes it when it is stopped.
pub fn units_cgroup(socket: &Path) -> Option<PathBuf> {
    Some(cgroup::own_cgroup()?.join(Places::beside(socket).cgroup))
}

/// Runs the verbs and sends their outcomes back as events.
pub(crate) struct Units {
    runners: Vec<Arc<Runner>>,
    /// The start, stop or kill under way for each unit.
    jobs: Vec<Option<JoinHandle<()>>>,
    /// The restarts of non-critical services under way for each unit.
    service_jobs: Vec<Vec<JoinHandle<()>>>,
    runtime: Handle,
    events: mpsc::UnboundedSender<Event>,
}

impl Units {
    pub(crate) fn new(config: &Config, runtime: &Handle, events: mpsc::UnboundedSender<Event>) -> Self {
        let _entered = runtime.enter();
        reaper::reap_orphans();
        let (places, environment) = (Places::beside(&config.socket), Environment::of_node(config));
        let file = places.run.join("environment");
        if let Err(error) = environment.write_file(&file) {
            warn!(%error, "cannot write the units' environment to {}", file.display());
        }
        let runner = |unit| Arc::new(Runner::new(unit, &environment, &places));
        let runners: Vec<_> = config.units.iter().map(runner).collect();
        Self {
            jobs: runners.iter().map(|_| None).collect(),
            service_jobs: runners.iter().map(|_| Vec::new()).collect(),
            runners,
            runtime: runtime.clone(),
            events,
        }
    }

    /// The runners, in the order of the configuration.
    pub(crate) fn runners(&self) -> &[Arc<Runner>] {
        &self.runners
    }

    pub(crate) fn begin(&mut self, unit: usize, job: u64, verb: Verb) {
        let runner = self.runners[unit].clone();
        let events = self.events.clone();
        let task = self.runtime.spawn(async move {
            let outcome = runner.perform(verb).await;
            // Nobody listens any more only when the agent ends.
            let _ = events.send(Event::Unit { unit, job, outcome });
        });
        match verb {
            Verb::Look | Verb::Check => {}
            Verb::RestartService(_) => {
                self.service_jobs[unit].retain(|job| !job.is_finished());
                self.service_jobs[unit].push(task);
            }
            // A new job takes the place of the one before it.
            _ => self.jobs[unit].replace(task).iter().for_each(JoinHandle::abort),
        }
        if matches!(verb, Verb::Stop | Verb::Kill | Verb::Abort) {
            self.service_jobs[unit].drain(..).for_each(|job| job.abort());
        }
    }
}
