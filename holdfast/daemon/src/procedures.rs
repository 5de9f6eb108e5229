//! Publishes the progress of this node's procedures, which are administrative commands with several steps, such as a
//! migration. It also continues each unfinished procedure whose command is no longer running, completes a restore
//! whose node has lost the active role, and records the ends of procedures on a quorum.
//!
//! The work is done by `holdfast procedure continue` in a process of its own, because a step may restart the daemon.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::sync::blocking;
use holdfast_cluster::procedure::files::{Files, Request};
use holdfast_cluster::procedure::restore_marker::RESTORE;
use holdfast_health::status::procedures::{self, Progress};
use holdfast_health::status::{End, Key, Pair};
use holdfast_monitoring::Monitor;
use holdfast_proto::control::{Order, Orders};
use holdfast_replicator::register;
use holdfast_system::clock::{boottime_ms, unix_ms};
use holdfast_system::escape;

const POLL_EVERY: Duration = Duration::from_millis(250);
/// The delay between two attempts starts at the first value and doubles up to the second.
const RETRY_MS: (u64, u64) = (4_000, 60_000);
const RECORD_ENDS_EVERY: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Worker {
    process: Option<Child>,
    /// Since when no process has been running the procedure.
    idle_since_ms: Option<u64>,
    attempts: u32,
    /// Why the last process failed without recording an outcome.
    fault: Option<String>,
}

struct Supervisor {
    local: Arc<LocalNode>,
    register: Arc<Register>,
    config_file: PathBuf,
    workers: BTreeMap<String, Worker>,
}

pub(crate) async fn supervise(local: Arc<LocalNode>, register: Arc<Register>, monitor: Arc<Monitor>) {
    let record_later = async {
        loop {
            next_turn(RECORD_ENDS_EVERY).await;
            if let Err(error) = record_ends(&local, &register).await {
                tracing::debug!("the end of a procedure is not on a quorum yet: {error:#}");
            }
        }
    };
    tokio::select! {
        () = record_later => {}
        () = publish(local.clone(), register.clone(), monitor) => {}
    }
}

/// Stores the ends of this node's procedures on a quorum, unless the register has them.
pub(crate) async fn record_ends(local: &LocalNode, register: &Register) -> anyhow::Result<()> {
    let (file, node) = (local.config.file.clone(), &local.node().name);
    let mut ends = blocking(move || Files::ends(&file)).await??;
    let is_unrecorded = |(name, end): &(String, End)| End::recorded(&register.current(), node, name) < Some(*end);
    if !ends.iter().any(is_unrecorded) {
        return Ok(());
    }
    // This also reads the register from a quorum, which knows later ends than a restored disk does.
    let reserved = register::reserve(register).await?;
    ends.retain(is_unrecorded);
    let order = |(name, end): &(String, End)| {
        let value = end.to_string();
        (
            Key::Ended(Pair(node, name)).to_string(),
            Order {
                value,
                ..reserved.clone()
            },
        )
    };
    let changes = Orders {
        by_key: ends.iter().map(order).collect(),
        ..Orders::default()
    };
    Ok(register::write(register, &changes).await.map(drop)?)
}

async fn publish(local: Arc<LocalNode>, register: Arc<Register>, monitor: Arc<Monitor>) {
    let mut supervisor = Supervisor {
        local: local.clone(),
        register: register.clone(),
        config_file: local.config.file.clone(),
        workers: BTreeMap::new(),
    };
    loop {
        let supervised = tokio::task::spawn_blocking(move || (supervisor.supervise_once(), supervisor)).await;
        let Ok((mut all, returned)) = supervised else { return };
        supervisor = returned;
        let before = procedures::of_node(&register.current(), &local.node().name);
        for (command, duration_ms) in track_outages(&before, &mut all, monitor.pbx_healthy_unix_ms(), unix_ms()) {
            monitor.record_outage(&command, duration_ms);
        }
        let value = match all.is_empty() {
            true => String::new(),
            false => serde_json::json!(all).to_string(),
        };
        let key = Key::Procedures(&local.node().name);
        // The peers must learn of a step before they see its effects. While any node is active, `announce` therefore
        // waits until the reachable peers have the new progress.
        if local.active().is_some() && register.value(key).unwrap_or_default() != value {
            register.announce(key, value).await;
        } else {
            register.set_value(key, value);
        }
        next_turn(POLL_EVERY).await;
    }
}

