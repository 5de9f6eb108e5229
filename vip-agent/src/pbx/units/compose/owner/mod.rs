//! The *owner* of a Compose project makes all decisions about it. It is a state machine without I/O: each step takes a
//! command, an event or an answer, and returns calls, replies and changed records. The *core* (`vip_agent_core`)
//! supervises all units, and its decisions arrive here as commands. Its *role state*, which sums up this node's role
//! and the operator's orders, comes with each step. A *record* is a value that the nodes share through the register.
//!
//! The owner keeps these rules:
//!
//! 1. No container is started unless the core wants the PBX to run. On a node that is not active, one that starts is
//!    killed.
//! 2. No container is started from another image than the data's, or while an upgrade is unfinished (`pins`).
//! 3. A stop that somebody has requested is distinguished from a crash (`requests`), and its service is not started
//!    again.
//! 4. A standby reports each reason for which it could not start a critical service (`standby`).
//! 5. A stopped container that would run the wrong image is removed, so that nobody can start it by hand (`images`).
//!
//! # Jobs and polling
//!
//! A command that cannot be answered at once becomes a *job*, and every step polls every job. A method that returns
//! `Poll` asks the `ledger` for the calls that it needs. While an answer is missing, `?` returns `Unready::Pending`,
//! and a later step runs the method again from its beginning. The ledger keeps the answers, so no call is made twice. A
//! `Since` tells the ledger how new an answer must be.
//!
//! Calls are numbered in the order in which they are made, and these numbers serve as a clock. `Ledger::next` is the
//! present, and a `min_number` is the lowest number of a call whose answer is new enough. For example, a container
//! starts while `Ledger::next` is 12. A list of containers from call 11 may lack it, even if that answer arrives later.
//! A list from call 12 or higher was requested after the start.
//!
//! # Upgrades
//!
//! The *vendor* is the maker of the PBX. Its upgrade script runs Docker and Compose itself, past the agent. The script
//! may run a *converter*: a container that is none of the project's services, and that converts the data for a new
//! image. The recorded image that belongs to the data is a service's *pin*. `pins` has the rules.

mod check;
mod create;
mod events;
mod files;
mod halt;
mod health;
mod images;
mod launch;
mod ledger;
mod problems;
mod standby;
mod start;
mod survey;
mod versions;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::Unit;
use vip_agent_core::{BootMs, Check, Intervention, Now, RoleState};

pub(crate) use self::launch::Mode;
use self::ledger::{Ledger, Since};
use super::calls::{Answer, Call, Event, Failure};
use super::container::Container;
use super::project::Project;
use crate::pbx::software::Surveyed;
use crate::pbx::units::records::Records;

/// The unit's configuration, and the paths that the owner needs.
#[derive(Clone)]
pub(super) struct Settings {
    pub unit: Unit,
    pub compose: holdfast_config::Compose,
    /// The path of Docker's socket.
    pub socket: String,
    pub mount: PathBuf,
    /// The binds of all units.
    pub replicated: Vec<PathBuf>,
    /// The directory for the files that override the compose file.
    pub run: PathBuf,
}

impl Settings {
    pub(super) fn is_replicated(&self, path: &Path) -> bool {
        self.replicated
            .iter()
            .chain([&self.mount])
            .any(|directory| path.starts_with(directory))
    }
}

/// What the next agent on this node inherits. It is unrelated to `Role::Handover`, which is a switchover.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Handover {
    /// The project's containers in Docker's last list, if it has ever answered since the machine booted.
    pub containers: Option<Arc<[Container]>>,
    /// The version of the file that the containers were started from.
    pub started: Option<Arc<Project>>,
    /// The one-shot services that have completed since the start. A prune removes their containers.
    pub completed: BTreeSet<String>,
    /// The time since which this agent has neither started nor stopped a container, in milliseconds since 1970. Every
    /// later stop was somebody else's.
    pub passive_since: Option<u64>,
}

/// What the handle `Compose` asks of the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    /// `Start`, `Stop` and `Kill` each cancel any earlier command of these three.
    Start,
    Stop,
    Kill,
    /// Restarts the service with this id.
    Restart(u16, Mode),
    /// Ends all starts, so that a hold can freeze every container.
    Settle,
    /// Asks whether any container of the project runs.
    Runs,
    /// Asks for the state of the unit and of each service.
    Check,
    /// Asks which services somebody else has stopped or is restarting.
    Interventions,
    /// Asks whether a stop would interrupt the vendor's upgrade script.
    IsScriptAtWork,
    /// Asks for the project's containers.
    List,
    /// Runs the periodic check of the compose file and the images.
    Survey,
}

