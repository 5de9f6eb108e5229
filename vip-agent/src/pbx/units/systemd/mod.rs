//! Starts, stops, kills and queries systemd services through D-Bus.
//!
//! systemd runs each request as a *job*. The agent remembers the ids of its own jobs, and `signals` keeps a `History`
//! of each service. Together they distinguish a crash from an *intervention*, which is a stop or start that somebody
//! else has requested. `service` presents all this as a kind of unit.

mod adopted;
pub(crate) mod certbot;
mod drop_ins;
mod journal;
mod permit;
mod requester;
mod service;
mod signals;
mod starts;

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_health::status::parity::OpenFiles;
use tokio::sync::Mutex;
use tokio::time::Instant;
use vip_agent_core::Intervention;
use vip_agent_core::systemd::{End, History, Reading};
use zbus::zvariant::DynamicType;
use zbus::{Connection, Message, OwnedObjectPath, OwnedVariant};

pub(crate) use self::drop_ins::{Conditions, DropIns};
pub use self::permit::before_start;
pub(super) use self::service::Service;
use self::signals::Listener;
use super::{cgroup, packages};
use crate::error::{Error, Result};

const SYSTEMD: &str = "org.freedesktop.systemd1";
const MANAGER: &str = "/org/freedesktop/systemd1";
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const SIGNAL_AGAIN: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);
/// A switchover waits for each stop.
const POLL_STOP: Duration = Duration::from_millis(25);

/// The one connection for all units. It is opened when it is first needed, because a machine without systemd has no use
/// for it. It is opened again after it has ended, because the bus may be restarted while the PBX runs.
static BUS: Mutex<Option<(Connection, Listener)>> = Mutex::const_new(None);
/// The ids of the latest jobs that this agent has caused. The lock is held during a request, because the signals about
/// a job arrive before the answer with its id.
static OWN_JOBS: Mutex<VecDeque<u32>> = Mutex::const_new(VecDeque::new());
const OWN_JOBS_MAX: usize = 1024;

/// A job's id and path, its unit's name and path, and its type.
type Job = (u32, OwnedObjectPath, String, OwnedObjectPath, String);

/// One row of `ListUnitsByNames`: the unit's name, description, load state, active state, sub-state, the unit that it
/// follows and its path, and then its job's id, type and path.
type UnitRow = (
    String,
    String,
    String,
    String,
    String,
    String,
    OwnedObjectPath,
    u32,
    String,
    OwnedObjectPath,
);

/// Returns the shared connection, and opens it if there is none.
async fn bus() -> zbus::Result<(Connection, Listener)> {
    let mut kept = BUS.lock().await;
    if let Some(bus) = &*kept {
        return Ok(bus.clone());
    }
    let bus = Connection::system().await?;
    let listener = Listener::start(&bus).await?;
    Ok(kept.insert((bus, listener)).clone())
}

/// Returns true if systemd runs this machine.
pub(super) fn is_booted() -> bool {
    std::path::Path::new("/run/systemd/system").exists()
}

/// Returns what `systemctl is-system-running` prints, or an empty text if systemd does not answer.
async fn system_state() -> String {
    let state = Systemd::new("the machine").get(MANAGER, "Manager", "SystemState").await;
    state
        .ok()
        .and_then(|value| String::try_from(value).ok())
        .unwrap_or_default()
}

/// Returns true if systemd is stopping every service. A shutdown of the machine does that, and so does a change to a
/// target such as `rescue.target`.
pub(super) async fn is_shutting_down() -> bool {
    match system_state().await.as_str() {
        "stopping" | "maintenance" => true,
        "running" | "degraded" => {
            let target = Systemd::new(drop_ins::TARGET).read().await;
            target.is_ok_and(|target| target.stays_down())
        }
        _ => false,
    }
}

/// Waits for the stops and starts of one service.
pub(super) struct Requests<'a> {
    systemd: &'a Systemd,
    changes: tokio::sync::watch::Receiver<()>,
    /// What the service's history showed at the last change.
    seen: StartsAndStop,
}

#[derive(Clone, Copy, Default)]
struct StartsAndStop {
    /// How often the service has begun to start.
    starts: u64,
    /// The job that has stopped the service, if it is stopped.
    stopped_by: Option<u32>,
}