/// Notes since when each procedure keeps the PBX down, and returns the command and the duration of each outage that has
/// ended. An outage includes the PBX's start, unless the procedure ends first or is undone, which may start the PBX
/// outside the cluster. The register has the earlier progress, so this outlasts the restarts of the daemon that a
/// procedure causes.
fn track_outages(before: &[Progress], now: &mut [Progress], healthy_unix_ms: u64, unix_ms: u64) -> Vec<(String, u64)> {
    let mut ended = Vec::new();
    for earlier in before.iter().filter(|progress| progress.down_since_unix_ms > 0) {
        let since = earlier.down_since_unix_ms;
        let has_started = healthy_unix_ms >= since;
        match now.iter_mut().find(|progress| progress.command == earlier.command) {
            // The procedure itself has noted when it stopped the PBX.
            Some(progress) if progress.down_since_unix_ms > 0 => {}
            Some(progress) if progress.is_down || !(has_started || progress.is_undoing) => {
                progress.down_since_unix_ms = since;
            }
            _ => {
                let end = if has_started { healthy_unix_ms } else { unix_ms };
                ended.push((earlier.command.clone(), end.min(unix_ms).saturating_sub(since)));
            }
        }
    }
    for progress in now
        .iter_mut()
        .filter(|progress| progress.is_down && progress.down_since_unix_ms == 0)
    {
        progress.down_since_unix_ms = unix_ms;
    }
    ended
}

/// Asks each unfinished procedure that no process is running to undo itself if it still can, and tells the monitor
/// about the procedures that keep the PBX down. Call this once, when the daemon starts.
pub(crate) fn note_start(config_file: &Path, monitor: &Monitor) {
    for files in Files::unfinished(config_file).unwrap_or_default() {
        // Undo the procedure instead of continuing it. After a reboot, the PBX may be running again, and must not be
        // interrupted while no operator is watching.
        if matches!(files.lock(), Ok(Some(_))) {
            let _ = files.ask(Request::Undo);
        }
        if let Ok(Some(progress)) = files.progress()
            && progress.is_down
        {
            monitor.roles.hear_procedure(progress.command);
        }
    }
}

fn unreadable(command: &str, path: &Path, error: &io::Error) -> Progress {
    Progress {
        command: command.to_owned(),
        step: "Reading its progress".to_owned(),
        failure: Some(format!("cannot read {}: {error}", escape::path(path))),
        ..Progress::default()
    }
}

impl Supervisor {
    /// Returns true if this node is active and its file system has the marker of an unfinished restore that the
    /// operator has not given up.
    fn inherits_restore(&self) -> bool {
        let is_active = self.local.is_active() && self.register.is_confirmed_in(self.local.view().role.term());
        let origin = is_active.then(|| holdfast_cluster::node::restore::unfinished_restore(&self.local));
        let own = &self.local.node().name;
        (origin.flatten()).is_some_and(|origin| !origin.is_forgotten(&self.register.current(), own, &self.config_file))
    }

