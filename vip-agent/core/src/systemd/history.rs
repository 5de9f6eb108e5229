//! Distinguishes a requested stop or restart of one systemd service from a crash, by the order of systemd's D-Bus
//! signals. It does no I/O: the agent passes each signal to a `hear_*` method. A *job* is systemd's term for a queued
//! start, stop, restart or reload.
//!
//! 1. A job that takes a running service down is a stop. It is an update if a package's script has requested it.
//! 2. A job that is under way, or has brought the service up, is a restart.
//! 3. The jobs of this agent and those of `Restart=` are neither a stop nor a restart. The same holds for a reload and
//!    for a start that was skipped.
//! 4. A service that goes down without such a job, or during the start that a job has made, has ended without a request
//!    (`End`). That is a crash if systemd's result is a failure, unless this agent has killed the service.
//! 5. systemd merges a restart into a start that is under way, and sends no signal for that. An end during a start
//!    therefore counts only when the job ends with it, or `Restart=` acts on it.

use crate::unit::Intervention;

/// Limits the list of ends. Nobody collects the ends of a service that is not a unit, such as Docker's.
const ENDS_MAX: usize = 1000;

/// Who has asked for a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Asker {
    /// No package update is known to be behind the job.
    #[default]
    Anybody,
    /// An update is running, and nothing shows that somebody else has asked.
    Package,
    /// An update is running, but the operator's own `systemctl stop` has asked.
    Operator,
}

/// The properties of a service that tell how its last run has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceResult {
    /// The property `Result`, such as `success`, `exit-code` or `signal`.
    pub result: String,
    /// The exit code or the signal of the main process. It is 0 if another command of the service has failed.
    pub status: i32,
    /// A signal has ended the main process.
    pub is_signal: bool,
}

impl ServiceResult {
    /// Returns true for a failure, and for an end by any signal but SIGINT and SIGTERM. The result alone is not enough,
    /// because systemd also reports a success for SIGHUP, SIGPIPE and any end of a command that begins with `-`.
    fn is_crash(&self) -> bool {
        const SIGINT: i32 = 2;
        const SIGTERM: i32 = 15;
        self.result != "success" || (self.is_signal && ![SIGINT, SIGTERM].contains(&self.status))
    }

    fn describe(&self) -> String {
        match (self.result.as_str(), self.status) {
            ("success" | "exit-code" | "signal" | "core-dump", signal) if self.is_signal => {
                format!("was ended by signal {signal}")
            }
            ("success", _) => "has exited".to_owned(),
            ("exit-code", code @ 1..) => format!("has exited with code {code}"),
            (result, _) => format!("has failed with the result `{result}`"),
        }
    }
}

/// An end of the service that nobody has requested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    pub is_crash: bool,
    /// How the service has ended, as the rest of a sentence that begins with its name.
    pub what: String,
    /// The `InvocationID` of the run that has ended, in hexadecimal.
    pub invocation: String,
}

#[derive(Debug, Clone, Copy)]
struct Job {
    id: u32,
    asker: Asker,
    /// The service was down when the job began.
    found_it_down: bool,
    /// The service has had no process at some time during this job, so the job can only be starting it now.
    has_seen_it_dead: bool,
    is_reload: bool,
    is_skipped: bool,
}

/// What the signals so far have shown about one service.
#[derive(Debug, Default)]
pub struct History {
    /// `None` until the state is known.
    state: Option<State>,
    /// The service has crashed, and systemd is starting it again.
    is_recovering: bool,
    /// The service has not been up all the time since the last job began. A reload leaves it up.
    was_interrupted: bool,
    job: Option<Job>,
    /// The id of the last job that counts as an intervention, and what it has done.
    outcome: Option<(u32, Intervention)>,
    /// Rises when the service begins to start, and again when it becomes active. One start can therefore count twice.
    pub starts: u64,
    /// The last job that found the service down and left it so, until it is taken.
    pub idle_job: Option<u32>,
    /// The service is neither down nor waiting for its `RestartSec=`.
    is_alive: bool,
    /// This agent has killed the present run.
    is_killed: bool,
    result: ServiceResult,
    invocation: String,
    /// The property `NRestarts`.
    restart_count: u32,
    /// The service was alive when the signals were interrupted, and its count of restarts has not been heard since.
    may_have_missed_end: bool,
    /// An end during a job that was starting the service.
    unconfirmed_end: Option<End>,
    /// The ends that have not been taken yet.
    ends: Vec<End>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Down,
    Changing,
    Up,
}

