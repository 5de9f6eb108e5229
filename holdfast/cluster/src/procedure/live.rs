//! Connects the runner to the real cluster. `Live` implements the runner's `System`: it passes each check and action to
//! `cluster` or to the procedure's own job, and stores the procedure's record.

use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{End, Owner};
use holdfast_proto::control::Orders;
use holdfast_proto::snapshot::FinishedCommand;
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_system::clock::{Clock, Stopwatch};
use holdfast_system::escape;

use super::job::Job;
use super::record::{Process, Record};
use super::watchdog::Watchdog;
use super::{Context, cluster};
use crate::client::nodes::Nodes;
use crate::client::outcome::{POLL, State, every_node_ready};
use crate::client::{self, block_on, pbx};
use crate::procedure::files::{Files, Request};
use crate::procedure::runner::{Action, Check, KnownEnd, Procedure, System};
use crate::terminal::{background, output, progress};

/// A daemon that has just started needs a moment to reach its peers.
const QUORUM_WITHIN: Duration = Duration::from_secs(5);

pub(crate) struct Live<'a, J> {
    cx: &'a Context,
    files: &'a Files,
    watchdog: &'a Watchdog,
    id: u64,
    /// The owner that the procedure's orders name. It is `None` if the procedure does not mark its orders.
    owner: Option<Owner<'a>>,
    process: Process,
    pub job: J,
    /// When the PBX was told to stop, or 0.
    pub down_since_unix_ms: u64,
    /// How long the PBX was down. It is set once the PBX is known to run again.
    pub outage: Option<Duration>,
    clock: Stopwatch,
    /// The active node has checked its software since the last action.
    has_surveyed: bool,
    /// This process has saved a record in which calls had been interrupted.
    pub has_interrupted: bool,
    /// The event history has the beginning of this procedure. That event is added when the procedure stops the PBX.
    pub is_in_history: bool,
}

impl<'a, J: Job> Live<'a, J> {
    pub(crate) fn new(
        cx: &'a Context,
        files: &'a Files,
        watchdog: &'a Watchdog,
        procedure: &Procedure,
        job: J,
    ) -> Self {
        let name = files.name.as_str();
        let id = procedure.id;
        Self {
            cx,
            files,
            watchdog,
            id,
            owner: procedure.marks_orders.then_some(Owner { name, id }),
            process: Process::own(),
            down_since_unix_ms: 0,
            outage: None,
            has_surveyed: false,
            job,
            clock: Stopwatch::start(),
            has_interrupted: false,
            is_in_history: false,
        }
    }

    /// Adds an event to the cluster's history. Errors are ignored, because the daemon may be down, and
    /// that must not fail the procedure.
    pub(crate) fn record_event(&self, command: FinishedCommand) {
        let _ = client::record(&self.cx.socket, Fact::Finished(command));
    }

    /// Notes the end of the outage, given the time at which the PBX last started. A time before the outage's beginning
    /// is ignored, because the previous start is reported until the PBX has stopped.
    fn note_start(&mut self, unix_ms: u64) {
        if self.down_since_unix_ms > 0 && unix_ms >= self.down_since_unix_ms {
            self.outage
                .get_or_insert(Duration::from_millis(unix_ms - self.down_since_unix_ms));
        }
    }

    /// Judges whether the PBX could start again. The first call after each action waits until the active node has
    /// checked its software anew.
    fn can_start(&mut self) -> Result<State> {
        let status = match self.has_surveyed {
            true => self.cx.status()?,
            false => block_on(async { pbx::surveyed_status(&self.cx.daemon().await?).await })?,
        };
        self.has_surveyed = true;
        Ok(cluster::can_start(&Cluster::of(&status)))
    }

    /// Judges the cluster's status with `judge`, and notes the end of the outage if the PBX works on this node.
    fn observe_start(&mut self, judge: fn(&Cluster<'_>) -> State) -> Result<State> {
        let status = self.cx.status()?;
        let cluster = Cluster::of(&status);
        let own = cluster
            .active()
            .filter(|node| node.name == status.asked && pbx::has_healthy_units(&cluster));
        if let Some(agent) = own.and_then(|node| node.agent()) {
            self.note_start(agent.units_healthy_unix_ms);
        }
        Ok(judge(&cluster))
    }

    /// Evaluates a check. Those that several procedures share come first, and the job evaluates all others.
    fn observe(&mut self, check: &Check) -> Result<State> {
        let cx = self.cx;
        if let Some(state) = self.job.check_instead(cx, check, self.owner)? {
            return Ok(state);
        }
        match check {
            Check::Always => Ok(State::MET),
            Check::NoOtherProcedure => cluster::no_other_procedure(cx, &self.files.name),
            Check::NoOtherOutage => cluster::judge(cx, |view| cluster::no_other_outage(view, self.id)),
            Check::NoMaintenance => cluster::judge(cx, cluster::no_maintenance),
            Check::FilesAgree => cluster::files_agree(cx),
            Check::Answers(node) => Ok(match block_on(Nodes(&cx.config()?).status(*node)) {
                Ok(_) => State::MET,
                Err(error) => State::Failed(format!("{error:#}")),
            }),
            Check::NodesUp(due) => cluster::nodes_up(cx, due),
            Check::NodesReady => cluster::judge(cx, every_node_ready),
            Check::Restarted(node, before) => cluster::restarted(cx, *node, *before),
            Check::IsActive(name) => cluster::judge(cx, |view| cluster::active_is(view, |active| active == name)),
            Check::IsStandby(name) => cluster::judge(cx, |view| cluster::active_is(view, |active| active != name)),
            Check::PbxStopped => cluster::judge(cx, pbx::has_stopped),
            Check::Working => cluster::judge(cx, cluster::works),
            Check::CanStart => self.can_start(),
            Check::HasStarted => self.observe_start(cluster::has_started),
            Check::Serving => self.observe_start(pbx::serves),
            Check::ServesAlone => self.job.check(cx, check).inspect(|state| {
                if matches!(state, State::Good(_)) {
                    self.note_start(Clock::read().now_unix_ms);
                }
            }),
            _ => self.job.check(cx, check),
        }
    }
}

impl<J: Job> System for Live<'_, J> {
    fn check(&mut self, check: &Check) -> State {
        self.observe(check)
            .unwrap_or_else(|error| State::Stalled(format!("{error:#}")))
    }

