//! Starts, stops, kills, freezes and checks the units, which are the parts of the PBX (`docs/units.md`).
//!
//! The core decides which of these operations is due, and calls each a `Verb`. `Units` runs a verb as a *job* on the
//! unit's `Runner`, which uses the unit's kind: commands, a systemd service, a Compose project or an OCF resource. All
//! jobs run on the ordinary runtime, and never on the thread that renews the VIP.

mod asterisk;
mod binds;
mod calls;
mod cgroup;
mod cluster_view;
mod command;
mod compose;
mod environment;
mod freezer;
mod kind;
mod ocf;
mod output;
mod ownership;
pub(crate) mod packages;
mod pid_files;
mod reaper;
mod reclaim;
mod records;
mod runner;
mod sandbox;
mod set;
mod setting;
pub(crate) mod spawn;
mod systemd;
mod version;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use holdfast_health::catalog::{Kind, Problem};
use holdfast_proto::control::Calls;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use vip_agent_core::{BootMs, Event, Verb};

pub(crate) use binds::Binds;
pub(crate) use cluster_view::ClusterView;
pub(crate) use environment::Environment;
pub(crate) use reaper::reap_orphans;
pub(crate) use runner::Runner;
pub(crate) use set::{Member, UnitBuilder, UnitSet};
pub use systemd::before_start;
pub(crate) use systemd::{DropIns, Systemd, certbot};

use kind::Reporter;
use sandbox::Sandbox;

pub(crate) fn misconfigured(what: String, advice: impl Into<String>) -> Problem {
    Problem::new(Kind::UnitMisconfigured, what).advise(advice)
}

/// What this node's units share outside the mount.
pub(crate) struct UnitContext {
    /// The runtime directory, which has the pipes for the units' output and the files for the next agent.
    pub run: PathBuf,
    /// The name of the cgroup that contains the units' cgroups. No other agent on this machine uses the same.
    pub cgroup: String,
    cluster: Arc<ClusterView>,
    binds: Arc<Binds>,
    sandboxes: Mutex<BTreeMap<String, Weak<Sandbox>>>,
}

impl UnitContext {
    /// Derives the runtime directory and the cgroup's name from the daemon's socket, which is unique to this node.
    pub(crate) fn for_socket(socket: &Path) -> Self {
        let escaped = socket.to_string_lossy().replace('-', "--").replace('/', "-");
        Self {
            run: socket.with_extension("units"),
            cgroup: format!("vip-agent{escaped}"),
            cluster: Arc::default(),
            binds: Arc::default(),
            sandboxes: Mutex::default(),
        }
    }

    /// Returns the sandbox of the unit with this name. Must be called inside a runtime.
    fn sandbox(&self, unit: &str) -> Arc<Sandbox> {
        let mut known = self.sandboxes.lock();
        known.get(unit).and_then(Weak::upgrade).unwrap_or_else(|| {
            let sandbox = Arc::new(Sandbox {
                cgroup: cgroup::Cgroup::of_unit(&self.cgroup, unit),
                output: output::Output::of_unit(&self.run, unit),
            });
            known.insert(unit.to_owned(), Arc::downgrade(&sandbox));
            sandbox
        })
    }
}

/// Returns the cgroup (v2) that contains all processes which the units of this node's agent have started. The agent
/// must run in the caller's own cgroup.
///
/// Whoever kills or removes a node must do the same with this cgroup. An agent that is stopped removes it itself.
pub fn units_cgroup(socket: &Path) -> Option<PathBuf> {
    Some(cgroup::own_cgroup()?.join(UnitContext::for_socket(socket).cgroup))
}

/// Runs the verbs and sends their outcomes back as events.
pub(crate) struct Units {
    /// The state of each unit, by its id.
    slots: BTreeMap<usize, Slot>,
    calls: calls::CallCounter,
    runtime: Handle,
    events: mpsc::UnboundedSender<Event>,
}

struct Slot {
    runner: Arc<Runner>,
    /// The start, stop or kill under way.
    job: Option<JoinHandle<()>>,
    /// The restarts of services, and the freeze or thaw, that are under way.
    side_jobs: Vec<JoinHandle<()>>,
    /// Reports the stops and starts that others ask for.
    watcher: JoinHandle<()>,
}

impl Units {
    pub(crate) fn new(units: &UnitSet, runtime: Handle, events: mpsc::UnboundedSender<Event>) -> Self {
        let mut all = Self {
            slots: BTreeMap::new(),
            calls: calls::CallCounter::default(),
            runtime,
            events,
        };
        all.extend(units);
        all
    }

    /// Adds the units that are new.
    pub(crate) fn extend(&mut self, units: &UnitSet) {
        for member in &units.members {
            let runner = member.runner.clone();
            let reporter = Reporter {
                unit: member.id,
                events: self.events.clone(),
            };
            self.slots.entry(member.id).or_insert_with(|| Slot {
                watcher: self.runtime.spawn(async move { runner.watch(reporter).await }),
                runner: member.runner.clone(),
                job: None,
                side_jobs: Vec::new(),
            });
        }
    }

    /// Forgets all other units, which must have stopped.
    pub(crate) fn retain(&mut self, units: &UnitSet) {
        let (kept, retired) = std::mem::take(&mut self.slots)
            .into_iter()
            .partition(|(id, _)| units.members.iter().any(|member| member.id == *id));
        self.slots = kept;
        for slot in retired.into_values() {
            // A `stop` or `kill` command that is still running must not reach the unit's successor.
            slot.job.iter().chain([&slot.watcher]).for_each(JoinHandle::abort);
            // Dropping a runner removes its cgroup, which can wait for the kernel.
            self.runtime.spawn_blocking(move || drop(slot));
        }
    }

    /// Returns the latest count of the calls, or `None` if no unit has a `calls_command`.
    pub(crate) fn count_calls(&mut self, now: BootMs, is_running: bool) -> Option<Calls> {
        let runners = self.slots.values().map(|slot| &slot.runner);
        let counting: Vec<_> = runners.filter(|runner| runner.counts_calls()).cloned().collect();
        if counting.is_empty() || !is_running {
            self.calls = calls::CallCounter::default();
            return (!counting.is_empty()).then(|| calls::unknown("the PBX is not running"));
        }
        Some(self.calls.poll(now, counting, &self.runtime))
    }

    /// Starts a job in the background. Its outcome reaches the core as `Event::Unit`.
    pub(crate) fn begin(&mut self, unit: usize, job: u64, verb: Verb) {
        let slot = self
            .slots
            .get_mut(&unit)
            .expect("the core knows only units that were added here");
        let runner = slot.runner.clone();
        let events = self.events.clone();
        let task = self.runtime.spawn(async move {
            let outcome = runner.perform(verb).await;
            // Sending fails only when the agent is exiting.
            let _ = events.send(Event::Unit { unit, job, outcome });
        });
        // These verbs overrule a restart of a service, a freeze or a thaw that is still under way.
        if matches!(verb, Verb::Stop | Verb::Kill | Verb::Abort | Verb::Freeze) {
            slot.side_jobs.drain(..).for_each(|job| job.abort());
        }
        match verb {
            Verb::Look | Verb::Check => {}
            Verb::RestartService(_) | Verb::RestartServiceGracefully(_) | Verb::Freeze | Verb::Thaw => {
                slot.side_jobs.retain(|job| !job.is_finished());
                slot.side_jobs.push(task);
            }
            // A new job takes the place of the one before it.
            _ => {
                if let Some(previous) = slot.job.replace(task) {
                    previous.abort();
                }
            }
        }
    }
}