impl Requests<'_> {
    /// Waits for the next start of the service, or the next stop that somebody else has requested.
    pub(super) async fn next(&mut self) -> Intervention {
        loop {
            // This cannot fail, because the sender is static.
            let _ = self.changes.changed().await;
            let path = self.systemd.known_path.lock().clone();
            let now = signals::with_history(&path, |history| StartsAndStop {
                starts: history.starts,
                stopped_by: history.stopped_by(),
            })
            .unwrap_or_default();
            let before = std::mem::replace(&mut self.seen, now);
            if now.stopped_by.is_none() && now.starts > before.starts {
                return Intervention::Restart;
            }
            // Somebody else's job has found the service down and has left it so.
            if let Some(job) = signals::with_history(&path, |history| history.idle_job.take()).flatten()
                && now.stopped_by == before.stopped_by
                && !OWN_JOBS.lock().await.contains(&job)
                && !is_shutting_down().await
            {
                return Intervention::StopWhileDown(job.into());
            }
            if now.stopped_by.is_some()
                && now.stopped_by != before.stopped_by
                && let Some(stop @ Intervention::Stop(_)) = self.systemd.intervention().await
            {
                return stop;
            }
        }
    }
}

/// Drops the shared connection, so that the next call opens a new one.
async fn forget_bus() {
    *BUS.lock().await = None;
}

/// A handle to one unit of systemd.
pub(crate) struct Systemd {
    unit: String,
    pub(super) permit: permit::Permit,
    /// The cgroup in which the service was last seen, for a kill while systemd does not answer.
    known_cgroup: parking_lot::Mutex<Option<std::path::PathBuf>>,
    /// The path of the unit's object, once its signals are followed.
    known_path: parking_lot::Mutex<String>,
    /// The last answer of `is_rejected`.
    known_rejection: parking_lot::Mutex<Option<bool>>,
}

impl Systemd {
    pub(crate) fn new(unit: &str) -> Self {
        Self {
            unit: unit.to_owned(),
            permit: permit::Permit::of(unit),
            known_cgroup: parking_lot::Mutex::default(),
            known_path: parking_lot::Mutex::default(),
            known_rejection: parking_lot::Mutex::default(),
        }
    }

    /// Returns when the unit is active, or has failed to become so.
    pub(crate) async fn start(&self) -> Result<()> {
        // The service may have failed so often, while it lacked what it needs, that systemd refuses to start it. The
        // reset fails for a service that has never failed, which does not matter.
        let _ = self.manager("ResetFailedUnit", &(&self.unit,)).await;
        self.request("start").await?;
        loop {
            tokio::time::sleep(POLL).await;
            let reading = self.read().await?;
            if reading.is_up() {
                return Ok(());
            }
            if !reading.stays_down() {
                continue;
            }
            // Somebody has stopped it meanwhile, which the next check reports.
            if self.intervention().await.is_some() {
                return Ok(());
            }
            return Err(Error::SystemdNotActive {
                unit: self.unit.clone(),
                state: reading.state,
            });
        }
    }