    fn supervise_once(&mut self) -> Vec<Progress> {
        let unfinished = match Files::unfinished(&self.config_file) {
            Ok(unfinished) => unfinished,
            Err(error) => return vec![unreadable("procedure", &self.config_file.with_file_name(""), &error)],
        };
        let is_orphaned = unfinished.iter().all(|files| files.name != RESTORE) && self.inherits_restore();
        let is_needed =
            |name: &String| (is_orphaned && name == RESTORE) || unfinished.iter().any(|files| files.name == *name);
        self.workers
            .retain(|name, worker| worker.is_running() || is_needed(name));
        if is_orphaned {
            let progress = Progress {
                command: "backup restore".to_owned(),
                ..Progress::default()
            };
            let worker = self.workers.entry(RESTORE.to_owned()).or_default();
            worker.keep_running(&Files::new(&self.config_file, RESTORE), &progress, &self.config_file);
        }
        let mut all = Vec::new();
        for files in &unfinished {
            match files.progress() {
                Ok(None) => {}
                Ok(Some(mut progress)) => {
                    let worker = self.workers.entry(files.name.clone()).or_default();
                    worker.keep_running(files, &progress, &self.config_file);
                    progress.failure = progress.failure.or(worker.fault.clone());
                    // The worker removes a record whose end is known.
                    let end = End::recorded(&self.register.current(), &self.local.node().name, &files.name);
                    all.extend(Some(progress).filter(|progress| !end.is_some_and(|end| end.covers(progress.id))));
                }
                Err(error) => all.push(unreadable(&files.name, &files.record(), &error)),
            }
        }
        all
    }
}

impl Worker {
    fn is_running(&mut self) -> bool {
        match self.process.as_mut().map(Child::try_wait) {
            Some(Ok(None)) => return true,
            Some(Ok(Some(status))) if !status.success() => {
                self.fault = Some(format!(
                    "continuing it has failed ({status}); see `journalctl -u holdfast`"
                ));
            }
            _ => {}
        }
        self.process = None;
        false
    }

    fn keep_running(&mut self, files: &Files, progress: &Progress, config_file: &Path) {
        if self.is_running() {
            self.idle_since_ms = None;
            return;
        }
        if !matches!(files.lock(), Ok(Some(_))) {
            *self = Self::default();
            return;
        }
        let delay_ms = match progress.failure.is_some() || self.fault.is_some() {
            true => (RETRY_MS.0 << self.attempts.min(8)).min(RETRY_MS.1),
            false => 0,
        };
        if boottime_ms() < *self.idle_since_ms.get_or_insert_with(boottime_ms) + delay_ms {
            return;
        }
        tracing::info!(command = progress.command, "continuing an unfinished procedure");
        (self.attempts, self.idle_since_ms) = (self.attempts + u32::from(delay_ms > 0), None);
        match start(files, config_file) {
            Ok(process) => self.process = Some(process),
            Err(error) => self.fault = Some(format!("cannot start `holdfast procedure continue`: {error}")),
        }
    }
}

fn start(files: &Files, config_file: &Path) -> io::Result<Child> {
    holdfast_system::program::unlimited(holdfast_config::version::installed_path()?)
        .args(["procedure", "continue", &files.name, "--unattended", "--config"])
        .arg(config_file)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_until_the_pbx_is_healthy_again() {
        let progress = |is_down, is_undoing| {
            vec![Progress {
                command: "migrate".to_owned(),
                is_down,
                is_undoing,
                ..Progress::default()
            }]
        };
        let outage = |ms| [("migrate".to_owned(), ms)];
        let (mut stopped, mut starting, mut started) =
            (progress(true, false), progress(false, false), progress(false, false));
        assert_eq!(track_outages(&[], &mut stopped, 500, 1000), []);
        assert_eq!(track_outages(&stopped, &mut starting, 500, 3000), []);
        assert_eq!(track_outages(&starting, &mut started, 8000, 9000), outage(7000));
        assert_eq!(track_outages(&started, &mut [], 8000, 20_000), []);

        let mut noted = progress(true, false);
        noted[0].down_since_unix_ms = 2500;
        assert_eq!(track_outages(&stopped, &mut noted, 500, 3000), []);
        assert_eq!(track_outages(&noted, &mut [], 8000, 9000), outage(5500));

        assert_eq!(track_outages(&starting, &mut [], 0, 5000), outage(4000));
        assert_eq!(
            track_outages(&stopped, &mut progress(false, true), 0, 4000),
            outage(3000)
        );
    }
}
