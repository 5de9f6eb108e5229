//! What this node reports about itself and its peers. `holdfast_health::status::assess` merges the reports of all
//! nodes.

mod configuration;
mod conflicts;
mod hold;
mod recorders;
mod replica;
mod snapshots;

use holdfast_config::version;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::absence::DISTANT_FROM;
use holdfast_health::status::words;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::View;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape;

use crate::status::Sources;

/// A past event is reported for a day, or until `holdfast clear`.
const KEPT_MS: u64 = 24 * 60 * 60 * 1000;

fn last_panic() -> Option<(Problem, u64)> {
    let (location, at_ms) = holdfast_monitoring::panics::last()?;
    let what = format!("a part of the daemon crashed at {location} and is restarted");
    Some((Problem::new(Kind::InternalError, what), at_ms))
}

/// Collects the problems of one status query.
struct Problems<'a> {
    sources: &'a Sources,
    view: &'a View,
    /// The current time on `CLOCK_BOOTTIME`.
    now_ms: u64,
    found: Vec<Problem>,
}

impl Problems<'_> {
    fn raise(&mut self, kind: Kind, what: impl Into<String>) -> &mut Problem {
        self.found.push(Problem::new(kind, what));
        self.found.last_mut().expect("a problem was just added")
    }

    /// Adds a problem with advice that is more specific than the default advice of its kind.
    fn advise(&mut self, kind: Kind, what: impl Into<String>, advice: impl Into<String>) -> &mut Problem {
        let problem = self.raise(kind, what);
        problem.advice = advice.into();
        problem
    }

    /// Converts a moment of CLOCK_BOOTTIME to wall time.
    fn to_unix_ms(&self, moment_ms: u64) -> u64 {
        unix_ms().saturating_sub(self.now_ms.saturating_sub(moment_ms))
    }

    /// Returns the wall time of a past event, or `None` if the event is too old to report or has been cleared.
    fn recent(&self, at_ms: u64) -> Option<u64> {
        let at = self.to_unix_ms(at_ms);
        (self.now_ms < at_ms + KEPT_MS && !self.sources.register.is_cleared(at)).then_some(at)
    }

    fn serves(&self) -> bool {
        matches!(self.view.role, Role::Active { .. } | Role::Suspended { .. })
    }

    fn mount(&mut self, fault: Option<(String, u64)>) {
        if let Some((why, since)) = fault {
            self.raise(Kind::MountFailed, format!("the mount failed: {why}")).since = since;
        }
        let state = self.sources.mounts.state();
        let (lost_ms, foreign) = (state.mount_lost_ms, state.foreign_mounts.clone());
        drop(state);
        if let Some(at) = lost_ms.and_then(|at_ms| self.recent(at_ms)) {
            let path = escape::path(&self.sources.local.config.mount.path);
            let what = format!("the mount was unmounted or covered while this node was active: {path}");
            self.raise(Kind::MountLost, what).since = at;
        }
        for directory in foreign.iter().map(escape::path) {
            let what =
                format!("writes to {directory} are not replicated, because another file system is mounted there");
            self.raise(Kind::ForeignMount, what).subject = directory;
        }
    }

    fn role(&mut self) {
        if let Role::Suspended { grace_until_ms, .. } = self.view.role {
            self.suspension(grace_until_ms);
        }
        if let Some(step) = &self.view.handover {
            self.raise(Kind::SwitchoverInProgress, format!("a switchover is running: {step}"));
        }
    }

    fn agent(&mut self, agent: Option<&AgentReport>, gone_unix_ms: Option<u64>) {
        if agent.is_none() && self.sources.local.needs_agent() {
            let problem = self.raise(Kind::AgentDisconnected, "vip-agent is not connected");
            problem.since = gone_unix_ms.unwrap_or(0);
        }
        self.found.extend(self.sources.agent.state().differences.clone());
        self.found.extend(self.sources.agent.state().server_problem.clone());
        let failure = self.sources.agent.state().image_failure.clone();
        self.found
            .extend(failure.map(|what| Problem::new(Kind::ImageCopyFailed, what)));
        self.found.extend(self.sources.agent.state().file_problems.clone());
        let differences = self.sources.agent.compared_differences();
        if !differences.is_empty() {
            let what = format!("software differs from the active node: {}", differences.join("; "));
            self.raise(Kind::SoftwareDiffers, what);
        }
    }

    fn dropped_log_lines(&mut self, agent: Option<&AgentReport>) {
        let count = log_lines_dropped(agent);
        let condition = (count > 0).then(|| (count.to_string(), 0));
        let onset = self.sources.memory.dropped_lines.observe(self.now_ms, condition);
        let last_drop_ms = onset.into_values().next().map(|onset| self.now_ms - onset.age_ms);
        if last_drop_ms.and_then(|at_ms| self.recent(at_ms)).is_some() {
            let what = format!(
                "the journal stalled, and {} had to be dropped",
                words::count(count, "log line")
            );
            self.raise(Kind::LogLinesDropped, what);
        }
    }

    fn version(&mut self, agent: Option<&AgentReport>) {
        let running = version::full();
        if version::is_replaced() {
            self.raise(
                Kind::RestartPending,
                format!("a new package is installed, but {running} is still running"),
            );
        } else if agent.is_some_and(|agent| agent.version != running) {
            self.raise(
                Kind::RestartPending,
                format!("the daemon is {running}, but vip-agent has another version"),
            );
        }
    }

    fn panics(&mut self) {
        if let Some((problem, at_ms)) = last_panic()
            && let Some(since) = self.recent(at_ms)
        {
            self.found.push(problem.since(since));
        }
    }

    fn replication(&mut self) {
        let (sources, view) = (self.sources, self.view);
        for (id, peer) in &view.peers {
            let name = sources.local.name_of(*id);
            if let Some((why, since_ms)) = peer
                .down
                .as_ref()
                .filter(|_| !sources.local.live.current().is_removed(&name))
            {
                let (what, since) = (format!("no replication to {name}: {why}"), self.to_unix_ms(*since_ms));
                let problem = self.raise(Kind::ReplicationLinkDown, what);
                // This node cannot tell whether the link or the peer is down, so it asks for no action.
                // `holdfast_health::status` decides that from the state of all nodes.
                problem.subject = name;
                problem.since = since;
                problem.needs_action = false;
            }
        }
        let remote = &sources.local.live.remote;
        if let Some(id) = *remote.awaited.borrow()
            && let Some(time) = remote.round_trips.lock().get(&id).filter(|time| **time >= DISTANT_FROM)
        {
            let (name, ms) = (sources.local.name_of(id), time.as_millis());
            self.raise(
                Kind::WritesWaitForRemote,
                format!("every write waits for {name}, with a round trip of {ms} ms"),
            );
        }
        if view.leader.is_some() && view.lag.silent_ms(self.now_ms) > 0 {
            self.raise(Kind::ReplicationStalled, "this node lacks changes, and none arrive");
        } else if view.lag.is_far() && view.lag.still_ms(self.now_ms) > 0 {
            self.raise(Kind::ReplicationLag, "this node cannot keep up with the writes");
        }
    }
}