    /// Requests a stop, and waits for the end of that job. If the service is starting, this also signals it repeatedly.
    ///
    /// systemd signals a service only once, and a program that is starting can miss that, as Asterisk does. It would
    /// then take calls until it is killed.
    pub(crate) async fn stop(&self) -> Result<()> {
        let is_starting = self.read().await?.is_launched();
        self.request_stop().await?;
        let mut signalled = Instant::now();
        let mut answered = Instant::now();
        loop {
            match self.read().await {
                Ok(reading) if reading.job.is_none() => return Ok(()),
                Ok(reading) => {
                    answered = Instant::now();
                    if is_starting && reading.detail == "stop-sigterm" && signalled.elapsed() >= SIGNAL_AGAIN {
                        signalled = Instant::now();
                        // This fails if the main process has exited.
                        let _ = self.signal_main_process().await;
                    }
                }
                // Keep waiting through errors for a while, because a new call of `stop` would not see that the service
                // was starting.
                Err(_) if answered.elapsed() < 3 * ANSWER_WITHIN => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(POLL_STOP).await;
        }
    }

    /// Requests a stop without waiting for it.
    pub(crate) async fn request_stop(&self) -> Result<()> {
        self.request("stop").await
    }

    async fn signal_main_process(&self) -> Result<()> {
        let signal = self.property("Service", "KillSignal").await?;
        let signal = i32::try_from(signal).map_err(|source| self.error("KillSignal", source))?;
        self.manager("KillUnit", &(&self.unit, "main", signal)).await.map(drop)
    }

    /// Asks systemd for a job of this kind. It notes the job as this agent's own, together with the jobs that it causes
    /// for other units.
    async fn request(&self, kind: &str) -> Result<()> {
        let mut own = OWN_JOBS.lock().await;
        let path = self.watch().await?;
        // systemd merges this stop with one that somebody else has requested. That job must not count as this agent's.
        let joined = signals::with_history(&path, |history| history.job())
            .flatten()
            .filter(|_| kind == "stop");
        let reply = self.manager("EnqueueUnitJob", &(&self.unit, kind, "replace")).await?;
        let answer = reply
            .body()
            .deserialize::<(u32, OwnedObjectPath, String, OwnedObjectPath, String, Vec<Job>)>();
        let (id, .., affected) = answer.map_err(|source| self.error("EnqueueUnitJob", source))?;
        own.extend(
            affected
                .iter()
                .map(|(id, ..)| *id)
                .chain([id])
                .filter(|id| Some(*id) != joined),
        );
        let surplus = own.len().saturating_sub(OWN_JOBS_MAX);
        own.drain(..surplus);
        Ok(())
    }

    /// Makes sure that the unit's signals are followed, and returns its object's path.
    async fn watch(&self) -> Result<String> {
        let path = self.path().await?.to_string();
        self.known_path.lock().clone_from(&path);
        if signals::begin_history(&path) {
            // A unit that is no service lacks this property.
            let restart_count = self.property("Service", "NRestarts").await.ok();
            let reading = self.read().await?;
            signals::with_history(&path, |history| {
                if let Some(count) = restart_count.and_then(|count| u32::try_from(count).ok()) {
                    history.hear_restart_count(count);
                }
                history.adopt(&reading.state, &reading.detail, reading.job);
            });
        }
        Ok(path)
    }

    /// Returns the stop or start that somebody else has requested. The signals are processed first, so the result is at
    /// least as new as any earlier answer of systemd.
    pub(super) async fn intervention(&self) -> Option<Intervention> {
        let path = self.watch().await.ok()?;
        let (_, listener) = BUS.lock().await.clone()?;
        let own = OWN_JOBS.lock().await;
        listener.catch_up().await;
        let found = signals::with_history(&path, |history| history.report(|job| own.contains(&job)))??;
        drop(own);
        // The stop of an update counts only while packages are being configured. No other stop counts if systemd has
        // made it because a service in `BindsTo=` is down.
        let is_requested = match found {
            Intervention::Update => packages::is_configuring().await,
            _ => !self.has_lost_companion().await,
        };
        (is_requested && !is_shutting_down().await).then_some(found)
    }

    /// Returns true if the last signal has shown the service in any other state than up.
    pub(super) fn is_known_down(&self) -> bool {
        let path = self.known_path.lock();
        signals::with_history(&path, |history| history.is_known() && !history.is_up()).unwrap_or(false)
    }

    /// Returns the crashes and exits that nobody has requested, as far as their signals have been processed.
    pub(super) fn take_ends(&self) -> Vec<End> {
        signals::with_history(&self.known_path.lock(), History::take_ends).unwrap_or_default()
    }

    /// Notes that the present job is a start that will be skipped. It would otherwise look like a stop.
    pub(super) async fn note_skip(&self) {
        self.with_history(History::hear_skip).await;
    }

    /// Calls `work` with the unit's history, after all signals that have arrived have been processed.
    async fn with_history<T>(&self, work: impl FnOnce(&mut History) -> T) -> Option<T> {
        let path = self.watch().await.ok()?;
        let (_, listener) = BUS.lock().await.clone()?;
        listener.catch_up().await;
        signals::with_history(&path, work)
    }

    pub(super) fn watch_requests(&self) -> Requests<'_> {
        Requests {
            systemd: self,
            changes: signals::CHANGES.subscribe(),
            seen: StartsAndStop::default(),
        }
    }

    /// Returns true if a unit in this service's `BindsTo=` is not up. systemd stops a service when such a unit has
    /// crashed.
    async fn has_lost_companion(&self) -> bool {
        for name in self.list("BindsTo").await {
            if !Self::new(&name).read().await.is_ok_and(|reading| reading.is_up()) {
                return true;
            }
        }
        false
    }

    /// Sends SIGKILL to all processes of the unit. Then it requests a stop, so that the unit stays down whatever its
    /// `Restart=` says.
    pub(crate) async fn kill(&self) -> Result<()> {
        signals::with_history(&self.known_path.lock(), History::expect_kill);
        // Kill the cgroup directly first, because systemd may not answer.
        self.known_cgroup
            .lock()
            .iter()
            .for_each(|directory| cgroup::kill_all(directory));
        let killed = self.manager("KillUnit", &(&self.unit, "all", libc::SIGKILL)).await;
        self.request("stop").await?;
        match killed {
            // A unit that isn't loaded or has no processes has nothing to kill.
            Err(_) if !self.runs().await? => Ok(()),
            other => other.map(drop),
        }
    }

