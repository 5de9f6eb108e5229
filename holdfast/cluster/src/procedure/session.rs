//! Runs a procedure while holding its lock, and reports the outcome to the operator.
//!
//! Each kind of procedure has one lock and one record on a node. The record is the file with the steps and their
//! progress, and exists until the procedure has ended. The *end* is the procedure's id, which is then stored on a
//! quorum, so that a record from a restored disk is not continued. `crate::procedure::runner` explains the other terms.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{End, words};
use holdfast_proto::snapshot::FinishedCommand;
use holdfast_system::clock::{Clock, Stopwatch};
use holdfast_system::escape;

use super::job::Job;
use super::live::{Live, detach, pause};
use super::record::Record;
use super::watchdog::Watchdog;
use super::{Context, cluster};
use crate::client::on_behalf_of;
use crate::client::outcome::POLL;
use crate::procedure::files::{Files, Request};
use crate::procedure::runner::{Effect, Mark, Outcome, Procedure, Runner, System as _, obstacles};
use crate::terminal::progress;

/// How long to wait for a lock whose holder is unknown. The daemon takes the lock briefly to test it, and a process
/// that the daemon has started needs a moment until the record names it.
const LOCK_WITHIN: Duration = Duration::from_secs(3);
/// The daemon notices the end of a procedure within this time.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(2);

/// How a procedure's command has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Done,
    /// It was a dry run, or there was nothing to do.
    Unchanged,
}

/// The error of a procedure that has failed after it had interrupted calls.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AfterInterruption(String);

/// The exclusive right to run one kind of procedure on this node.
pub struct Session<'a> {
    cx: &'a Context,
    files: Files,
    /// The lock, which is released when the file is closed. A dry run takes none.
    lock: Option<File>,
    watchdog: Watchdog,
    /// Another process was running the procedure when this session began, and the session has waited for it.
    pub has_waited: bool,
}

impl<'a> Session<'a> {
    /// Takes the lock of the procedure of this name. If another process runs that procedure without a terminal, this
    /// waits and shows its progress. If an operator's command still follows that process, this fails.
    pub fn open(cx: &'a Context, name: &str) -> Result<Self> {
        Self::acquire(cx, name, false)
    }

    /// Takes the lock like `open`. With `follows_commands`, it also waits for a process that has a terminal.
    pub fn acquire(cx: &'a Context, name: &str, follows_commands: bool) -> Result<Self> {
        let mut this = Self {
            cx,
            files: cx.files(name),
            lock: None,
            watchdog: Watchdog::new(&cx.files(name)),
            has_waited: false,
        };
        let mut since = Stopwatch::start();
        let mut shown = String::new();
        if cx.is_dry_run {
            return Ok(this);
        }
        loop {
            let locked = this.files.lock();
            this.lock = locked.with_context(|| format!("locking {}", escape::path(this.files.record())))?;
            if this.lock.is_some() {
                return Ok(this);
            }
            // Another process has the lock. As long as that is one to wait for, the deadline starts anew.
            if let Some(record) = this
                .earlier_record()
                .ok()
                .flatten()
                .filter(|record| record.is_unattended || follows_commands || record.process.has_lost_terminal())
            {
                ensure!(
                    !record.process.is_suspended(),
                    "`holdfast {}` is suspended. Resume it in its terminal, or end process {}",
                    record.progress.command,
                    record.process.id
                );
                let line = format!(
                    "`holdfast {}` is {}.",
                    record.progress.command,
                    record.progress.position()
                );
                if shown != line {
                    cx.say(&line);
                    shown = line;
                }
                this.has_waited = true;
                since = Stopwatch::start();
            }
            ensure!(
                since.elapsed() < LOCK_WITHIN,
                "another {name} is running on this node; wait until it ends"
            );
            pause(POLL);
        }
    }

    /// Returns this session, with its lock, for another context on the same node.
    pub fn with(self, cx: &'a Context) -> Self {
        Self { cx, ..self }
    }

    /// Returns the procedure that an earlier command has left unfinished.
    pub fn earlier_record(&self) -> Result<Option<Record>> {
        Record::read(&self.files)
    }