impl History {
    /// Starts from a state and a job that were read from systemd, unless a signal has already reported the state.
    pub fn adopt(&mut self, state: &str, detail: &str, job: Option<u32>) {
        if self.state.is_none() {
            self.hear_state(state, detail);
            if let Some(id) = job {
                self.hear_job(id, Asker::Anybody);
            }
        }
    }

    pub fn is_up(&self) -> bool {
        self.state == Some(State::Up)
    }

    pub fn is_known(&self) -> bool {
        self.state.is_some()
    }

    /// Notes that signals may have been missed.
    pub fn interrupt(&mut self) {
        self.state = None;
        self.job = None;
        self.may_have_missed_end |= std::mem::take(&mut self.is_alive);
    }

    /// Notes how the last run has ended. systemd sends this before the change of state that it explains.
    pub fn hear_result(&mut self, result: ServiceResult) {
        self.result = result;
    }

    pub fn hear_invocation(&mut self, invocation: String) {
        self.invocation = invocation;
    }

    /// Notes the property `NRestarts`, which is the only trace of a crash whose signals were missed.
    pub fn hear_restart_count(&mut self, count: u32) {
        if std::mem::take(&mut self.may_have_missed_end) {
            for _ in self.restart_count..count {
                self.ends.push(End {
                    is_crash: true,
                    what: "was restarted by systemd".to_owned(),
                    invocation: self.invocation.clone(),
                });
            }
        }
        self.restart_count = count;
    }

    /// Call this before the agent kills the service, which systemd cannot tell from a crash.
    pub fn expect_kill(&mut self) {
        self.is_killed = true;
    }

    pub fn take_ends(&mut self) -> Vec<End> {
        std::mem::take(&mut self.ends)
    }

    /// Applies rules 4 and 5.
    fn follow_life(&mut self, state: &str, detail: &str) {
        // With `RestartMode=direct`, a crashed service goes straight to `auto-restart`.
        let awaits_restart = detail.starts_with("auto-restart");
        let is_alive = !super::is_down(state) && !awaits_restart;
        let was_alive = std::mem::replace(&mut self.is_alive, is_alive);
        if is_alive {
            self.is_killed &= was_alive;
            self.unconfirmed_end = None;
            return;
        }
        let is_requested = self.job.is_some_and(|job| !job.has_seen_it_dead && !job.is_reload);
        if let Some(job) = &mut self.job {
            job.has_seen_it_dead = true;
        }
        let is_skipped = self.result.result == "exec-condition";
        if was_alive && !is_requested && !is_skipped && !self.is_killed {
            self.unconfirmed_end = Some(End {
                is_crash: self.result.is_crash(),
                what: self.result.describe(),
                invocation: self.invocation.clone(),
            });
        }
        if self.job.is_none() || awaits_restart {
            self.confirm_end();
        }
    }

    fn confirm_end(&mut self) {
        if let Some(end) = self.unconfirmed_end.take()
            && self.ends.len() < ENDS_MAX
        {
            self.ends.push(end);
        }
    }

    /// Notes the properties `ActiveState` and `SubState`.
    pub fn hear_state(&mut self, state: &str, detail: &str) {
        if let Some(job) = &mut self.job {
            job.is_reload |= state == "reloading";
        }
        self.follow_life(state, detail);
        let state = match state {
            _ if super::is_down(state) => State::Down,
            _ if super::is_up(state) => State::Up,
            _ => State::Changing,
        };
        self.is_recovering |= detail.starts_with("auto-restart");
        self.was_interrupted |= state != State::Up;
        if state != State::Down {
            self.outcome.take_if(|(_, outcome)| *outcome != Intervention::Restart);
        }
        let is_start = state != State::Down
            && (self.state == Some(State::Down) || (state == State::Up && self.state == Some(State::Changing)));
        self.starts += u64::from(is_start);
        self.state = Some(state);
    }

