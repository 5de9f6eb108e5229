//! Runs a procedure: a command such as `holdfast migrate` that works through a stored list of steps, so that a later
//! process can complete or undo it. docs/operations.md#procedures has the rules as the operator sees them.
//!
//! - A step's *guards* are checks that must hold before its actions run. A guard that does not hold is an *obstacle*.
//! - A step's *evidence* is a check that shows that its actions have had their effect.
//! - A procedure is *committed* once it has passed its point of no return. Before that point, a failure undoes the
//!   steps that have begun. After it, nothing is undone.
//! - The *record* is the file that holds the steps and their progress.
//! - A *request* is an operator's wish to undo, abort or forget the procedure.
//!
//! The modules `next`, `takeover` and `hang` make the decisions, and a `System` does all I/O.

pub mod hang;
mod next;
mod step;
mod takeover;

use std::time::Duration;

use anyhow::{Result, anyhow};

use self::next::{Next, Observation, next};
pub use self::step::{Action, Check, Effect, Mark, Procedure, Step};
pub use self::takeover::KnownEnd;
use self::takeover::Takeover;
use crate::client::outcome::{State, Waiter};
use crate::procedure::files::Request;

const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The operator is told about a wait for a guard only after this long, and at most once in this interval.
const QUIET_FOR: Duration = Duration::from_secs(5);
/// A line that is shown only briefly is printed permanently if the wait has the same reason for this long.
const BRIEF_LINE_FOR: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

/// Everything outside the runner: the cluster, its machines, the record and the terminal. The tests use a model.
pub trait System {
    /// Evaluates a check. If the facts cannot be read, the result is `State::Stalled` or `State::Failed`.
    fn check(&mut self, check: &Check) -> State;
    fn act(&mut self, action: &Action) -> Result<()>;
    /// Makes the procedure's record durable. With `None`, it removes the record and notes that the procedure has ended.
    fn save(&mut self, procedure: Option<&Procedure>) -> Result<()>;
    /// Asks this node and a quorum for the last procedure of this kind that has ended.
    fn known_end(&mut self) -> KnownEnd;
    /// Returns the operator's pending request, if there is one.
    fn request(&mut self) -> Option<Request>;
    fn withdraw_request(&mut self);
    /// Returns the time on a monotonic clock.
    fn now(&self) -> Duration;
    fn pause(&mut self, time: Duration);
    /// Prints a line for the operator.
    fn say(&mut self, line: &str);
    /// Shows a line until the next one replaces it, and returns true. Without a terminal, it prints the line
    /// permanently and returns false.
    fn say_briefly(&mut self, line: &str) -> bool {
        self.say(line);
        false
    }
    /// Gives the operator a last chance to cancel, before the first step that interrupts calls. Returns true if it has
    /// waited for the operator, in which case the guards must be checked again.
    fn warn_of_interruption(&mut self) -> bool {
        false
    }
}

/// The error with which an action ends its procedure because something else has taken its place, such as another node.
/// The runner then neither retries nor undoes anything.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Superseded(pub String);

/// How one run of a procedure has ended. Each string is the reason, for the operator.
#[derive(Debug, PartialEq)]
pub enum Outcome {
    Finished,
    /// The procedure had ended before this run, so its record was removed and nothing else was done.
    Outdated,
    /// The service is as it should be, but the steps of one node are not done. The record stays, so that a later run
    /// completes them.
    Postponed(String),
    Undone(String),
    /// The procedure has ended without its remaining steps: it was aborted after the point of no return, or superseded.
    GivenUp(String),
    /// The run could neither complete the procedure nor undo it. The record stays for a later run.
    Unfinished(String),
}

/// Returns every obstacle to the steps that remain. It waits up to `patience` for those that may be temporary.
pub fn obstacles(system: &mut dyn System, procedure: &Procedure, patience: Duration) -> Vec<String> {
    // A step that belongs to one node can be left for later, so its guards do not keep the procedure from beginning.
    let remaining = procedure
        .steps
        .iter()
        .filter(|step| step.mark != Mark::Done && step.node.is_none());
    await_guards(system, remaining.flat_map(|step| &step.guards), patience)
}

