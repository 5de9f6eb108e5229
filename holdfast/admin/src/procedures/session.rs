//! Begins, continues and aborts a procedure, while holding its lock.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_host::procedures::{Files, OLD_MIGRATION_MARKER, Request};
use holdfast_proto::snapshot::FinishedCommand;
use holdfast_status::view::Cluster;

use super::Context;
use super::live::{Job, Live, Record, pause};
use crate::client::on_behalf_of;
use crate::clock::Stopwatch;
use crate::escape;
use crate::outcome::POLL;
use crate::runner::{Effect, Mark, Outcome, Procedure, Runner, obstacles};

/// The daemon tests the lock now and then, and its process needs a moment until the record shows that it has it.
const LOCK_WITHIN: Duration = Duration::from_secs(3);
/// The daemon notices the end of a procedure within this time.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Done,
    /// It was a dry run, or there was nothing to do.
    Unchanged,
}

/// A procedure that has failed after it had interrupted the service.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct AfterInterruption(String);

pub(super) struct Session<'a> {
    cx: &'a Context<'a>,
    files: Files,
    lock: Option<File>,
    /// Another process had the procedure at first.
    pub has_waited: bool,
}

impl<'a> Session<'a> {
    /// Waits while the daemon works on the procedure of this name, and refuses while a command does.
    pub(super) fn open(cx: &'a Context<'a>, name: &str) -> Result<Self> {
        Self::acquire(cx, name, false)
    }

    fn acquire(cx: &'a Context<'a>, name: &str, follows_commands: bool) -> Result<Self> {
        let mut this = Self {
            cx,
            files: cx.files(name),
            lock: None,
            has_waited: false,
        };
        let (mut since, mut shown) = (Stopwatch::start(), String::new());
        if cx.is_dry_run {
            return Ok(this);
        }
        loop {
            let locked = this.files.lock();
            this.lock = locked.with_context(|| format!("locking {}", escape::path(this.files.record())))?;
            if this.lock.is_some() {
                return Ok(this);
            }
            if let Some(record) = this
                .earlier()
                .ok()
                .flatten()
                .filter(|it| it.is_unattended || follows_commands)
            {
                let line = format!(
                    "`holdfast {}` is {}.",
                    record.progress.command,
                    record.progress.position()
                );
                if std::mem::replace(&mut shown, line.clone()) != line {
                    cx.say(&line);
                }
                (this.has_waited, since) = (true, Stopwatch::start());
            }
            ensure!(
                since.elapsed() < LOCK_WITHIN,
                "another {name} is running on this node; wait until it ends"
            );
            pause(POLL);
        }
    }

    /// Goes on in another context on the same node.
    pub(super) fn with<'b>(self, cx: &'b Context<'b>) -> Session<'b> {
        Session {
            cx,
            files: self.files,
            lock: self.lock,
            has_waited: self.has_waited,
        }
    }

    /// Returns the procedure that an earlier command has left unfinished.
    pub(super) fn earlier(&self) -> Result<Option<Record>> {
        Record::read(&self.files)
    }

    /// Undoes what an earlier command has left, if the daemon would. It returns a procedure that would go on instead.
    pub(super) fn undo_earlier(&self) -> Result<Option<Record>> {
        let Some(mut record) = self.earlier()? else {
            return Ok(None);
        };
        let is_undone = |it: &Procedure| it.undo_because.is_some() || !it.has_interrupted();
        if self.cx.is_dry_run || record.progress.is_committed || !is_undone(&record.procedure) {
            return Ok(Some(record));
        }
        // The last step may have passed the point of no return just before the command ended.
        let mut live = Live::new(self.cx, &self.files, record.job);
        if Runner::new(&mut live, &mut record.procedure).is_committed() {
            return self.earlier();
        }
        match self.drive(&mut live, &mut record.procedure, true) {
            outcome @ Outcome::Unfinished(_) => self.conclude(&live, &record.procedure, outcome).map(|_| None),
            _ => Ok(None),
        }
    }