/// Returns the number of log lines that the daemon and its agent have dropped since they started.
pub(crate) fn log_lines_dropped(agent: Option<&AgentReport>) -> u64 {
    holdfast_system::logging::dropped_lines().saturating_add(agent.map_or(0, |agent| agent.log_lines_dropped))
}

pub(crate) fn of(
    sources: &Sources,
    view: &View,
    agent: Option<&AgentReport>,
    mount_fault: Option<(String, u64)>,
    agent_gone: Option<u64>,
    now_ms: u64,
) -> Vec<Problem> {
    let mut problems = Problems {
        sources,
        view,
        now_ms,
        found: Vec::new(),
    };
    problems.replica();
    problems.found.extend(sources.space.problems());
    problems.mount(mount_fault);
    problems.role();
    problems.agent(agent, agent_gone);
    problems
        .found
        .extend(crate::readiness::missing_ports(&sources.local, &sources.register));
    problems.replication();
    problems.recorders();
    problems.snapshots();
    problems.configuration();
    problems.version(agent);
    problems.found.extend(sources.server.lock().problems.clone());
    problems.found.extend(sources.local_files.problem());
    problems.panics();
    problems.dropped_log_lines(agent);
    problems
        .found
        .extend(sources.recordings.problems(|at| sources.register.is_cleared(at)));
    problems.found.extend(sources.monitor.problems());
    sources.memory.own_problems.stamp(now_ms, &mut problems.found);
    problems.found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The panic hook applies to the whole process, so the test runs itself in a child process.
    #[test]
    fn a_survived_panic_is_reported_without_its_message() {
        if std::env::var_os("IS_COPY").is_none() {
            let mut copy = holdfast_system::program::unlimited(std::env::current_exe().unwrap());
            let output = copy.arg("a_survived_panic").env("IS_COPY", "1").output().unwrap();
            return assert!(output.status.success(), "{output:?}");
        }
        holdfast_monitoring::panics::install_hook();
        assert!(last_panic().is_none());
        let thread = std::thread::Builder::new().name("hf-side-test".into());
        assert!(thread.spawn(|| panic!("secret")).unwrap().join().is_err());
        let (problem, _) = last_panic().unwrap();
        assert!(problem.id() == "internal-error" && !problem.summary.contains("secret"));
    }
}