/// Polls the guards until all have held, one has failed for good, or `patience` is over. Returns the reasons of those
/// that still do not hold. A guard that has held once is not checked again.
fn await_guards<'a>(
    system: &mut dyn System,
    guards: impl Iterator<Item = &'a Check>,
    patience: Duration,
) -> Vec<String> {
    let mut pending = Vec::new();
    for guard in guards {
        if !pending.contains(&guard) {
            pending.push(guard);
        }
    }
    let deadline = system.now() + patience;
    let mut quiet_until = system.now() + QUIET_FOR;
    let mut shown = String::new();
    loop {
        let mut found = Vec::new();
        let mut is_temporary = true;
        pending.retain(|guard| {
            let state = system.check(guard);
            is_temporary &= !matches!(state, State::Failed(_));
            let why = state.obstacle().filter(|why| !found.iter().any(|known| known == why));
            found.extend(why.map(str::to_owned));
            state.obstacle().is_some()
        });
        if found.is_empty() || !is_temporary || system.now() >= deadline {
            return found;
        }
        if system.now() >= quiet_until && shown != found[0] {
            shown = found[0].clone();
            quiet_until = system.now() + QUIET_FOR;
            system.say(&format!("Waiting: {shown}"));
        }
        system.pause(POLL);
    }
}

/// One run of a procedure, which lasts until there is an `Outcome`.
pub struct Runner<'a> {
    system: &'a mut dyn System,
    procedure: &'a mut Procedure,
    /// The nodes for which a step has failed after the point of no return. Their steps are left for a later run.
    absent: Vec<usize>,
}

impl<'a> Runner<'a> {
    pub fn new(system: &'a mut dyn System, procedure: &'a mut Procedure) -> Self {
        Self {
            system,
            procedure,
            absent: Vec::new(),
        }
    }

    /// Continues or undoes a procedure whose earlier process has ended.
    pub fn take_over(mut self) -> Outcome {
        // The record may come from a restored disk, so first find out whether the procedure has ended already.
        let known = self.system.known_end();
        let is_committed = self.is_committed();
        match takeover::decide(self.procedure.id, known, self.procedure.without_quorum(), is_committed) {
            Takeover::Drop => return self.end(Outcome::Outdated),
            Takeover::Continue => {}
            Takeover::Undo(why) => self.undo_because(&why),
            // Giving up performs no action, so it needs no quorum.
            Takeover::Wait(_) if next(&self.procedure.steps.clone(), &self.observe()) == Next::GiveUp => {}
            Takeover::Wait(why) => {
                let why = format!("only a quorum can tell whether it has ended already, but {why}");
                return self.end(Outcome::Unfinished(why));
            }
        }
        if !is_committed {
            // A stored plan must not begin to interrupt calls long after its operator has left.
            if !self.procedure.has_interrupted() {
                self.undo_because("its command has ended before it interrupted anything");
            }
            // The result of a volatile step may have been lost while no process ran, so the step is repeated.
            let steps = self.procedure.steps.iter_mut();
            for step in steps.filter(|step| step.is_volatile && step.mark == Mark::Done) {
                step.mark = Mark::Begun;
            }
        }
        self.run()
    }

    /// Performs or undoes steps, as `next` chooses them, until the procedure ends or cannot go on.
    pub fn run(mut self) -> Outcome {
        let mut failures = 0;
        loop {
            let observed = self.observe();
            let outcome = match next(&self.procedure.steps, &observed) {
                Next::Do(index) => match self.perform(index, &observed) {
                    Ok(()) => {
                        failures = 0;
                        continue;
                    }
                    Err(error) if error.is::<Superseded>() => Outcome::GivenUp(format!("{error:#}")),
                    Err(error) => {
                        failures += 1;
                        match self.handle_failure(index, format!("{error:#}"), failures) {
                            Some(outcome) => outcome,
                            None => continue,
                        }
                    }
                },
                Next::Undo(index) => match self.undo(index) {
                    Ok(()) => continue,
                    Err(error) if error.is::<Superseded>() => Outcome::GivenUp(format!("{error:#}")),
                    Err(error) => {
                        Outcome::Unfinished(format!("{}, and undoing it failed: {error:#}", self.undo_reason()))
                    }
                },
                Next::Finished => Outcome::Finished,
                Next::Postponed => Outcome::Postponed(self.procedure.failure.clone().unwrap_or_default()),
                Next::Undone => Outcome::Undone(self.undo_reason()),
                Next::GiveUp => Outcome::GivenUp(ABORTED.to_owned()),
            };
            return self.end(outcome);
        }
    }

    /// Keeps the record, with the reason, if work remains. Otherwise it removes the record.
    fn end(self, outcome: Outcome) -> Outcome {
        if let Outcome::Unfinished(why) | Outcome::Postponed(why) = &outcome {
            self.procedure.failure = Some(why.clone());
            let _ = self.system.save(Some(self.procedure));
        } else if let Err(error) = self.system.save(None) {
            return Outcome::Unfinished(format!("{error:#}"));
        }
        outcome
    }