pub(super) enum Reply {
    Done,
    Runs(bool),
    IsScriptAtWork(bool),
    Check(Check),
    Interventions(BTreeMap<String, Intervention>),
    Containers(Arc<[Container]>),
    Survey(Surveyed),
}

pub(super) enum Input {
    /// Time has passed, or the role state has changed.
    Tick,
    /// A command with a number, which its `Effect::Reply` repeats.
    Command(u64, Command),
    /// The answer to the `Effect::Call` with this number.
    Answer(u64, Result<Answer, Failure>),
    Event(Event),
}

/// What the driver must do after a step.
pub(super) enum Effect {
    /// Makes a call. Its `Input::Answer` must have the same number.
    Call(u64, Call),
    Cancel(u64),
    /// Kills the processes of these containers, without Docker.
    Kill(Vec<String>),
    Reply(u64, Result<Reply, String>),
    /// Sets the cluster's record with this key to this value.
    Record(String, String),
    /// Somebody else has stopped or started this service.
    Intervened(String, Intervention),
}

/// What one step is given, and what it returns.
pub(super) struct Step<'a> {
    pub now: Now,
    pub role_state: &'a RoleState,
    pub settings: &'a Settings,
    pub records: Records,
    pub effects: Vec<Effect>,
    /// When the next step is due if nothing happens.
    pub wake: Option<BootMs>,
}

impl<'a> Step<'a> {
    fn unit(&self) -> &'a str {
        &self.settings.unit.name
    }

    /// Returns true if this much time has passed. Otherwise it asks for a step at that time.
    fn has_passed(&mut self, since: BootMs, duration: Duration) -> bool {
        let due = since.plus(duration);
        if self.now.boot < due {
            self.wake = Some(self.wake.map_or(due, |wake| wake.min(due)));
        }
        self.now.boot >= due
    }

    fn record(&mut self, key: String, value: String) {
        if self.records.set(&key, &value) {
            self.effects.push(Effect::Record(key, value));
        }
    }

    fn is_upgrading(&self) -> bool {
        self.records.is_upgrading(self.unit())
    }

    /// Returns true if somebody has stopped this service, and that stop is still in force.
    fn is_stopped(&self, service: &str) -> bool {
        self.role_state.stops.contains(&format!("{}/{service}", self.unit()))
    }
}

/// Why a job has no result.
enum Unready {
    Pending,
    Failed(Failure),
}

/// The result of polling a job.
type Poll<T = ()> = Result<T, Unready>;

impl From<String> for Unready {
    fn from(why: String) -> Self {
        Self::Failed(why.into())
    }
}

/// Returns `Unready::Pending` unless the condition holds. It does not block: `wait_until(..)?` ends this poll, and a
/// later step tests the condition again.
fn wait_until(holds: bool) -> Poll {
    if holds { Ok(()) } else { Err(Unready::Pending) }
}

/// Moves a failure into the inner result, so that `?` returns early only while the poll is pending.
fn catch_failure<T>(poll: Poll<T>) -> Poll<Result<T, Failure>> {
    match poll {
        Ok(value) => Ok(Ok(value)),
        Err(Unready::Failed(failure)) => Ok(Err(failure)),
        Err(Unready::Pending) => Err(Unready::Pending),
    }
}

/// Polls all of these before it looks at any result, so that their calls run at the same time. Returns their values, or
/// the first result that is pending or has failed.
fn poll_all<T>(polls: impl IntoIterator<Item = Poll<T>>) -> Poll<Vec<T>> {
    Vec::from_iter(polls).into_iter().collect()
}

/// The state of a command that has no reply yet.
enum Job {
    Start(start::Start),
    Stop(halt::Stop),
    Kill(halt::Kill),
    Settle,
    Runs { since: Since, was_starting: bool },
    Check(check::Checking),
    IsScriptAtWork(Since),
    List(Since),
    Survey(Box<survey::Survey>),
}

#[derive(Default)]
pub(super) struct Owner {
    /// The calls that are under way, and the last answer to each.
    ledger: Ledger,
    handover: Handover,
    /// The jobs, by the number of their command.
    jobs: BTreeMap<u64, Job>,
    /// What is known about the containers, and whether Docker is down.
    view: view::View,
    /// The compose file as it was last read.
    file: files::Resolved,
    /// The stream of Docker's events, and the stops and starts by others that it has shown.
    events: events::Listener,
    /// The starts and restarts of single services.
    launches: launch::Launches,
    /// The agent's own health checks, by container id.
    health: BTreeMap<String, health::OwnCheck>,
    /// The comparison of the containers' images with those that belong to the data.
    images: images::ImageTracker,
    /// Whether this node, as a standby, could create the containers.
    standby: standby::Readiness,
    /// Every service that has been seen. Its position is its id.
    service_ids: Vec<String>,
}

