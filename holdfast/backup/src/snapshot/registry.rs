//! This node's snapshots by name, and the channels through which other tasks reach the task that owns each snapshot.

use holdfast_proto::control::Snapshot;
use holdfast_system::clock::unix_ms;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::Status;

/// The number of snapshots is limited because each one makes its own copy of a block that is overwritten.
const SNAPSHOTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;
/// How long a stopping daemon waits for its snapshots to be removed. The next start removes what is left.
const CLOSE_WITHIN: Duration = Duration::from_secs(10);

/// Checks a snapshot's name, which must be safe to use as a directory name and to show in a terminal.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "expected a name of at most {NAME_BYTES_MAX} letters, digits, \".\", \"_\" and \"-\" that begins with a \
             letter or a digit; got {name:?}"
        )
    })
}

/// Why the task that owns a snapshot must remove it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The command for which the snapshot was taken has exited with this code.
    Finished(u32),
    Deleted,
    Closed(&'static str),
}

impl Stop {
    pub(super) fn describe(&self) -> &'static str {
        match self {
            Self::Finished(_) | Self::Deleted => "it was deleted",
            Self::Closed(why) => why,
        }
    }
}

pub(super) struct Entry {
    pub(super) name: String,
    pub(super) id: u64,
    pub(super) state: watch::Sender<Snapshot>,
    stop: watch::Sender<Option<Stop>>,
    is_gone: watch::Sender<bool>,
}

impl Entry {
    /// Asks the owning task to remove the snapshot. Only the first reason is kept. Returns that reason if it is an
    /// earlier request's.
    fn stop(&self, why: Stop) -> Option<Stop> {
        let mut earlier = None;
        self.stop.send_modify(|stop| {
            earlier.clone_from(stop);
            stop.get_or_insert(why);
        });
        earlier
    }

    /// Asks for the removal and waits for it. Returns why the snapshot had already ended, or `None` if it was intact
    /// until this request. A snapshot that an earlier request is still removing was not intact.
    pub(super) async fn remove(&self, why: Stop) -> Option<String> {
        let earlier = self.stop(why);
        self.gone().await;
        let ended = Some(self.state.borrow().ended.clone()).filter(|ended| !ended.is_empty());
        ended.or(earlier.map(|stop| stop.describe().to_owned()))
    }

    pub(super) async fn stopped(&self) -> Stop {
        let mut stop = self.stop.subscribe();
        let stop = stop.wait_for(Option::is_some).await.ok().and_then(|why| why.clone());
        stop.unwrap_or(Stop::Deleted)
    }

    async fn gone(&self) {
        let _ = self.is_gone.subscribe().wait_for(|is_gone| *is_gone).await;
    }
}

#[derive(Default)]
struct State {
    entries: BTreeMap<String, Arc<Entry>>,
    closed_because: Option<&'static str>,
}

#[derive(Default)]
pub struct Registry {
    state: Mutex<State>,
}

impl Registry {
    pub fn list(&self) -> Vec<Snapshot> {
        let state = self.state.lock();
        let entries = state.entries.values();
        entries.map(|entry| entry.state.borrow().clone()).collect()
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<Entry>> {
        self.state.lock().entries.get(name).cloned()
    }

    /// Reserves the name until the reservation is dropped. An empty name is replaced by the current time in UTC.
    pub(super) fn reserve(&self, name: &str, temporary: bool) -> Result<Reservation<'_>, Status> {
        let mut state = self.state.lock();
        if let Some(why) = state.closed_because {
            return Err(Status::unavailable(why));
        }
        let name = match name {
            "" => unused_name(&state.entries, unix_ms()),
            name => name.to_owned(),
        };
        check_name(&name).map_err(Status::invalid_argument)?;
        if state.entries.contains_key(&name) {
            return Err(Status::already_exists(format!(
                "this node already has a snapshot named {name}; choose another name, or run `holdfast snapshot delete \
                 {name}`"
            )));
        }
        if state.entries.len() >= SNAPSHOTS_MAX {
            return Err(Status::resource_exhausted(format!(
                "this node already has {SNAPSHOTS_MAX} snapshots; delete one that `holdfast snapshot list` shows"
            )));
        }
        let id = rand::random_range(1..=u64::MAX);
        let entry = Arc::new(Entry {
            state: watch::Sender::new(Snapshot {
                name: name.clone(),
                id,
                temporary,
                ..Snapshot::default()
            }),
            name: name.clone(),
            id,
            stop: watch::Sender::default(),
            is_gone: watch::Sender::default(),
        });
        state.entries.insert(name, entry.clone());
        Ok(Reservation { registry: self, entry })
    }

    /// Ends all snapshots, which releases the store, and refuses new ones.
    pub async fn close(&self, why: &'static str) {
        let entries: Vec<_> = {
            let mut state = self.state.lock();
            state.closed_because = Some(why);
            state.entries.values().cloned().collect()
        };
        for entry in &entries {
            entry.stop(Stop::Closed(why));
        }
        let gone = futures::future::join_all(entries.iter().map(|entry| entry.gone()));
        if tokio::time::timeout(CLOSE_WITHIN, gone).await.is_err() {
            tracing::warn!("removing the snapshots takes too long; the next start removes what is left");
        }
    }
}

pub(super) struct Reservation<'a> {
    registry: &'a Registry,
    pub(super) entry: Arc<Entry>,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.registry.state.lock().entries.remove(&self.entry.name);
        self.entry.is_gone.send_replace(true);
    }
}

/// Returns a name such as `20260301T031500Z`, with a number appended if that is taken.
fn unused_name(entries: &BTreeMap<String, Arc<Entry>>, now_unix_ms: u64) -> String {
    let time = holdfast_monitoring::events::time::rfc3339(now_unix_ms).replace(['-', ':'], "");
    let first = format!("{}Z", time.split('.').next().unwrap_or_default());
    let mut name = first.clone();
    for number in 2.. {
        if !entries.contains_key(&name) {
            break;
        }
        name = format!("{first}-{number}");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_directory_or_control_a_terminal() {
        for name in ["backup", "2026-03-01", "a.b_c", &"x".repeat(64)] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in [
            "",
            ".",
            "..",
            "../x",
            "a/b",
            "-f",
            "a b",
            "a\n",
            "\x1b[2J",
            "é",
            &"x".repeat(65),
        ] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn a_name_is_taken_until_its_reservation_is_dropped() {
        let registry = Registry::default();
        let first = registry.reserve("a", false).ok();
        assert!(first.is_some() && registry.reserve("a", true).is_err());
        drop(first);
        assert!(registry.reserve("a", true).is_ok());
    }

    #[tokio::test]
    async fn only_the_first_of_two_removals_finds_the_snapshot_intact() {
        let registry = Registry::default();
        let reservation = registry.reserve("job", true).unwrap();
        let entry = reservation.entry.clone();
        let (first, second, ()) = futures::join!(entry.remove(Stop::Deleted), entry.remove(Stop::Finished(0)), async {
            drop(reservation);
        });
        assert_eq!((first, second.as_deref()), (None, Some("it was deleted")));
    }

    #[test]
    fn chosen_names_differ_and_their_number_is_limited() {
        assert_eq!(unused_name(&BTreeMap::new(), 1_772_334_900_123), "20260301T031500Z");
        let registry = Registry::default();
        let held: Vec<_> = (0..20).filter_map(|_| registry.reserve("", false).ok()).collect();
        assert_eq!((held.len(), registry.list().len()), (SNAPSHOTS_MAX, SNAPSHOTS_MAX));
    }
}