    /// Runs a new procedure, in place of an earlier one. `found` has the obstacles that planning it has shown.
    pub(super) fn begin(
        &self,
        mut procedure: Procedure,
        job: Job,
        patience: Duration,
        mut found: Vec<String>,
    ) -> Result<Ended> {
        let mut live = Live::new(self.cx, &self.files, job);
        let is_hopeless = self.cx.is_dry_run || !found.is_empty();
        for obstacle in obstacles(
            &mut live,
            &procedure,
            if is_hopeless { Duration::ZERO } else { patience },
        ) {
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
                let notes = [
                    step.interrupts().then_some(" This interrupts calls."),
                    step.commits.as_ref().map(|_| " This is the point of no return."),
                ];
                self.cx.say(&format!(
                    "{number:>4}. {}.{}",
                    step.title,
                    String::from_iter(notes.into_iter().flatten())
                ));
            }
            self.cx.say("Nothing was changed, because this was a dry run.");
            return Ok(Ended::Unchanged);
        }
        self.files.withdraw_request()?;
        let outcome = self.drive(&mut live, &mut procedure, false);
        self.conclude(&live, &procedure, outcome)
    }

    pub(super) fn resume(&self, record: Record) -> Result<Ended> {
        let Record { mut procedure, job, .. } = record;
        let mut live = Live::new(self.cx, &self.files, job);
        let outcome = self.drive(&mut live, &mut procedure, true);
        self.conclude(&live, &procedure, outcome)
    }

    fn drive(&self, live: &mut Live<'_>, procedure: &mut Procedure, is_earlier: bool) -> Outcome {
        let had_failed = procedure.failure.is_some();
        let has_stopped = |it: &Procedure| {
            it.steps
                .iter()
                .any(|it| it.effect == Effect::Stops && it.mark != Mark::New)
        };
        live.is_in_history = is_earlier && has_stopped(procedure);
        let outcome = on_behalf_of(&procedure.command.clone(), || {
            let runner = Runner::new(live, procedure);
            if is_earlier { runner.take_over() } else { runner }.run()
        });
        let error = match &outcome {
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
            self.wait_until_unlisted(&procedure.command);
        }
        outcome
    }

    /// The operator's next command must not find this procedure in the status.
    fn wait_until_unlisted(&self, command: &str) {
        let began = Stopwatch::start();
        while let Ok(status) = self.cx.status()
            && Cluster::of(&status)
                .procedures()
                .any(|(node, it)| node.name == status.asked && it.command == command)
            && began.elapsed() < PUBLISHED_WITHIN
        {
            pause(POLL / 4);
        }
    }

    fn conclude(&self, live: &Live<'_>, procedure: &Procedure, outcome: Outcome) -> Result<Ended> {
        let command = &procedure.command;
        let message = match outcome {
            Outcome::Finished => return Ok(Ended::Done),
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
                advice(&live.job, procedure.undo_because.is_some())
            ),
        };
        Err(match live.has_interrupted {
            true => AfterInterruption(message).into(),
            false => anyhow!(message),
        })
    }
}

fn advice(job: &Job, is_undoing: bool) -> String {
    let retry = "Fix the cause. The daemon keeps trying, and `holdfast procedure continue` tries now.";
    match job {
        Job::Migrate(job) if !is_undoing => format!("{retry}\n{}", job.way_back()),
        Job::Leave(_) if !is_undoing => retry.replace("The daemon", "holdfast-leave.service"),
        Job::Restore(job) => format!("{retry}\n{}", job.how_to_resume()),
        _ => retry.to_owned(),
    }
}

