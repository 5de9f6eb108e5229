//! Connects the runner to the real cluster, and stores a procedure with the data that its steps need.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_host::procedures::{Files, Request};
use holdfast_proto::snapshot::backups_client::BackupsClient;
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_proto::snapshot::{FinishedCommand, RecordRequest};
use holdfast_status::procedures::Progress;
use serde::{Deserialize, Serialize};

use super::{Context, backups, cluster, drill, leave, migrate, restart, restore, setup};
use crate::client::{ANSWER_WITHIN, block_on};
use crate::clock::Stopwatch;
use crate::escape;
use crate::nodes::Nodes;
use crate::outcome::{State, every_node_ready};
use crate::runner::{Action, Check, Procedure, System};

#[derive(Serialize, Deserialize)]
pub(super) enum Job {
    Backups(backups::Job),
    Drill(drill::Tour),
    Leave(Box<leave::Job>),
    Migrate(Box<migrate::Job>),
    Restart(restart::Job),
    Restore(Box<restore::Job>),
    Setup(setup::Job),
}

/// The contents of a procedure's file.
#[derive(Serialize, Deserialize)]
pub(super) struct Record<P = Procedure, J = Job> {
    /// The daemon reads only this.
    pub progress: Progress,
    /// The daemon has started the process that wrote this.
    pub is_unattended: bool,
    pub procedure: P,
    pub job: J,
}

impl Record {
    pub(super) fn read(files: &Files) -> Result<Option<Self>> {
        let read = || anyhow::Ok(files.read()?.as_deref().map(serde_json::from_slice).transpose()?);
        read().with_context(|| {
            let path = escape::path(files.record());
            format!("reading {path}. If it is damaged, `holdfast procedure abort --force` deletes it")
        })
    }
}

pub(super) struct Live<'a> {
    cx: &'a Context<'a>,
    files: &'a Files,
    pub job: Job,
    clock: Stopwatch,
    pub has_interrupted: bool,
    /// The event history has the beginning of this procedure, which it gets when the PBX is stopped.
    pub is_in_history: bool,
}

impl<'a> Live<'a> {
    pub(super) fn new(cx: &'a Context<'a>, files: &'a Files, job: Job) -> Self {
        Self {
            cx,
            files,
            job,
            clock: Stopwatch::start(),
            has_interrupted: false,
            is_in_history: false,
        }
    }

    /// An older daemon refuses this, which must not fail the procedure.
    pub(super) fn record_event(&self, command: FinishedCommand) {
        let request = RecordRequest {
            fact: Some(Fact::Finished(command)),
        };
        let _ = block_on(async {
            let daemon = self.cx.daemon().await?;
            daemon
                .answer(ANSWER_WITHIN, BackupsClient::new(daemon.channel()).record(request))
                .await
        });
    }

    fn observe(&mut self, check: &Check) -> Result<State> {
        let cx = self.cx;
        match (check, &mut self.job) {
            (Check::Always, _) => Ok(State::MET),
            (Check::NoOtherProcedure, _) => cluster::no_other_procedure(cx, &self.files.name),
            (Check::NoMaintenance, _) => cluster::judge(cx, cluster::no_maintenance),
            (Check::FilesAgree, _) => cluster::files_agree(cx),
            (Check::Answers(node), _) => Ok(match block_on(Nodes(&cx.config()?).status(*node)) {
                Ok(_) => State::MET,
                Err(error) => State::Failed(format!("{error:#}")),
            }),
            (Check::NodesUp(due), _) => cluster::nodes_up(cx, due),
            (Check::NodesReady, _) => cluster::judge(cx, every_node_ready),
            (Check::Restarted(node, before), _) => cluster::restarted(cx, *node, *before),
            (Check::IsActive(name), _) => cluster::judge(cx, |it| cluster::active_is(it, |active| active == name)),
            (Check::IsStandby(name), _) => cluster::judge(cx, |it| cluster::active_is(it, |active| active != name)),
            (Check::PbxStopped, _) => cluster::judge(cx, cluster::pbx_stopped),
            (Check::Serving, _) => cluster::judge(cx, cluster::serving),
            (_, Job::Backups(_)) => backups::check(cx, check),
            (_, Job::Drill(tour)) => tour.check(cx, check),
            (_, Job::Leave(job)) => job.check(cx, check),
            (_, Job::Migrate(job)) => job.check(cx, check),
            (_, Job::Setup(job)) => job.check(cx, check),
            (_, Job::Restart(_) | Job::Restore(_)) => bail!("this procedure has no check {check:?}"),
        }
    }
}

impl System for Live<'_> {
    fn check(&mut self, check: &Check) -> State {
        self.observe(check)
            .unwrap_or_else(|error| State::Stalled(format!("{error:#}")))
    }

    fn act(&mut self, action: &Action) -> Result<()> {
        let cx = self.cx;
        let done = match (action, &mut self.job) {
            (Action::Give(keys), _) => cluster::set_orders(cx, keys, true),
            (Action::Release(keys), _) => cluster::set_orders(cx, keys, false),
            (Action::SwitchTo(name), _) => cluster::switch(cx, name, |active| active == name),
            (Action::SwitchFrom(name), _) => cluster::switch(cx, "", |active| active != name),
            (_, Job::Backups(job)) => job.act(cx, action),
            (_, Job::Drill(tour)) => tour.act(cx, action),
            (_, Job::Leave(job)) => job.act(cx, action),
            (_, Job::Migrate(job)) => job.act(cx, action),
            (_, Job::Restart(job)) => job.act(cx, action),
            (_, Job::Restore(job)) => job.act(cx, action),
            (_, Job::Setup(job)) => job.act(cx, action),
        };
        cx.console.clear_progress();
        done
    }

    fn save(&mut self, procedure: Option<&Procedure>) -> Result<()> {
        let path = escape::path(self.files.record());
        let Some(procedure) = procedure else {
            self.files.remove().with_context(|| format!("removing {path}"))?;
            return if matches!(self.job, Job::Leave(_)) {
                holdfast_host::leaving::remove_service()
            } else {
                Ok(())
            };
        };
        let record = Record {
            progress: procedure.progress(),
            is_unattended: self.cx.is_unattended,
            procedure,
            job: &self.job,
        };
        let written = self.files.write(&serde_json::to_vec(&record)?);
        written.with_context(|| format!("writing {path}"))?;
        if matches!(self.job, Job::Migrate(_)) {
            migrate::remove_old_marker(self.cx)?;
        }
        self.has_interrupted |= procedure.has_interrupted();
        if procedure.is_down() && !std::mem::replace(&mut self.is_in_history, true) {
            self.record_event(FinishedCommand {
                command: procedure.command.clone(),
                error: String::new(),
                has_only_begun: true,
            });
        }
        Ok(())
    }

    fn request(&mut self) -> Option<Request> {
        self.files.request()
    }

    fn withdraw_request(&mut self) {
        // It is withdrawn again before every step.
        let _ = self.files.withdraw_request();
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

    fn warn_of_interruption(&mut self) -> bool {
        self.cx.console.warn_of_interruption(&self.cx.socket)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the state of other processes can only be polled"
)]
pub(super) fn pause(time: Duration) {
    std::thread::sleep(time);
}