    fn act(&mut self, action: &Action) -> Result<()> {
        let cx = self.cx;
        if J::begins_outage(action) && self.down_since_unix_ms == 0 {
            self.down_since_unix_ms = Clock::read().now_unix_ms;
        }
        self.watchdog.set_waiting(action.waits());
        let done = match action {
            Action::Give(keys) => cluster::set_orders(cx, self.owner, keys, true),
            Action::Release(keys) => cluster::set_orders(cx, self.owner, keys, false),
            Action::SwitchTo(name) => cluster::switch(cx, name, |active| active == name),
            Action::SwitchFrom(name) => cluster::switch(cx, "", |active| active != name),
            _ => self.job.act(cx, action, self.owner),
        };
        self.watchdog.set_waiting(false);
        self.has_surveyed = false;
        progress::clear();
        if *action == Action::Confirm && done.is_ok() {
            detach();
        }
        done
    }

    fn save(&mut self, procedure: Option<&Procedure>) -> Result<()> {
        let Some(procedure) = procedure else {
            let end = End {
                id: self.id,
                is_forgotten: false,
            };
            return remove(self.files, end);
        };
        let mut progress = procedure.progress();
        if progress.is_down {
            progress.down_since_unix_ms = self.down_since_unix_ms;
        }
        let record = Record {
            progress,
            is_unattended: self.cx.is_unattended,
            process: self.process,
            down_since_unix_ms: self.down_since_unix_ms,
            procedure,
            job: [(J::KEY.to_owned(), serde_json::value::to_raw_value(&self.job)?)].into(),
        };
        record.write(self.files)?;
        self.has_interrupted |= procedure.has_interrupted();
        if procedure.is_down() && !self.is_in_history {
            self.is_in_history = true;
            self.record_event(FinishedCommand {
                command: procedure.command.clone(),
                error: String::new(),
                has_only_begun: true,
            });
        }
        Ok(())
    }

    fn known_end(&mut self) -> KnownEnd {
        let cx = self.cx;
        let began = Stopwatch::start();
        let name = &self.files.name;
        let own = self.files.end().ok().flatten();
        let has_left = crate::server::left::state(&cx.config_file).is_some();
        loop {
            let read = cluster::exchange_ends(cx);
            let status = cx.status().unwrap_or_default();
            let recorded = |given: &Orders| End::recorded(given, &status.asked, name);
            // The status has what any reachable peer knows, even without a quorum.
            let heard = recorded(&Cluster::of(&status).orders);
            let end = own.max(heard).max(read.as_ref().ok().and_then(recorded));
            let no_quorum = match read {
                Ok(_) if status.asked.is_empty() => Some("the daemon does not answer".to_owned()),
                read => read.err().map(|error| format!("{error:#}")),
            };
            if no_quorum.is_none() || has_left || began.elapsed() >= QUORUM_WITHIN {
                return KnownEnd { end, no_quorum };
            }
            pause(POLL);
        }
    }

    fn request(&mut self) -> Option<Request> {
        self.watchdog.take_request()
    }

    fn withdraw_request(&mut self) {
        // A failure is ignored, because the runner withdraws the request again before every step.
        let _ = self.files.withdraw(Request::Abort);
        let _ = self.files.withdraw(Request::Undo);
    }

    fn now(&self) -> Duration {
        self.clock.elapsed()
    }

    fn pause(&mut self, time: Duration) {
        pause(time);
    }

    fn say(&mut self, line: &str) {
        self.cx.say(line);
    }

    fn say_briefly(&mut self, line: &str) -> bool {
        let is_terminal = progress::is_shown();
        if is_terminal {
            progress::show(0, 0, escape::printable(line));
        } else {
            self.cx.say(line);
        }
        is_terminal
    }

    fn warn_of_interruption(&mut self) -> bool {
        self.cx.warn_of_interruption()
    }
}

/// Detaches this process from the terminal. It is called once the procedure is confirmed, after which nothing that
/// happens to the terminal may affect the process.
pub(crate) fn detach() {
    progress::clear();
    if let Err(error) = background::detach() {
        output::complain(&format!(
            "WARNING: keep this terminal open, because the command cannot leave it: {error}."
        ));
    }
}

/// Removes a procedure's record, and notes its end in a file from which the daemon stores it on a quorum.
pub(crate) fn remove(files: &Files, end: End) -> Result<()> {
    // Note the end first, so that a crash in between leaves a record that is known to have ended.
    let noted = files.note_end(end);
    (files.remove()).with_context(|| format!("removing {}", escape::path(files.record())))?;
    // If noting the end has failed on a full disk, removing the record has made room for a second attempt.
    (noted.or_else(|_| files.note_end(end))).context("noting the end of the procedure")?;
    if files.name == crate::server::left::PROCEDURE {
        crate::server::left::remove_service()?;
    }
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the state of other processes can only be polled"
)]
pub(crate) fn pause(time: Duration) {
    std::thread::sleep(time);
}