    /// Decides what follows a failed step: an undo, a postponement, another attempt or the end of this run. `failures`
    /// counts the failures since the last step that succeeded. Returns `None` if the run goes on.
    fn handle_failure(&mut self, index: usize, why: String, failures: usize) -> Option<Outcome> {
        if !self.is_committed() {
            self.undo_because(&why);
        } else if let Some(node) = self.procedure.steps[index].node {
            self.system.say(&format!("This is left for later: {why}"));
            self.absent.push(node);
            self.procedure.failure = Some(why);
        } else if failures > self.procedure.steps[index].retries && !self.is_cancelled(index) {
            return Some(Outcome::Unfinished(why));
        } else {
            self.system.pause(RETRY_AFTER);
        }
        None
    }

    /// Turns the procedure into an undo. If it is being undone already, the first reason stays.
    fn undo_because(&mut self, why: &str) {
        self.procedure.undo_because.get_or_insert_with(|| why.to_owned());
    }

    fn undo_reason(&self) -> String {
        self.procedure.undo_because.as_deref().unwrap_or(ABORTED).to_owned()
    }

    /// Returns true if the point of no return has been passed. If the step at that point has begun but is not done, the
    /// step's `commits` check decides. Once that check holds, it is replaced with `Check::Always`, so that the answer
    /// cannot change again.
    pub fn is_committed(&mut self) -> bool {
        // An undo that has begun is always completed. A check that cannot be evaluated counts as "not passed".
        let may_have_passed = self.procedure.undo_because.is_none();
        for step in &mut self.procedure.steps {
            if may_have_passed
                && step.mark == Mark::Begun
                && let Some(check) = &mut step.commits
                && self.system.check(check).obstacle().is_none()
            {
                *check = Check::Always;
            }
        }
        self.procedure.is_committed()
    }

    /// Collects the facts from which `next` chooses a step.
    fn observe(&mut self) -> Observation {
        let is_committed = self.is_committed();
        let is_down = self.procedure.is_down();
        // In this state an abort cannot be obeyed. It is withdrawn, so that it does not take effect later, once the PBX
        // has started.
        if is_committed && is_down {
            self.system.withdraw_request();
        }
        Observation {
            is_committed,
            has_failed: self.procedure.undo_because.is_some(),
            is_down,
            request: self.system.request(),
            absent: self.absent.clone(),
        }
    }

    /// Returns true if an operator's request means that the step with this index is not to be continued.
    fn is_cancelled(&mut self, index: usize) -> bool {
        if self.system.request().is_none() {
            return false;
        }
        let observed = self.observe();
        next(&self.procedure.steps, &observed) != Next::Do(index)
    }

    /// Returns true if the step may be skipped when its evidence holds, and that evidence holds.
    fn can_skip(&mut self, step: &Step) -> bool {
        let evidence = step.evidence.as_ref().filter(|_| step.is_skipped_if_evident);
        evidence.is_some_and(|evidence| self.system.check(evidence).obstacle().is_none())
    }

    /// Returns true if this step would be the first of the procedure to interrupt calls.
    fn is_first_interruption(&self, step: &Step) -> bool {
        step.interrupts() && !self.procedure.has_interrupted()
    }

    /// Waits for the step's guards, and fails with the reasons of those that do not hold.
    fn check_guards(&mut self, step: &Step) -> Result<()> {
        // Hours may have passed since the procedure began, so the guards of all remaining steps are checked again
        // before calls are first interrupted.
        let found = match self.is_first_interruption(step) {
            true => obstacles(self.system, self.procedure, step.patience()),
            false => await_guards(self.system, step.guards.iter(), step.patience()),
        };
        anyhow::ensure!(found.is_empty(), "{}", found.join("\n"));
        Ok(())
    }