/// Returns the files of the procedure that is meant, if there is one. A restore goes before the others.
fn choose(cx: &Context<'_>, name: Option<&str>) -> Result<Option<Files>> {
    let mut all = Files::unfinished(&cx.config_file).context("looking for unfinished procedures")?;
    all.retain(|files| name.is_none_or(|name| files.name == name));
    all.sort_by_key(|files| files.name != super::restore::NAME);
    if all.is_empty() {
        ensure!(
            !cx.config_file.with_file_name(OLD_MIGRATION_MARKER).exists(),
            "an earlier release has begun `holdfast migrate`. Repeat that command, or forget it with `holdfast procedure \
             abort --force`"
        );
        let status = cx.status().unwrap_or_default();
        if let Some((node, other)) = Cluster::of(&status)
            .procedures()
            .find(|(node, _)| node.name != status.asked)
        {
            bail!(
                "`holdfast {}` was begun on {}. Run this command there",
                other.command,
                node.name
            );
        }
        cx.say("No procedure is unfinished.");
    }
    Ok(all.into_iter().next())
}

/// Follows a procedure while another process runs it, and then does what is left.
pub fn resume(cx: &Context<'_>, name: Option<&str>) -> Result<()> {
    let Some(files) = choose(cx, name)? else { return Ok(()) };
    let session = Session::acquire(cx, &files.name, true)?;
    let Some(record) = session.earlier()? else {
        bail_unless_serving(cx)?;
        cx.say("The procedure has ended. `holdfast events` and `holdfast status` show how.");
        return Ok(());
    };
    let command = record.progress.command.clone();
    session.resume(record)?;
    if session.earlier()?.is_none() {
        cx.say(&format!("`holdfast {command}` is complete."));
    }
    Ok(())
}

fn bail_unless_serving(cx: &Context<'_>) -> Result<()> {
    if holdfast_host::leaving::state(&cx.config_file).is_some() {
        return Ok(());
    }
    match super::cluster::judge(cx, super::cluster::serving)?.obstacle() {
        Some(why) => bail!("the procedure has ended, but {why}; see `holdfast status`"),
        None => Ok(()),
    }
}

/// Undoes a procedure, or gives up its remaining steps. With `force`, it only forgets it.
pub fn abort(cx: &Context<'_>, name: Option<&str>, force: bool) -> Result<()> {
    if force {
        super::migrate::remove_old_marker(cx)?;
    }
    let Some(files) = choose(cx, name)? else { return Ok(()) };
    if !force
        && let Some(record) = Record::read(&files)?
        && record.progress.is_committed
        && record.progress.is_down
    {
        bail!(
            "`holdfast {}` has passed its point of no return, and the PBX is down. {}",
            record.progress.command,
            advice(&record.job, false)
        );
    }
    files.ask(Request::Abort).context("asking for the abort")?;
    let session = Session::acquire(cx, &files.name, true)?;
    if force {
        let command = files.progress().ok().flatten().map(|it| it.command);
        files.remove().context("removing the progress")?;
        session.wait_until_unlisted(command.as_deref().unwrap_or(&files.name));
        cx.say("The procedure is forgotten. Nothing was undone, and its orders stay; see `holdfast status`.");
        return Ok(());
    }
    if let Some(Record { mut procedure, job, .. }) = session.earlier()? {
        // The process that has just left may have found the request too late.
        files.ask(Request::Abort).context("asking for the abort")?;
        let mut live = Live::new(cx, &files, job);
        let outcome = session.drive(&mut live, &mut procedure, true);
        files.withdraw_request()?;
        if matches!(outcome, Outcome::Unfinished(_) | Outcome::Postponed(_)) {
            return session.conclude(&live, &procedure, outcome).map(drop);
        }
    }
    files.withdraw_request()?;
    cx.say("The procedure has ended. See `holdfast status`.");
    Ok(())
}

/// Asks that the procedure of this name be undone, because its operator has pressed Ctrl-C. It returns true if the
/// procedure has done something that the daemon will now undo or complete.
pub fn cancel(config_file: &std::path::Path, name: &str) -> bool {
    let files = Files::new(config_file, name);
    matches!(files.progress(), Ok(Some(_))) && files.ask(Request::Undo).is_ok()
}
