//! One service as systemd runs it, with the signals that systemd sends about it.

use super::Random;
use crate::systemd::{Asker, History, Reading, ServiceResult};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restart {
    No,
    OnFailure,
    Always,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Dead,
    Failed,
    AutoRestart,
    Starting,
    Running,
    Stopping,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobKind {
    Start,
    Stop,
    Restart,
}

#[derive(Debug, Clone, Copy)]
struct Job {
    id: u32,
    kind: JobKind,
    /// A start waits for its permit until then.
    permit_at: u64,
}

pub(super) struct Service {
    restart: Restart,
    restart_ms: u64,
    permit_ms: u64,
    stop_ms: u64,
    /// `Type=simple` is active as soon as it has a process, and `Type=notify` when the program is ready.
    is_simple: bool,
    /// Since version 254, `Restart=` queues a start instead of a restart.
    is_new_systemd: bool,
    pub(super) start_ms: u64,
    /// systemd reports the start this long after the program has begun to answer, as with Debian's PostgreSQL.
    reported_after_ms: u64,
    pub(super) dies_after_ms: Option<u64>,
    pub(super) dies_orderly: bool,
    pub(super) is_frozen: bool,
    pub(super) deaths: u32,
    /// How often the agent has killed a process.
    pub(super) kills: u32,
    pub(super) history: History,
    pub(super) own_jobs: Vec<u32>,
    now: u64,
    phase: Phase,
    phase_since: u64,
    launched_at: u64,
    job: Option<Job>,
    last_job: u32,
}

impl Service {
    pub(super) fn new(random: &mut Random, restart: Restart, start_ms_max: u64) -> Self {
        let mut history = History::default();
        history.adopt("inactive", "dead", None);
        Self {
            restart,
            restart_ms: random.pick(&[100, 1000, 5000]),
            permit_ms: random.between(20, 600),
            stop_ms: random.between(20, 3000),
            is_simple: random.pick(&[true, false]),
            is_new_systemd: random.pick(&[true, false]),
            start_ms: random.between(100, start_ms_max),
            reported_after_ms: 0,
            dies_after_ms: None,
            dies_orderly: false,
            is_frozen: false,
            deaths: 0,
            kills: 0,
            history,
            own_jobs: Vec::new(),
            now: 0,
            phase: Phase::Dead,
            phase_since: 0,
            launched_at: 0,
            job: None,
            last_job: 0,
        }
    }

    pub(super) fn report_late(&mut self, after_ms: u64) {
        self.is_simple = false;
        self.reported_after_ms = after_ms;
    }

    pub(super) fn whole_start_ms(&self) -> u64 {
        self.permit_ms + self.start_ms
    }

    pub(super) fn read(&self) -> Reading {
        let (state, detail) = match self.phase {
            Phase::Dead => ("inactive", "dead"),
            Phase::Failed => ("failed", "failed"),
            Phase::AutoRestart => ("activating", "auto-restart"),
            Phase::Starting => ("activating", "start"),
            Phase::Running => ("active", "running"),
            Phase::Stopping => ("deactivating", "stop-sigterm"),
        };
        Reading {
            state: state.to_owned(),
            detail: detail.to_owned(),
            job: self.job.map(|job| job.id),
        }
    }

    fn has_process(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running | Phase::Stopping)
    }

    fn is_ready(&self) -> bool {
        self.dies_after_ms.is_none() && self.now >= self.launched_at + self.start_ms
    }

    /// Returns true if the program has its port open, even if it is frozen.
    pub(super) fn listens(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running) && self.is_ready()
    }

    pub(super) fn is_running_since(&self, time: u64) -> bool {
        self.has_process() && self.launched_at <= time
    }

    pub(super) fn crash(&mut self) {
        self.end("signal");
    }

    pub(super) fn exit(&mut self) {
        self.end("success");
    }

    /// An operator runs `systemctl restart`.
    pub(super) fn request_restart(&mut self) {
        self.queue(JobKind::Restart);
    }

    pub(super) fn start_for_agent(&mut self) {
        let id = self.queue(JobKind::Start);
        self.own_jobs.push(id);
    }

    pub(super) fn kill_for_agent(&mut self) {
        self.history.expect_kill();
        self.kills += u32::from(self.has_process());
        self.end("signal");
        let id = self.queue(JobKind::Stop);
        self.own_jobs.push(id);
    }

    /// A stop replaces a start or restart, and the reverse. Any other request joins the job without a signal.
    fn queue(&mut self, kind: JobKind) -> u32 {
        let is_stop = kind == JobKind::Stop;
        if let Some(job) = self.job.as_mut().filter(|job| (job.kind == JobKind::Stop) == is_stop) {
            if kind == JobKind::Restart {
                job.kind = kind;
            }
            return job.id;
        }
        self.finish_job("canceled");
        self.last_job += 1;
        self.job = Some(Job {
            id: self.last_job,
            kind,
            permit_at: self.now + self.permit_ms,
        });
        self.history.hear_job(self.last_job, Asker::Anybody);
        self.last_job
    }

    fn finish_job(&mut self, result: &str) {
        if let Some(job) = self.job.take() {
            self.history.hear_end(job.id, result);
        }
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.phase_since = self.now;
        let reading = self.read();
        self.history.hear_state(&reading.state, &reading.detail);
    }

    fn set_result(&mut self, result: &str) {
        self.history.hear_result(ServiceResult {
            result: result.to_owned(),
            ..ServiceResult::default()
        });
    }

    /// The process ends without a job.
    fn end(&mut self, result: &str) {
        if !self.has_process() {
            return;
        }
        let is_orderly = result == "success";
        self.is_frozen = false;
        self.set_result(result);
        self.enter(if is_orderly { Phase::Dead } else { Phase::Failed });
        self.finish_job(if is_orderly { "done" } else { "failed" });
        if self.restart == Restart::Always || (self.restart == Restart::OnFailure && !is_orderly) {
            self.enter(Phase::AutoRestart);
        }
    }

    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
        let lasted = now - self.phase_since;
        let is_dying = self.dies_after_ms.is_some_and(|after| now >= self.launched_at + after);
        let is_reported = now >= self.launched_at + self.start_ms + self.reported_after_ms;
        match (self.phase, self.job.map(|job| job.kind)) {
            (Phase::Starting | Phase::Running, Some(JobKind::Stop | JobKind::Restart)) => self.enter(Phase::Stopping),
            (Phase::Stopping, _) if lasted >= self.stop_ms => self.enter(Phase::Dead),
            (Phase::AutoRestart, Some(JobKind::Stop | JobKind::Restart)) => self.enter(Phase::Dead),
            (Phase::Dead | Phase::Failed, Some(JobKind::Stop)) => self.finish_job("done"),
            (Phase::AutoRestart, None) if lasted >= self.restart_ms => {
                self.queue(match self.is_new_systemd {
                    true => JobKind::Start,
                    false => JobKind::Restart,
                });
            }
            (Phase::Dead | Phase::Failed | Phase::AutoRestart, Some(_)) => self.launch_if_permitted(),
            (Phase::Starting | Phase::Running, _) if is_dying => {
                self.deaths += 1;
                self.end(if self.dies_orderly { "success" } else { "exit-code" });
            }
            (Phase::Starting, _) if self.is_simple || (self.is_ready() && is_reported) => {
                self.enter(Phase::Running);
                self.finish_job("done");
            }
            (Phase::Running, Some(JobKind::Start)) => self.finish_job("done"),
            _ => {}
        }
    }

    fn launch_if_permitted(&mut self) {
        let Some(job) = self.job.as_mut().filter(|job| self.now >= job.permit_at) else {
            return;
        };
        job.kind = JobKind::Start;
        self.launched_at = self.now;
        self.set_result("success");
        self.enter(Phase::Starting);
    }
}