    /// Performs one step: waits for its guards, records that it has begun, runs its actions and waits for its evidence.
    fn perform(&mut self, index: usize, observed: &Observation) -> Result<()> {
        let step = self.procedure.steps[index].clone();
        // The evidence is checked before and after the guards, because work that an earlier run has begun may finish
        // during the wait for the guards.
        let is_done = self.can_skip(&step) || {
            // The guards up to the point of no return are the conditions for passing that point. Once it has been
            // passed, they must not hold up those steps any more.
            let is_after_commit_step = self.procedure.steps[index..]
                .iter()
                .all(|later| later.commits.is_none());
            if !observed.is_committed || is_after_commit_step {
                self.check_guards(&step)?;
                if self.is_first_interruption(&step) && self.system.warn_of_interruption() {
                    self.check_guards(&step)?;
                }
            }
            step.mark == Mark::Begun && self.can_skip(&step)
        };
        if !is_done {
            // Note whether the PBX works before it is first interrupted. `may_stay_down` needs that afterwards.
            if self.is_first_interruption(&step) && self.procedure.was_working.is_none() {
                self.procedure.was_working = Some(!matches!(self.system.check(&Check::Working), State::Failed(_)));
            }
            self.procedure.steps[index].mark = Mark::Begun;
            // Save the mark before acting. Before the point of no return, a later run must know of every step that it
            // has to undo, so a failed save fails the step. After that point, the work goes on regardless.
            if let Err(error) = self.system.save(Some(self.procedure))
                && !observed.is_committed
            {
                self.procedure.steps[index].mark = step.mark;
                return Err(error);
            }
            let total = self.procedure.steps.len();
            let title = format!("{} (step {} of {total}).", step.title, index + 1);
            if step.is_minor {
                self.system.say_briefly(&title);
            } else if !step.is_silent {
                self.system.say(&title);
            }
            step.actions.iter().try_for_each(|action| self.system.act(action))?;
            if let Some(evidence) = &step.evidence {
                match self.wait_for(evidence, step.patience(), Some(index)) {
                    Err(error) if self.is_cancelled(index) => return Err(error),
                    Err(_) if step.is_optional => {}
                    Err(error) if self.may_stay_down(evidence) => self.system.say(&format!(
                        "WARNING: the PBX did not work before, and does not work now: {error:#}."
                    )),
                    waited => waited?,
                }
            }
        }
        self.procedure.steps[index].mark = Mark::Done;
        if self.absent.is_empty() {
            self.procedure.failure = None;
        }
        // A step can be repeated, so a failure to save its completion only costs time.
        let _ = self.system.save(Some(self.procedure));
        Ok(())
    }

    /// Returns true if this evidence requires a serving PBX, although the PBX did not work before the procedure either.
    /// Success and undo only promise that the PBX is at least as it was.
    fn may_stay_down(&self, evidence: &Check) -> bool {
        *evidence == Check::Serving && self.procedure.was_working == Some(false)
    }

    /// Undoes one step, and waits for the evidence of the undo. It goes on even if the record cannot be saved.
    fn undo(&mut self, index: usize) -> Result<()> {
        self.undo_because(ABORTED);
        let step = self.procedure.steps[index].clone();
        if !step.undo.is_empty() {
            let _ = self.system.save(Some(self.procedure));
            self.system.say(&format!("Undoing step {}: {}.", index + 1, step.title));
            step.undo.iter().try_for_each(|action| self.system.act(action))?;
        }
        if let Some(evidence) = step
            .undo_evidence
            .as_ref()
            .filter(|evidence| !self.may_stay_down(evidence))
        {
            self.wait_for(evidence, Step::PATIENCE, None)?;
        }
        self.procedure.steps[index].mark = Mark::New;
        Ok(())
    }

    /// Polls the evidence until it holds. Fails if it has failed for good or has stalled for `patience`. With the
    /// `index` of a step, an operator's request that ends this step also ends the wait.
    fn wait_for(&mut self, evidence: &Check, patience: Duration, index: Option<usize>) -> Result<()> {
        let began = self.system.now();
        let mut waiter = Waiter::for_start(patience);
        // A short-lived state, such as that of a node that restarts, is expected and is shown only briefly. This holds
        // that line and when it appeared, so that it can be printed permanently if the state lasts.
        let mut brief_line: Option<(Duration, String)> = None;
        loop {
            let state = self.system.check(evidence);
            let now = self.system.now();
            if let Some(line) = waiter.news(&state) {
                brief_line = self.system.say_briefly(&line).then_some((now, line));
            }
            if let Some((_, line)) = brief_line.take_if(|(since, _)| now >= *since + BRIEF_LINE_FOR) {
                self.system.say(&line);
            }
            match waiter
                .step(self.system.now().saturating_sub(began), state)
                .transpose()?
            {
                Some(what) if what.is_empty() => return Ok(()),
                Some(what) => {
                    self.system.say(&what);
                    return Ok(());
                }
                None if index.is_some_and(|index| self.is_cancelled(index)) => return Err(anyhow!(ABORTED)),
                None => self.system.pause(POLL),
            }
        }
    }
}

pub(crate) const ABORTED: &str = "it was aborted";