    /// Notes that a job has begun.
    pub fn hear_job(&mut self, id: u32, asker: Asker) {
        self.was_interrupted = self.state != Some(State::Up);
        let found_it_down = self.state == Some(State::Down);
        self.job = Some(Job {
            id,
            asker,
            found_it_down,
            has_seen_it_dead: !self.is_alive,
            is_reload: false,
            is_skipped: false,
        });
    }

    /// Notes that the start of the present job has been skipped.
    pub fn hear_skip(&mut self) {
        if let Some(job) = &mut self.job {
            job.is_skipped = true;
        }
    }

    pub fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    /// Notes that a job has ended with this result, and applies rules 1 to 3 to it.
    pub fn hear_end(&mut self, id: u32, result: &str) {
        let Some(job) = self.job.take_if(|job| job.id == id) else {
            return;
        };
        if result == "canceled" || job.is_skipped {
            self.unconfirmed_end = None;
        }
        self.confirm_end();
        let is_done = result == "done";
        let is_recovery = std::mem::take(&mut self.is_recovering);
        let outcome = match (self.state, job.asker) {
            (Some(State::Down), _) if job.is_skipped => return,
            (Some(State::Down), Asker::Operator) if is_done => Intervention::Stop(id.into()),
            (Some(State::Down), asker) if job.found_it_down => {
                self.idle_job = (is_done && asker == Asker::Anybody).then_some(id);
                return;
            }
            (Some(State::Down), _) if job.is_reload => return,
            (Some(State::Down), Asker::Package) if is_done || !is_recovery => Intervention::Update,
            (Some(State::Down), _) if is_done => Intervention::Stop(id.into()),
            (Some(State::Up), _) if self.was_interrupted && !is_recovery => Intervention::Restart,
            _ => return,
        };
        self.outcome = Some((id, outcome));
    }

    pub fn job(&self) -> Option<u32> {
        self.job.map(|job| job.id)
    }

    /// Returns the job that has stopped the service, whoever has asked for it.
    pub fn stopped_by(&self) -> Option<u32> {
        let (id, outcome) = self.outcome.filter(|_| self.job.is_none())?;
        matches!(outcome, Intervention::Stop(_)).then_some(id)
    }

