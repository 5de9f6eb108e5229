//! Tells a requested stop or restart of one service from a crash, by the order of systemd's signals. It does no I/O.
//!
//! 1. A job that takes a running service down is a stop, or an update's if a package's script has asked for it.
//! 2. A job that is under way, or has brought the service up, is a restart.
//! 3. The jobs of this agent and those of `Restart=` are neither, and nor is a reload or a start that was skipped.

use crate::unit::Intervention;

/// Who has asked for a job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Asker {
    #[default]
    Anybody,
    /// An update is running, and nothing shows that somebody else has asked.
    Package,
    /// An update is running, but the operator's own `systemctl stop` has asked.
    Operator,
}

#[derive(Debug, Clone, Copy)]
struct Job {
    id: u32,
    asker: Asker,
    found_it_down: bool,
    is_reload: bool,
    is_skipped: bool,
}

#[derive(Debug, Default)]
pub struct History {
    /// `None` until the state is known.
    state: Option<State>,
    /// The service has crashed, and systemd is starting it again.
    is_recovering: bool,
    /// The service has not been up all the time since the last job began. A reload leaves it up.
    was_interrupted: bool,
    job: Option<Job>,
    /// The last job that counts as an intervention.
    outcome: Option<(u32, Intervention)>,
    /// How often the service has begun to start.
    pub starts: u64,
    /// The last job that found the service down and left it so, until it is taken.
    pub idle_job: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Down,
    Changing,
    Up,
}

impl History {
    /// Takes over what was read before any signal came.
    pub fn adopt(&mut self, state: &str, detail: &str, job: Option<u32>) {
        if self.state.is_none() {
            self.hear_state(state, detail);
            job.into_iter().for_each(|id| self.hear_job(id, Asker::Anybody));
        }
    }

    pub fn is_up(&self) -> bool {
        self.state == Some(State::Up)
    }

    pub fn is_known(&self) -> bool {
        self.state.is_some()
    }

    /// Signals may have been missed.
    pub fn interrupt(&mut self) {
        (self.state, self.job) = (None, None);
    }

    pub fn hear_state(&mut self, state: &str, detail: &str) {
        if let Some(job) = &mut self.job {
            job.is_reload |= state == "reloading";
        }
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

    pub fn hear_job(&mut self, id: u32, asker: Asker) {
        self.was_interrupted = self.state != Some(State::Up);
        let found_it_down = self.state == Some(State::Down);
        self.job = Some(Job {
            id,
            asker,
            found_it_down,
            is_reload: false,
            is_skipped: false,
        });
    }

    pub fn hear_skip(&mut self) {
        if let Some(job) = &mut self.job {
            job.is_skipped = true;
        }
    }

    pub fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    pub fn hear_end(&mut self, id: u32, result: &str) {
        let Some(job) = self.job.take_if(|job| job.id == id) else {
            return;
        };
        let (is_done, is_recovery) = (result == "done", std::mem::take(&mut self.is_recovering));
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

    /// A restart that has ended is reported once.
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
    fn play(signals: &str) -> Vec<Option<Intervention>> {
        let (mut history, mut reports) = (History::default(), Vec::new());
        history.adopt("active", "running", None);
        for word in signals.split(' ') {
            match word.split_once(':').map(|(kind, id)| (kind, id.parse().unwrap())) {
                Some(("job", id)) => history.hear_job(id, Asker::Anybody),
                Some(("package", id)) => history.hear_job(id, Asker::Package),
                Some(("operator", id)) => history.hear_job(id, Asker::Operator),
                Some((result, id)) => history.hear_end(id, result),
                None if word == "?" => reports.push(history.report(|id| id == 9)),
                None if word == "skip" => history.hear_skip(),
                None if word == "auto-restart" => history.hear_state("activating", word),
                None => history.hear_state(word, ""),
            }
        }
        reports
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
