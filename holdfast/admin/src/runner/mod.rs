//! Runs a procedure, which is a list of steps. `next`, `takeover` and `hang` have the rules, and a `System` does the
//! work.

pub(crate) mod hang;
mod next;
mod step;
mod takeover;

use std::time::Duration;

use anyhow::{Result, anyhow};
use holdfast_host::procedures::Request;

use self::next::{Next, Seen, next};
pub(crate) use self::step::{Action, Check, Effect, Mark, Procedure, Step};
pub(crate) use self::takeover::KnownEnd;
use self::takeover::Takeover;
use crate::outcome::{State, Waiter};

const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A wait for a guard is shown only after this long, and no more often.
const QUIET_FOR: Duration = Duration::from_secs(5);
const PASSES_WITHIN: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

/// The cluster and its machines, or a model of them.
pub(crate) trait System {
    /// Whatever cannot be read gives `State::Stalled` or `State::Failed`.
    fn check(&mut self, check: &Check) -> State;
    fn act(&mut self, action: &Action) -> Result<()>;
    /// Makes the progress durable. `None` removes it, and records the procedure's end.
    fn save(&mut self, procedure: Option<&Procedure>) -> Result<()>;
    fn known_end(&mut self) -> KnownEnd;
    fn request(&mut self) -> Option<Request>;
    fn withdraw_request(&mut self);
    fn now(&self) -> Duration;
    fn pause(&mut self, time: Duration);
    fn say(&mut self, line: &str);
    /// Shows a line until the next one replaces it, and returns true. Without a terminal, it prints the line and returns false.
    fn say_briefly(&mut self, line: &str) -> bool {
        self.say(line);
        false
    }
    /// Gives the operator a last chance to cancel, before the first step that interrupts calls. Returns true if that
    /// has taken time.
    fn warn_of_interruption(&mut self) -> bool {
        false
    }
}

/// An action returns this if the rest of the work has passed to another node, so that nothing is left to do here.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Superseded(pub(crate) String);

#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    Finished,
    /// It had ended before, so nothing was done.
    Outdated,
    /// The service is as it should be. Some steps wait for a node, for this reason.
    Postponed(String),
    Undone(String),
    /// It ended after the point of no return, without its remaining steps.
    GivenUp(String),
    /// Neither the work nor its undoing could be completed. The progress stays.
    Unfinished(String),
}

/// Returns every obstacle to the steps that remain. It waits up to `patience` for those that may be temporary.
pub(crate) fn obstacles(system: &mut dyn System, procedure: &Procedure, patience: Duration) -> Vec<String> {
    // A step that can be left for later keeps nothing else from beginning.
    let remaining = procedure
        .steps
        .iter()
        .filter(|step| step.mark != Mark::Done && step.node.is_none());
    unmet(system, remaining.flat_map(|step| &step.guards), patience)
}

fn unmet<'a>(system: &mut dyn System, guards: impl Iterator<Item = &'a Check>, patience: Duration) -> Vec<String> {
    let mut open = Vec::new();
    for guard in guards {
        if !open.contains(&guard) {
            open.push(guard);
        }
    }
    let (deadline, mut shown, mut quiet_until) = (system.now() + patience, String::new(), system.now() + QUIET_FOR);
    loop {
        let (mut found, mut may_pass) = (Vec::new(), true);
        open.retain(|guard| {
            let state = system.check(guard);
            may_pass &= !matches!(state, State::Failed(_));
            let why = state.obstacle().filter(|why| !found.iter().any(|it| it == why));
            found.extend(why.map(str::to_owned));
            state.obstacle().is_some()
        });
        if found.is_empty() || !may_pass || system.now() >= deadline {
            return found;
        }
        if system.now() >= quiet_until && std::mem::replace(&mut shown, found[0].clone()) != found[0] {
            quiet_until = system.now() + QUIET_FOR;
            system.say(&format!("Waiting: {shown}"));
        }
        system.pause(POLL);
    }
}