    /// Returns the latest intervention, unless `is_own` is true for its job. A restart that has ended is reported once.
    pub fn report(&mut self, is_own: impl Fn(u32) -> bool) -> Option<Intervention> {
        let restarted = self.outcome.take_if(|(_, outcome)| *outcome == Intervention::Restart);
        let under_way = self.job().filter(|_| self.was_interrupted && !self.is_recovering);
        let latest = under_way
            .map(|id| (id, Intervention::Restart))
            .or(restarted)
            .or(self.outcome);
        latest.filter(|(id, _)| !is_own(*id)).map(|(_, outcome)| outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Intervention::{Restart, Stop, Update};

    /// Plays signals on a running service, and returns what each `?` reports. Job 9 is the agent's own.
    fn play_on(history: &mut History, signals: &str) -> Vec<Option<Intervention>> {
        let mut reports = Vec::new();
        history.adopt("active", "running", None);
        for word in signals.split(' ') {
            match word.split_once(':').map(|(kind, id)| (kind, id.parse().unwrap())) {
                Some(("job", id)) => history.hear_job(id, Asker::Anybody),
                Some(("package", id)) => history.hear_job(id, Asker::Package),
                Some(("operator", id)) => history.hear_job(id, Asker::Operator),
                Some(("restarts", count)) => history.hear_restart_count(count),
                Some((result, id)) => history.hear_end(id, result),
                None if word == "?" => reports.push(history.report(|id| id == 9)),
                None if word == "skip" => history.hear_skip(),
                None if word == "kill" => history.expect_kill(),
                None if word == "gap" => history.interrupt(),
                None if word == "auto-restart" => history.hear_state("activating", word),
                None if word.starts_with('=') => history.hear_result(ServiceResult {
                    result: word[1..].to_owned(),
                    ..ServiceResult::default()
                }),
                None => history.hear_state(word, ""),
            }
        }
        reports
    }

    fn play(signals: &str) -> Vec<Option<Intervention>> {
        play_on(&mut History::default(), signals)
    }

    #[test]
    fn only_an_end_that_nobody_has_requested_is_recorded() {
        const CRASH: bool = true;
        const EXIT: bool = false;
        for (signals, expected) in [
            (
                "=signal failed auto-restart job:1 inactive activating active done:1",
                &[CRASH][..],
            ),
            ("=signal auto-restart job:1 activating active done:1", &[CRASH]),
            ("=success inactive auto-restart", &[EXIT]),
            (
                "=signal failed auto-restart job:1 activating failed failed:1",
                &[CRASH, CRASH],
            ),
            ("job:1 reloading =core-dump failed failed:1", &[CRASH]),
            // A stop that fails is still requested, but the failure of the start that follows is not.
            ("job:1 deactivating =timeout failed done:1", &[]),
            (
                "job:1 deactivating =timeout failed activating =exit-code failed failed:1",
                &[CRASH],
            ),
            (
                "job:1 deactivating inactive activating =exec-condition inactive done:1",
                &[],
            ),
            ("kill =signal failed job:9 activating active done:9 failed", &[CRASH]),
            ("restarts:2 gap active restarts:2 restarts:3", &[]),
            ("restarts:2 gap active restarts:3", &[CRASH]),
            // A restart has joined the start that follows a crash.
            (
                "=signal failed auto-restart job:1 activating deactivating =success inactive activating active done:1",
                &[CRASH],
            ),
        ] {
            let mut history = History::default();
            play_on(&mut history, signals);
            let ends: Vec<bool> = history.take_ends().iter().map(|end| end.is_crash).collect();
            assert_eq!(ends, expected, "{signals}");
        }
    }

    #[test]
    fn a_signal_is_a_crash_even_if_systemd_reports_a_success_unless_it_asks_for_a_stop() {
        for (result, signal, is_crash) in [("success", 13, true), ("exit-code", 9, true), ("success", 15, false)] {
            let result = ServiceResult {
                result: result.to_owned(),
                status: signal,
                is_signal: true,
            };
            assert_eq!(result.is_crash(), is_crash, "{result:?}");
            assert_eq!(result.describe(), format!("was ended by signal {signal}"));
        }
    }

    #[test]
    fn requests_are_told_from_crashes() {
        for (signals, expected) in [
            (
                "job:1 deactivating ? inactive done:1 ? ?",
                &[Some(Restart), Some(Stop(1)), Some(Stop(1))][..],
            ),
            (
                "job:1 deactivating failed done:1 job:2 activating active done:2 ? ?",
                &[Some(Restart), None],
            ),
            (
                "job:1 deactivating inactive ? activating failed failed:1 ?",
                &[Some(Restart), None],
            ),
            ("job:9 deactivating ? inactive done:9 ?", &[None, None]),
            ("job:1 reloading ? active done:1 ?", &[None, None]),
            ("job:1 reloading inactive done:1 ?", &[None]),
            ("job:1 deactivating inactive skip done:1 ?", &[None]),
            // A crash, a kill, and a later job that finds nothing to stop.
            ("failed ? job:1 done:1 ?", &[None, None]),
            (
                "auto-restart ? job:1 inactive activating ? active done:1 ?",
                &[None, None, None],
            ),
            ("auto-restart job:1 inactive done:1 ?", &[Some(Stop(1))]),
            (
                "package:1 deactivating inactive done:1 ? operator:2 done:2 ?",
                &[Some(Update), Some(Stop(2))],
            ),
            (
                "job:1 deactivating inactive done:1 package:2 done:2 ?",
                &[Some(Stop(1))],
            ),
        ] {
            assert_eq!(play(signals), expected, "{signals}");
        }
    }
}