impl Owner {
    pub(super) fn new(handover: Handover) -> Self {
        Self {
            handover,
            ..Self::default()
        }
    }

    pub(super) fn handover(&self) -> &Handover {
        &self.handover
    }

    /// Handles one input, and then polls everything that is pending. The results are in `step`.
    pub(super) fn step(&mut self, step: &mut Step<'_>, input: Input) {
        match input {
            Input::Tick => {}
            Input::Command(number, command) => self.handle_command(step, number, command),
            Input::Answer(number, answer) => self.handle_answer(step, number, answer),
            Input::Event(event) => self.handle_event(step, event),
        }
        self.expire_calls(step);
        self.poll_events(step);
        self.poll_images(step);
        self.poll_health(step);
        for number in Vec::from_iter(self.jobs.keys().copied()) {
            let Some(mut job) = self.jobs.remove(&number) else {
                continue;
            };
            match catch_failure(self.poll_job(step, &mut job)) {
                Ok(reply) => step
                    .effects
                    .push(Effect::Reply(number, reply.map_err(|failure| failure.why))),
                Err(_) => drop(self.jobs.insert(number, job)),
            }
        }
        self.poll_launches(step);
        // A job or a launch may have given these two more work.
        self.poll_health(step);
        self.poll_images(step);
        self.update_passive_since(step);
    }

    /// Answers a command at once, or makes it a job.
    fn handle_command(&mut self, step: &mut Step<'_>, number: u64, command: Command) {
        if matches!(command, Command::Start | Command::Stop | Command::Kill) {
            let replaced: BTreeMap<_, _>;
            (replaced, self.jobs) = (take(&mut self.jobs).into_iter())
                .partition(|(_, job)| matches!(job, Job::Start(_) | Job::Stop(_) | Job::Kill(_)));
            let refuse = |number| Effect::Reply(number, Err("another command has taken its place".to_owned()));
            step.effects.extend(replaced.into_keys().map(refuse));
        }
        if matches!(
            command,
            Command::Start | Command::Stop | Command::Kill | Command::Settle
        ) {
            self.cancel_launches(step);
        }
        let job = match command {
            Command::Start => Job::Start(self.begin_start(step)),
            Command::Stop => Job::Stop(halt::Stop::new(step)),
            Command::Kill => Job::Kill(halt::Kill::new(step, halt::Scope::All)),
            Command::Settle => Job::Settle,
            Command::Runs => Job::Runs {
                was_starting: self.is_starting(step),
                since: self.fresh(step),
            },
            Command::Check => Job::Check(check::Checking::new(self.recent(step))),
            Command::List => Job::List(self.recent(step)),
            Command::Survey => Job::Survey(survey::Survey::new(self.recent(step)).into()),
            Command::Restart(id, mode) => {
                let begun = self.restart_service(step, id, mode);
                return step.effects.push(Effect::Reply(number, begun.map(|()| Reply::Done)));
            }
            Command::IsScriptAtWork => Job::IsScriptAtWork(self.recent(step)),
            Command::Interventions => {
                let found = self.interventions(step);
                return step
                    .effects
                    .push(Effect::Reply(number, Ok(Reply::Interventions(found))));
            }
        };
        self.jobs.insert(number, job);
    }

    fn poll_job(&mut self, step: &mut Step<'_>, job: &mut Job) -> Poll<Reply> {
        match job {
            Job::Start(start) => self.poll_start(step, start).map(|()| Reply::Done),
            Job::Stop(stop) => self.poll_stop(step, stop).map(|()| Reply::Done),
            Job::Kill(kill) => self.poll_kill(step, kill).map(|()| Reply::Done),
            Job::Settle if self.is_preparing_start() => Err("it was still being started".to_owned().into()),
            Job::Settle => wait_until(!self.is_starting(step)).map(|()| Reply::Done),
            Job::Runs { since, was_starting } => Ok(Reply::Runs(self.poll_runs(step, *since)? || *was_starting)),
            Job::Check(checking) => self.poll_check(step, checking).map(Reply::Check),
            Job::IsScriptAtWork(since) => self.is_script_at_work(step, *since).map(Reply::IsScriptAtWork),
            Job::List(since) => self.listed(step, *since).map(Reply::Containers),
            Job::Survey(survey) => self.poll_survey(step, survey).map(Reply::Survey),
        }
    }

    /// Returns true while a start of the project has yet to launch its services.
    fn is_preparing_start(&self) -> bool {
        self.jobs.values().any(|job| matches!(job, Job::Start(_)))
    }
}