pub(crate) struct Runner<'a> {
    system: &'a mut dyn System,
    procedure: &'a mut Procedure,
    /// The nodes whose steps are left for a later run.
    absent: Vec<usize>,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(system: &'a mut dyn System, procedure: &'a mut Procedure) -> Self {
        Self {
            system,
            procedure,
            absent: Vec::new(),
        }
    }

    /// Goes on with a procedure that another process has left.
    pub(crate) fn take_over(mut self) -> Outcome {
        let (known, is_committed) = (self.system.known_end(), self.is_committed());
        match takeover::decide(self.procedure.id, known, self.procedure.without_quorum(), is_committed) {
            Takeover::Drop => return self.end(Outcome::Outdated),
            Takeover::Continue => {}
            Takeover::Undo(why) => self.undo_because(&why),
            // Giving up does nothing, so it needs no quorum.
            Takeover::Wait(_) if next(&self.procedure.steps.clone(), &self.observe()) == Next::GiveUp => {}
            Takeover::Wait(why) => {
                let why = format!("only a quorum can tell whether it has ended already, but {why}");
                return self.end(Outcome::Unfinished(why));
            }
        }
        if !is_committed {
            if !self.procedure.has_interrupted() {
                self.undo_because("its command has ended before it interrupted anything");
            }
            let steps = self.procedure.steps.iter_mut();
            for step in steps.filter(|step| step.is_volatile && step.mark == Mark::Done) {
                step.mark = Mark::Begun;
            }
        }
        self.run()
    }

    pub(crate) fn run(mut self) -> Outcome {
        let mut failures = 0;
        loop {
            let seen = self.observe();
            let outcome = match next(&self.procedure.steps, &seen) {
                Next::Do(index) => match self.perform(index, &seen) {
                    Ok(()) => {
                        failures = 0;
                        continue;
                    }
                    Err(error) if error.is::<Superseded>() => Outcome::GivenUp(format!("{error:#}")),
                    Err(error) => {
                        failures += 1;
                        match self.fail(index, format!("{error:#}"), failures) {
                            Some(outcome) => outcome,
                            None => continue,
                        }
                    }
                },
                Next::Undo(index) => match self.undo(index) {
                    Ok(()) => continue,
                    Err(error) if error.is::<Superseded>() => Outcome::GivenUp(format!("{error:#}")),
                    Err(error) => Outcome::Unfinished(format!("{}, and undoing it failed: {error:#}", self.cause())),
                },
                Next::Finished => Outcome::Finished,
                Next::Postponed => Outcome::Postponed(self.procedure.failure.clone().unwrap_or_default()),
                Next::Undone => Outcome::Undone(self.cause()),
                Next::GiveUp => Outcome::GivenUp(ABORTED.to_owned()),
            };
            return self.end(outcome);
        }
    }

    fn end(self, outcome: Outcome) -> Outcome {
        if let Outcome::Unfinished(why) | Outcome::Postponed(why) = &outcome {
            self.procedure.failure = Some(why.clone());
            let _ = self.system.save(Some(self.procedure));
        } else if let Err(error) = self.system.save(None) {
            return Outcome::Unfinished(format!("{error:#}"));
        }
        outcome
    }

    /// Decides what follows a step that has failed. It returns nothing if the run goes on.
    fn fail(&mut self, index: usize, why: String, failures: usize) -> Option<Outcome> {
        if !self.is_committed() {
            self.undo_because(&why);
        } else if let Some(node) = self.procedure.steps[index].node {
            self.system.say(&format!("This is left for later: {why}"));
            self.absent.push(node);
            self.procedure.failure = Some(why);
        } else if failures > self.procedure.steps[index].retries && !self.is_withdrawn(index) {
            return Some(Outcome::Unfinished(why));
        } else {
            self.system.pause(RETRY_AFTER);
        }
        None
    }

    fn undo_because(&mut self, why: &str) {
        self.procedure.undo_because.get_or_insert_with(|| why.to_owned());
    }

    fn cause(&self) -> String {
        self.procedure.undo_because.as_deref().unwrap_or(ABORTED).to_owned()
    }

    pub(crate) fn is_committed(&mut self) -> bool {
        // An undo that has begun is completed, and what cannot be observed counts as not having happened.
        let may_have_passed = self.procedure.undo_because.is_none();
        for step in self
            .procedure
            .steps
            .iter_mut()
            .filter(|it| may_have_passed && it.mark == Mark::Begun)
        {
            if let Some(check) = step
                .commits
                .as_mut()
                .filter(|it| self.system.check(it).obstacle().is_none())
            {
                *check = Check::Always;
            }
        }
        self.procedure.is_committed()
    }

    fn observe(&mut self) -> Seen {
        let (is_committed, is_down) = (self.is_committed(), self.procedure.is_down());
        // An abort that came too late must not take effect once the PBX has started.
        if is_committed && is_down {
            self.system.withdraw_request();
        }
        Seen {
            is_committed,
            has_failed: self.procedure.undo_because.is_some(),
            is_down,
            request: self.system.request(),
            absent: self.absent.clone(),
        }
    }

    /// Returns true if a request has ended this step.
    fn is_withdrawn(&mut self, index: usize) -> bool {
        self.system.request().is_some() && {
            let seen = self.observe();
            next(&self.procedure.steps, &seen) != Next::Do(index)
        }
    }

    fn is_evident(&mut self, step: &Step) -> bool {
        let evidence = step.evidence.as_ref().filter(|_| step.is_skipped_if_evident);
        evidence.is_some_and(|evidence| self.system.check(evidence).obstacle().is_none())
    }

    fn check_guards(&mut self, step: &Step) -> Result<()> {
        // Hours may have passed since the guards were first checked.
        let found = match step.interrupts() && !self.procedure.has_interrupted() {
            true => obstacles(self.system, self.procedure, step.patience()),
            false => unmet(self.system, step.guards.iter(), step.patience()),
        };
        anyhow::ensure!(found.is_empty(), "{}", found.join("\n"));
        Ok(())
    }

    fn perform(&mut self, index: usize, seen: &Seen) -> Result<()> {
        let step = self.procedure.steps[index].clone();
        // What an earlier run has begun may come to its end while the guards are awaited.
        let is_done = self.is_evident(&step) || {
            // The guards of the point of no return are the conditions for passing it, and hold up nothing afterwards.
            if !seen.is_committed || self.procedure.steps[index..].iter().all(|it| it.commits.is_none()) {
                self.check_guards(&step)?;
                if step.interrupts() && !self.procedure.has_interrupted() && self.system.warn_of_interruption() {
                    self.check_guards(&step)?;
                }
            }
            step.mark == Mark::Begun && self.is_evident(&step)
        };
        if !is_done {
            if step.interrupts() && !self.procedure.has_interrupted() && self.procedure.was_working.is_none() {
                self.procedure.was_working = Some(!matches!(self.system.check(&Check::Working), State::Failed(_)));
            }
            self.procedure.steps[index].mark = Mark::Begun;
            // Before the point of no return, nothing is done that a later run would not know of.
            if let (Err(error), false) = (self.system.save(Some(self.procedure)), seen.is_committed) {
                self.procedure.steps[index].mark = step.mark;
                return Err(error);
            }
            let total = self.procedure.steps.len();
            let title = format!("{} (step {} of {total}).", step.title, index + 1);
            if step.is_minor {
                self.system.say_briefly(&title);
            } else {
                self.system.say(&title);
            }
            step.actions.iter().try_for_each(|action| self.system.act(action))?;
            if let Some(evidence) = &step.evidence {
                match self.wait_for(evidence, step.patience(), Some(index)) {
                    Err(error) if self.is_withdrawn(index) => return Err(error),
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
        // The step can be repeated, so losing this costs only time.
        let _ = self.system.save(Some(self.procedure));
        Ok(())
    }

    /// Success and undo mean that the PBX is at least as it was before.
    fn may_stay_down(&self, evidence: &Check) -> bool {
        *evidence == Check::Serving && self.procedure.was_working == Some(false)
    }

    /// The undoing goes on even if the progress cannot be saved.
    fn undo(&mut self, index: usize) -> Result<()> {
        self.undo_because(ABORTED);
        let step = self.procedure.steps[index].clone();
        if !step.undo.is_empty() {
            let _ = self.system.save(Some(self.procedure));
            self.system.say(&format!("Undoing step {}: {}.", index + 1, step.title));
            step.undo.iter().try_for_each(|action| self.system.act(action))?;
        }
        if let Some(evidence) = step.undo_evidence.as_ref().filter(|it| !self.may_stay_down(it)) {
            self.wait_for(evidence, Step::PATIENCE, None)?;
        }
        self.procedure.steps[index].mark = Mark::New;
        Ok(())
    }

    /// A request can end the wait for the step with this index.
    fn wait_for(&mut self, evidence: &Check, patience: Duration, index: Option<usize>) -> Result<()> {
        let (began, mut waiter) = (self.system.now(), Waiter::for_start(patience));
        // A state that passes quickly is expected, such as that of a node that restarts. One that lasts stays on the screen.
        let mut passing: Option<(Duration, String)> = None;
        loop {
            let state = self.system.check(evidence);
            let now = self.system.now();
            if let Some(line) = waiter.news(&state) {
                passing = self.system.say_briefly(&line).then_some((now, line));
            }
            if let Some((_, line)) = passing.take_if(|(since, _)| now >= *since + PASSES_WITHIN) {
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
                None if index.is_some_and(|index| self.is_withdrawn(index)) => return Err(anyhow!(ABORTED)),
                None => self.system.pause(POLL),
            }
        }
    }
}

pub(crate) const ABORTED: &str = "it was aborted";