    fn live<'b, J: Job>(&'b self, procedure: &Procedure, job: J) -> Live<'b, J> {
        Live::new(self.cx, &self.files, &self.watchdog, procedure, job)
    }

    /// Returns the id for a new procedure. It is the present time in milliseconds, raised above every earlier id that is
    /// known. The time alone must do while the cluster cannot be asked, as during a setup.
    pub fn identify(&self) -> u64 {
        let status = self.cx.status().unwrap_or_default();
        let cluster = Cluster::of(&status);
        let ends = [
            End::recorded(&cluster.orders, &status.asked, &self.files.name),
            self.files.end().ok().flatten(),
        ];
        let unfinished = self.files.progress().ok().flatten().map(|progress| progress.id);
        let earlier = ends.into_iter().flatten().map(|end| end.id).chain(unfinished);
        earlier.fold(Clock::read().now_unix_ms, |id, earlier| {
            id.max(earlier.saturating_add(1))
        })
    }

    /// Undoes the procedure that an earlier command has left, if the daemon would undo it too, and drops a record whose
    /// procedure has ended. Returns the record of a procedure that must be continued instead. A dry run changes
    /// nothing, and returns any record.
    pub fn undo_earlier<J: Job>(&self) -> Result<Option<Record>> {
        let Some(record) = self.earlier_record()? else {
            return Ok(None);
        };
        if self.cx.is_dry_run {
            return Ok(Some(record));
        }
        let job: J = record.job()?;
        let mut procedure = record.procedure;
        let is_undone = procedure.undo_because.is_some() || !procedure.has_interrupted();
        let mut live = self.live(&procedure, job);
        let has_ended = live.known_end().end.is_some_and(|end| end.covers(procedure.id));
        // The last step may have passed the point of no return just before the command ended.
        if !has_ended && (!is_undone || Runner::new(&mut live, &mut procedure).is_committed()) {
            return self.earlier_record();
        }
        match self.run_watched(&mut live, &mut procedure, true) {
            outcome @ Outcome::Unfinished(_) => self.report_outcome(&live, &procedure, outcome).map(|_| None),
            _ => Ok(None),
        }
    }

    /// Runs a new procedure, which replaces any unfinished one of the same name. `found` has the obstacles that the
    /// caller has found while planning. `patience` is how long to wait for guards that do not hold yet.
    pub fn begin(
        &self,
        mut procedure: Procedure,
        job: impl Job,
        patience: Duration,
        mut found: Vec<String>,
    ) -> Result<Ended> {
        if procedure.id == 0 {
            procedure.id = self.identify();
            procedure.marks_orders = true;
        }
        let mut live = self.live(&procedure, job);
        // Check the guards of all steps first, so that the operator learns of every obstacle at once.
        let skips_wait = self.cx.is_dry_run || !found.is_empty();
        let patience = if skips_wait { Duration::ZERO } else { patience };
        for obstacle in obstacles(&mut live, &procedure, patience) {
            if !found.contains(&obstacle) {
                found.push(obstacle);
            }
        }
        ensure!(
            found.is_empty(),
            "`holdfast {}` cannot begin:\n  {}\nNothing was changed",
            procedure.command,
            found.join("\n  ")
        );
        if self.cx.is_dry_run {
            self.cx.say(&format!(
                "Nothing is in the way of `holdfast {}`. Its steps are:",
                procedure.command
            ));
            for (number, step) in (1..).zip(&procedure.steps).filter(|(_, step)| step.mark != Mark::Done) {
                let mut line = format!("{number:>4}. {}.", step.title);
                line.extend(step.interrupts().then_some(" This interrupts calls."));
                line.extend(step.commits.as_ref().map(|_| " This is the point of no return."));
                self.cx.say(&line);
            }
            self.cx.say("Nothing was changed, because this was a dry run.");
            return Ok(Ended::Unchanged);
        }
        // A request that was meant for an earlier procedure must not end this one.
        self.files.withdraw_request()?;
        // The replaced procedure gets an end, so that it is not continued if its record returns from a restored disk.
        if let Ok(Some(replaced)) = self.files.progress() {
            self.files.note_end(End {
                id: replaced.id,
                is_forgotten: false,
            })?;
        }
        let outcome = self.run_watched(&mut live, &mut procedure, false);
        self.report_outcome(&live, &procedure, outcome)
    }

    /// Continues or undoes the procedure in this record, as the runner decides.
    pub fn resume<J: Job>(&self, record: Record) -> Result<Ended> {
        let job: J = record.job()?;
        let mut procedure = record.procedure;
        let mut live = self.live(&procedure, job);
        live.down_since_unix_ms = record.down_since_unix_ms;
        let outcome = self.run_watched(&mut live, &mut procedure, true);
        self.report_outcome(&live, &procedure, outcome)
    }

    /// Undoes the procedure, or gives up its remaining steps.
    pub fn abort<J: Job>(&self, record: Record) -> Result<()> {
        let job: J = record.job()?;
        let mut procedure = record.procedure;
        // Repeat the request, because the process that has just exited may have withdrawn it as too late.
        self.files.ask(Request::Abort).context("asking for the abort")?;
        let mut live = self.live(&procedure, job);
        let outcome = self.run_watched(&mut live, &mut procedure, true);
        self.files.withdraw_request()?;
        match outcome {
            Outcome::Unfinished(_) | Outcome::Postponed(_) => self.report_outcome(&live, &procedure, outcome).map(drop),
            _ => Ok(()),
        }
    }

    /// Runs the procedure under the watchdog, adds its outcome to the event history and publishes its end.
    /// `is_takeover` is true if the procedure comes from the record of another process.
    fn run_watched(&self, live: &mut Live<'_, impl Job>, procedure: &mut Procedure, is_takeover: bool) -> Outcome {
        let had_failed = procedure.failure.is_some();
        let has_begun_stop = procedure
            .steps
            .iter()
            .any(|step| step.effect == Effect::Stops && step.mark != Mark::New);
        live.is_in_history = is_takeover && has_begun_stop;
        if self.cx.is_confirmed || !procedure.will_ask() {
            detach();
        }
        let command = procedure.command.clone();
        let run = || match Runner::new(live, procedure) {
            runner if is_takeover => runner.take_over(),
            runner => runner.run(),
        };
        let outcome = on_behalf_of(&command, || self.watchdog.watch(run));
        // An empty error means success, and `None` means that there is no event. The daemon keeps retrying a procedure
        // that has failed, and only the first failure becomes an event.
        let error = match &outcome {
            Outcome::Outdated => None,
            Outcome::Unfinished(_) | Outcome::Postponed(_) if had_failed => None,
            Outcome::Finished | Outcome::Postponed(_) => Some(String::new()),
            Outcome::Undone(why) | Outcome::GivenUp(why) | Outcome::Unfinished(why) => Some(why.clone()),
        };
        if let Some(error) = error.filter(|_| live.is_in_history) {
            live.record_event(FinishedCommand {
                command: procedure.command.clone(),
                error,
                has_only_begun: false,
            });
        }
        if !matches!(outcome, Outcome::Unfinished(_) | Outcome::Postponed(_)) {
            self.publish_end(&procedure.command);
        }
        outcome
    }

    /// Stores the end on a quorum, and waits until the operator's next command would not find this procedure.
    pub(crate) fn publish_end(&self, command: &str) {
        // If this fails, the daemon stores the end when it has a quorum.
        let _ = cluster::exchange_ends(self.cx);
        wait_until_unlisted(self.cx, |listed| listed == command);
    }

    /// Turns the runner's outcome into messages for the operator and the command's result.
    fn report_outcome(&self, live: &Live<'_, impl Job>, procedure: &Procedure, outcome: Outcome) -> Result<Ended> {
        let command = &procedure.command;
        progress::clear();
        if let (Outcome::Finished | Outcome::Postponed(_), Some(outage)) = (&outcome, live.outage) {
            let seconds = outage.as_secs_f64().round() as u64;
            self.cx
                .say(&format!("The PBX was down for {}.", words::duration(seconds)));
        }
        let message = match outcome {
            Outcome::Finished => return Ok(Ended::Done),
            Outcome::Outdated => {
                self.cx.say(&format!(
                    "`holdfast {command}` has ended before, so its record was removed. Nothing else was changed."
                ));
                return Ok(Ended::Unchanged);
            }
            Outcome::Postponed(why) => {
                self.cx.say(&format!(
                    "One node is not done ({why}). The daemon completes it when it can."
                ));
                return Ok(Ended::Done);
            }
            Outcome::Undone(why) if live.is_in_history => {
                format!("{why}\n`holdfast {command}` was undone, and the PBX is as it was before.")
            }
            Outcome::Undone(why) | Outcome::GivenUp(why) => why,
            Outcome::Unfinished(why) => format!(
                "{why}\n`holdfast {command}` is unfinished. {}",
                live.job.advice(procedure.undo_because.is_some())
            ),
        };
        Err(match live.has_interrupted {
            true => AfterInterruption(message).into(),
            false => anyhow!(message),
        })
    }
}

/// Waits until the daemon lists no procedure of this node that has ended. `has_ended` gets each procedure's command.
/// The daemon polls the records, and protects a procedure's orders for as long as it lists that procedure. It polls the
/// marker of a restore less often, and other procedures are refused while it reports one, so this waits for that too.
/// A marker that really remains only uses up the time limit.
pub(crate) fn wait_until_unlisted(cx: &Context, has_ended: impl Fn(&str) -> bool) {
    let began = Stopwatch::start();
    while let Ok(status) = cx.status() {
        let cluster = Cluster::of(&status);
        let is_listed = cluster
            .procedures()
            .any(|(node, progress)| node.name == status.asked && has_ended(&progress.command));
        if !(is_listed || cluster.is_restoring()) || began.elapsed() >= PUBLISHED_WITHIN {
            return;
        }
        pause(POLL / 4);
    }
}
