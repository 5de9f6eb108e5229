//! Follows systemd's D-Bus signals, and keeps a `History` of each watched service. Polling would not do, because a job
//! may be over before anybody could ask about it.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use vip_agent_core::BootMs;
use vip_agent_core::systemd::{Asker, History, ServiceResult};
use zbus::message::Type;
use zbus::{Connection, MatchRule, Message, MessageStream, OwnedObjectPath, OwnedVariant};

use super::{MANAGER, SYSTEMD};
use crate::clock;
use crate::pbx::units::packages;

/// The queue for signals is long, because a reload makes systemd announce every unit.
const QUEUED_MAX: Option<NonZeroUsize> = NonZeroUsize::new(4096);

/// The history of each watched unit, by the path of its D-Bus object.
static HISTORIES: Mutex<BTreeMap<String, History>> = Mutex::new(BTreeMap::new());

/// Notifies its receivers whenever a history may have changed.
pub(super) static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// When systemd last queued a job for a target.
static LAST_TARGET_JOB: Mutex<Option<BootMs>> = Mutex::new(None);
/// Within this time, the services that a target wants have asked for their permits. The target's own job may end much
/// sooner.
const TARGET_STARTS_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn is_target_changing() -> bool {
    LAST_TARGET_JOB
        .lock()
        .is_some_and(|at| clock::now().boot.since(at) < TARGET_STARTS_WITHIN)
}

/// Begins to keep a history for this unit, unless there is one. Returns true if the unit's state has yet to be read.
pub(super) fn begin_history(path: &str) -> bool {
    !HISTORIES.lock().entry(path.to_owned()).or_default().is_known()
}

/// Calls `work` with the unit's history, or returns `None` if the unit is not watched.
pub(super) fn with_history<T>(path: &str, work: impl FnOnce(&mut History) -> T) -> Option<T> {
    HISTORIES.lock().get_mut(path).map(work)
}

/// The signals of one connection are followed for as long as this exists.
#[derive(Clone)]
pub(super) struct Listener(mpsc::UnboundedSender<oneshot::Sender<()>>);

impl Listener {
    pub(super) async fn start(bus: &Connection) -> zbus::Result<Self> {
        let rule = MatchRule::builder()
            .msg_type(Type::Signal)
            .sender(SYSTEMD)
            .path_namespace(MANAGER)
            .build()?;
        let mut signals = MessageStream::for_match_rule(rule, bus, QUEUED_MAX).await?;
        let (listener, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
        // Signals may have been missed since the previous connection ended.
        HISTORIES.lock().values_mut().for_each(History::interrupt);
        // Signals come first, so a caller of `catch_up` is answered only when no signal is left.
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    Some(Ok(signal)) = signals.next() => {
                        if handle_signal(&signal).await.is_some() {
                            CHANGES.send_replace(());
                        }
                    }
                    next = waiting.recv() => match next {
                        Some(waiter) => drop(waiter.send(())),
                        None => return,
                    },
                }
            }
        });
        bus.call_method(
            Some(SYSTEMD),
            MANAGER,
            Some("org.freedesktop.systemd1.Manager"),
            "Subscribe",
            &(),
        )
        .await?;
        Ok(Self(listener))
    }

    /// Returns when every signal that has arrived has been processed.
    pub(super) async fn catch_up(&self) {
        let (waiter, caught_up) = oneshot::channel();
        if self.0.send(waiter).is_ok() {
            let _ = caught_up.await;
        }
    }
}

/// Applies one signal to its unit's history. Returns `None` if it concerns no watched unit.
async fn handle_signal(signal: &Message) -> Option<()> {
    let header = signal.header();
    let body = signal.body();
    // Only broadcasts count, because the bus applies the match rule about the sender only to those.
    match header.member().filter(|_| header.destination().is_none())?.as_str() {
        "PropertiesChanged" => {
            let path = header.path()?.as_str();
            with_history(path, |_| ())?;
            let (_, changed, _): (String, HashMap<String, OwnedVariant>, Vec<String>) = body.deserialize().ok()?;
            with_history(path, |history| apply_properties(history, changed))
        }
        "JobNew" => {
            let (id, _, unit): (u32, OwnedObjectPath, String) = body.deserialize().ok()?;
            if unit.ends_with(".target") {
                *LAST_TARGET_JOB.lock() = Some(clock::now().boot);
            }
            with_history(&path_of(&unit), |_| ())?;
            let asker = match packages::is_configuring().await {
                false => Asker::Anybody,
                true if packages::is_operator_stopping(&unit, &packages::systemctl_commands().await) => Asker::Operator,
                true => Asker::Package,
            };
            with_history(&path_of(&unit), |history| history.hear_job(id, asker))
        }
        "JobRemoved" => {
            let (id, _, unit, result): (u32, OwnedObjectPath, String, String) = body.deserialize().ok()?;
            with_history(&path_of(&unit), |history| history.hear_end(id, &result))
        }
        _ => None,
    }
}

/// Each change of a service causes two signals: first one with the properties of the service, then one with the unit's.
fn apply_properties(history: &mut History, mut changed: HashMap<String, OwnedVariant>) {
    if let Some(result) = take(&mut changed, "Result") {
        let status = take(&mut changed, "ExecMainStatus").unwrap_or(0);
        let code = take(&mut changed, "ExecMainCode");
        history.hear_result(ServiceResult {
            result,
            status,
            is_signal: matches!(code, Some(libc::CLD_KILLED | libc::CLD_DUMPED)),
        });
    }
    if let Some(count) = take(&mut changed, "NRestarts") {
        history.hear_restart_count(count);
    }
    if let Some(id) = take::<Vec<u8>>(&mut changed, "InvocationID")
        && let Ok(id) = <[u8; 16]>::try_from(id)
    {
        history.hear_invocation(format!("{:032x}", u128::from_be_bytes(id)));
    }
    if let Some(state) = take::<String>(&mut changed, "ActiveState")
        && let Some(detail) = take::<String>(&mut changed, "SubState")
    {
        history.hear_state(&state, &detail);
    }
}

fn take<T: TryFrom<OwnedVariant>>(properties: &mut HashMap<String, OwnedVariant>, name: &str) -> Option<T> {
    properties.remove(name)?.try_into().ok()
}

/// Returns the path of a unit's object, as systemd derives it from the unit's name.
fn path_of(unit: &str) -> String {
    let mut path = format!("{MANAGER}/unit/");
    for (position, byte) in unit.bytes().enumerate() {
        if byte.is_ascii_alphabetic() || (position > 0 && byte.is_ascii_digit()) {
            path.push(char::from(byte));
        } else {
            path += &format!("_{byte:02x}");
        }
    }
    path
}