    /// Returns false if systemd shows the unit as down. It may still have processes.
    pub(crate) async fn runs(&self) -> Result<bool> {
        Ok(!self.read().await?.is_down())
    }

    /// Returns true if the service has run, and was stopped instead of having failed. systemd is not asked while the
    /// signals show that the service is up.
    pub(super) async fn is_stopped_on_purpose(&self) -> bool {
        if signals::with_history(&self.known_path.lock(), |history| history.is_up()) == Some(true) {
            return false;
        }
        let asked = async {
            self.watch().await?;
            // The state comes first. The time of the last stop is only ever set, so it cannot contradict that reading.
            let is_stopped = matches!(self.read().await?.state.as_str(), "inactive" | "deactivating");
            let stopped_at = self.property("Unit", "ActiveExitTimestampMonotonic").await?;
            Result::Ok(is_stopped && u64::try_from(stopped_at).is_ok_and(|time| time > 0))
        };
        matches!(tokio::time::timeout(Duration::from_secs(1), asked).await, Ok(Ok(true)))
    }

    /// Returns how long the present start has taken, or `None` if the service is not starting.
    pub(super) async fn starting_for(&self) -> Option<Duration> {
        self.read().await.ok().filter(|reading| reading.state == "activating")?;
        let began_us = self
            .property("Unit", "InactiveExitTimestampMonotonic")
            .await
            .ok()?
            .try_into()
            .ok()?;
        let now = Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::Monotonic)).ok()?;
        now.checked_sub(Duration::from_micros(began_us))
    }

    /// Returns true if the kernel shows that the service has ended.
    pub(super) fn has_exited(&self) -> bool {
        self.known_cgroup
            .lock()
            .as_ref()
            .is_some_and(|directory| cgroup::members_below(directory).is_empty())
    }

    /// Notes the cgroup of a service that is up, unless it is known.
    pub(super) async fn remember_cgroup(&self) {
        if self.known_cgroup.lock().is_none() {
            let _ = self.cgroup().await;
        }
    }

    /// Returns and notes the cgroup of a service that has processes, whatever its state is. A target, or a service that
    /// has exited, runs its work elsewhere.
    pub(super) async fn cgroup(&self) -> Result<Option<std::path::PathBuf>> {
        if !self.unit.ends_with(".service") {
            return Ok(None);
        }
        let value = self.property("Service", "ControlGroup").await?;
        let name = String::try_from(value).map_err(|source| self.error("ControlGroup", source))?;
        let found = cgroup::directory(&name).filter(|directory| !cgroup::members_below(directory).is_empty());
        if found.is_some() {
            self.known_cgroup.lock().clone_from(&found);
        }
        Ok(found)
    }

    /// Returns the limit on open files that the service gets at its next start, or `None` if that is not known.
    pub(crate) async fn open_files(&self) -> Option<OpenFiles> {
        if !is_booted() || self.text("LoadState").await.ok()? != "loaded" {
            return None;
        }
        let soft = self.property("Service", "LimitNOFILESoft").await.ok()?;
        let hard = self.property("Service", "LimitNOFILE").await.ok()?;
        Some(OpenFiles::new(soft.try_into().ok()?, hard.try_into().ok()?))
    }

    /// Returns the files in the service's `EnvironmentFile=`, or none if systemd does not answer.
    pub(crate) async fn environment_files(&self) -> Vec<std::path::PathBuf> {
        let value = self.property("Service", "EnvironmentFiles").await.ok();
        let files: Vec<(String, bool)> = value.and_then(|value| value.try_into().ok()).unwrap_or_default();
        files.into_iter().map(|(path, _is_optional)| path.into()).collect()
    }

    /// Returns true if systemd has refused the unit's files. A service that is running goes on, but cannot start again.
    /// The last answer counts while systemd does not answer, and there is an error if it never has.
    pub(super) async fn is_rejected(&self) -> Result<bool> {
        if !is_booted() {
            return Ok(false);
        }
        self.rejection_from(self.text("LoadState").await)
    }

    /// Returns true if this answer, or else the last one, shows a rejection.
    fn rejection_from(&self, answer: Result<String>) -> Result<bool> {
        let mut known = self.known_rejection.lock();
        match answer {
            Ok(state) => Ok(*known.insert(matches!(state.as_str(), "bad-setting" | "error"))),
            Err(error) => known.ok_or(error),
        }
    }

    /// Reads the state and the job in one call. It costs systemd much less than all properties of the unit.
    pub(super) async fn read(&self) -> Result<Reading> {
        const METHOD: &str = "ListUnitsByNames";
        let reply = self.manager(METHOD, &(vec![self.unit.as_str()],)).await?;
        let rows = reply.body().deserialize::<Vec<UnitRow>>();
        let Some(row) = rows.map_err(|source| self.error(METHOD, source))?.pop() else {
            return Err(Error::unhealthy(format!(
                "systemd does not accept {:?} as the name of a unit",
                self.unit
            )));
        };
        let (_, _, _, state, detail, _, _, job, ..) = row;
        Ok(Reading {
            state,
            detail,
            job: (job != 0).then_some(job),
        })
    }

    /// Returns a property of the unit that is a string.
    async fn text(&self, name: &str) -> Result<String> {
        String::try_from(self.property("Unit", name).await?).map_err(|source| self.error(name, source))
    }

    /// Returns a property of the unit that is a list of strings. The list is empty if systemd does not answer.
    async fn list(&self, name: &str) -> Vec<String> {
        let value = self.property("Unit", name).await.ok();
        value.and_then(|value| value.try_into().ok()).unwrap_or_default()
    }

    /// Whether a start or a stop is queued or under way.
    pub(crate) async fn has_job(&self) -> Result<bool> {
        Ok(self.read().await?.job.is_some())
    }

    async fn path(&self) -> Result<OwnedObjectPath> {
        let reply = self.manager("LoadUnit", &(&self.unit)).await?;
        reply
            .body()
            .deserialize()
            .map_err(|source| self.error("LoadUnit", source))
    }

    async fn property(&self, interface: &str, name: &str) -> Result<OwnedVariant> {
        self.get(self.path().await?.as_str(), interface, name).await
    }

    async fn get(&self, path: &str, interface: &str, name: &str) -> Result<OwnedVariant> {
        let question = (format!("{SYSTEMD}.{interface}"), name);
        let reply = self
            .call(path, "org.freedesktop.DBus.Properties", "Get", &question)
            .await?;
        reply.body().deserialize().map_err(|source| self.error(name, source))
    }

    async fn manager<B>(&self, method: &str, body: &B) -> Result<Message>
    where
        B: serde::Serialize + DynamicType,
    {
        self.call(MANAGER, "org.freedesktop.systemd1.Manager", method, body)
            .await
    }

    /// Calls a method of systemd with a deadline. If the connection has ended, it tries once more on a new one.
    async fn call<B>(&self, path: &str, interface: &str, method: &str, body: &B) -> Result<Message>
    where
        B: serde::Serialize + DynamicType,
    {
        let ask = || async {
            let (bus, _) = bus().await?;
            bus.call_method(Some(SYSTEMD), path, Some(interface), method, body)
                .await
        };
        let asked = async {
            match ask().await {
                // The connection has ended, perhaps long ago.
                Err(error) if !is_an_answer(&error) => {
                    forget_bus().await;
                    ask().await
                }
                answered => answered,
            }
        };
        match tokio::time::timeout(ANSWER_WITHIN, asked).await {
            Ok(answer) => answer.map_err(|source| self.error(method, source)),
            Err(_) => {
                forget_bus().await;
                Err(Error::SystemdSlow {
                    doing: self.doing(method),
                    after: ANSWER_WITHIN,
                })
            }
        }
    }

    fn error(&self, method: &str, source: zbus::Error) -> Error {
        Error::Systemd {
            doing: self.doing(method),
            source: Box::new(source),
        }
    }

    fn doing(&self, method: &str) -> String {
        format!("{method} for {}", self.unit)
    }
}

/// Returns true if systemd or the bus has answered with an error, so the connection still works.
fn is_an_answer(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(..) | zbus::Error::FDO(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn no_answer() -> Result<String> {
        Err(Error::SystemdSlow {
            doing: "Get for pbx.service".to_owned(),
            after: ANSWER_WITHIN,
        })
    }

    #[test]
    fn a_failed_query_keeps_the_last_answer_about_a_rejected_service() {
        let systemd = Systemd::new("pbx.service");
        assert!(systemd.rejection_from(no_answer()).is_err());
        for (state, is_rejected) in [("bad-setting", true), ("loaded", false), ("error", true)] {
            assert_eq!(systemd.rejection_from(Ok(state.to_owned())).unwrap(), is_rejected);
            assert_eq!(systemd.rejection_from(no_answer()).unwrap(), is_rejected);
        }
    }
}
