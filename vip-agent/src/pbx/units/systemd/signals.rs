//! Follows systemd's signals. A job may be over before anybody could ask about it.

use std::collections::{BTreeMap, HashMap};
use std::num::NonZeroUsize;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use futures::StreamExt as _;
use tokio::sync::{mpsc, oneshot, watch};
use vip_agent_core::internal::systemd::{Asker, History};
use zbus::message::Type;
use zbus::{Connection, MatchRule, Message, MessageStream, OwnedObjectPath, OwnedVariant};

use super::{MANAGER, SYSTEMD};
use crate::clock::{self, BootMs};
use crate::pbx::units::{lock, packages};

/// A reload makes systemd announce every unit.
const QUEUED_MAX: Option<NonZeroUsize> = NonZeroUsize::new(4096);

/// By the path of the unit's object.
static HISTORIES: Mutex<BTreeMap<String, History>> = Mutex::new(BTreeMap::new());

/// Changes whenever a history has.
pub(super) static CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

static LAST_TARGET_JOB: Mutex<Option<BootMs>> = Mutex::new(None);
/// The services that a target wants have asked for their permits by then. The target's own job may end much sooner.
const TARGET_STARTS_WITHIN: Duration = Duration::from_secs(10);

pub(super) fn is_target_changing() -> bool {
    lock(&LAST_TARGET_JOB).is_some_and(|at| clock::now().boot.since(at) < TARGET_STARTS_WITHIN)
}

/// Returns true if the unit's state has yet to be read.
pub(super) fn begin_history(path: &str) -> bool {
    !lock(&HISTORIES).entry(path.to_owned()).or_default().is_known()
}

pub(super) fn with_history<T>(path: &str, work: impl FnOnce(&mut History) -> T) -> Option<T> {
    lock(&HISTORIES).get_mut(path).map(work)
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
        lock(&HISTORIES).values_mut().for_each(History::interrupt);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    Some(Ok(signal)) = signals.next() => drop(hear(&signal).await.map(|()| CHANGES.send_replace(()))),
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

    /// Returns when every signal that has arrived has been heard.
    pub(super) async fn catch_up(&self) {
        let (waiter, caught_up) = oneshot::channel();
        if self.0.send(waiter).is_ok() {
            let _ = caught_up.await;
        }
    }
}

async fn hear(signal: &Message) -> Option<()> {
    let (header, body) = (signal.header(), signal.body());
    // The bus applies the rule about the sender only to broadcasts.
    match header.member().filter(|_| header.destination().is_none())?.as_str() {
        "PropertiesChanged" => {
            let path = header.path()?.as_str();
            with_history(path, |_| ())?;
            let (_, mut changed, _): (String, HashMap<String, OwnedVariant>, Vec<String>) = body.deserialize().ok()?;
            let mut text = |name| String::try_from(changed.remove(name)?).ok();
            let (state, detail) = (text("ActiveState")?, text("SubState")?);
            with_history(path, |history| history.hear_state(&state, &detail))
        }
        "JobNew" => {
            let (id, _, unit): (u32, OwnedObjectPath, String) = body.deserialize().ok()?;
            if unit.ends_with(".target") {
                *lock(&LAST_TARGET_JOB) = Some(clock::now().boot);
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

/// Returns the path of a unit's object, as systemd derives it from the unit's name.
fn path_of(unit: &str) -> String {
    let escape =
        |(position, byte): (usize, u8)| match byte.is_ascii_alphabetic() || (position > 0 && byte.is_ascii_digit()) {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02x}"),
        };
    format!(
        "{MANAGER}/unit/{}",
        String::from_iter(unit.bytes().enumerate().map(escape))
    )
}
