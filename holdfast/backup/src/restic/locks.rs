//! Waits for restic's locks in the repository, and removes those of dead processes.
//!
//! `restic unlock` removes every lock that looks dead: one that is half an hour old by the clocks, or one that has this
//! host's name and no process here. With a wrong clock, or a second host of the same name, it would remove the lock of
//! a live process. A live process renews its lock under a new id every five minutes, so a lock that looks dead is first
//! watched for longer than that. The exception is a recent shared lock with this host's name, which is what a backup on
//! this host leaves.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use holdfast_system::escape;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;

use super::Repository;
use super::origin::{now, rfc3339};

const PAUSE: Duration = Duration::from_secs(15);
/// The longest wait, in pauses, which is an hour.
const PAUSES_MAX: u32 = 240;
/// A lock that has kept its id for this many pauses, which is six minutes, is dead.
const PAUSES_UNTIL_DEAD: u32 = 24;
/// The age at which a lock looks dead. restic's own limit is 30 minutes. The margin keeps a lock from passing that
/// limit between being read here and `restic unlock`.
const OLD_AFTER: SignedDuration = SignedDuration::from_mins(29);

#[derive(Deserialize)]
struct Lock {
    #[serde(deserialize_with = "rfc3339")]
    time: Timestamp,
    exclusive: bool,
    hostname: String,
    /// The number of pauses for which the lock has kept its id.
    #[serde(skip)]
    watched: u32,
}

/// Whether to run `restic unlock`. That acts on all locks, so the highest verdict of any lock decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    /// `restic unlock` would remove nothing.
    Leave,
    /// It would remove only locks that may go.
    Unlock,
    /// It might remove a live lock, so it must wait.
    Watch,
}

fn decide<'a>(locks: impl Iterator<Item = &'a Lock>, host: &str, now: Timestamp) -> Verdict {
    let verdict = |lock: &Lock| match (now.duration_since(lock.time) > OLD_AFTER, lock.hostname == host) {
        (false, false) => Verdict::Leave,
        _ if lock.watched >= PAUSES_UNTIL_DEAD => Verdict::Unlock,
        (false, true) if !lock.exclusive => Verdict::Unlock,
        _ => Verdict::Watch,
    };
    locks.map(verdict).max().unwrap_or(Verdict::Leave)
}

/// What a command needs before it can begin.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Need {
    SharedAccess,
    ExclusiveAccess,
    /// The locks of dead processes have been removed. Live locks may remain.
    ExpiredLocksRemoved,
}

/// Waits until the need is met, for up to an hour. It returns `Ok` even after that, and the next restic command then
/// reports the lock. `report` gets a line for the operator when the wait begins.
pub(super) fn wait(repository: &Repository, need: Need, report: fn(&str)) -> Result<()> {
    let host = rustix::system::uname();
    let mut locks = BTreeMap::new();
    for pauses in 0..PAUSES_MAX {
        let knows_all_locks = refresh(repository, &mut locks)?;
        let verdict = decide(locks.values(), &host.nodename().to_string_lossy(), now());
        if verdict == Verdict::Unlock && knows_all_locks {
            repository.finish(&mut repository.restic(&["unlock"]))?;
            refresh(repository, &mut locks)?;
        }
        let is_met = match need {
            Need::SharedAccess => locks.values().all(|lock| !lock.exclusive),
            Need::ExclusiveAccess => locks.is_empty(),
            Need::ExpiredLocksRemoved => verdict != Verdict::Watch,
        };
        if is_met {
            break;
        }
        if pauses == 0 {
            let hosts = Vec::from_iter(locks.values().map(|lock| escape::printable(&lock.hostname))).join(", ");
            report(&format!("Waiting for the lock that {hosts} has in the repository."));
        }
        let _ = crossbeam_channel::after(PAUSE).recv();
        for lock in locks.values_mut() {
            lock.watched += 1;
        }
    }
    Ok(())
}

/// Brings `locks` up to date with the repository. Returns false if a lock was renewed meanwhile, so that the map lacks
/// its successor.
fn refresh(repository: &Repository, locks: &mut BTreeMap<String, Lock>) -> Result<bool> {
    let ids = repository.list("locks")?;
    locks.retain(|id, _| ids.contains(id));
    for id in &ids {
        // restic ignores a lock that it cannot read, such as an empty file.
        if !locks.contains_key(id)
            && let Ok(Some(lock)) = repository.query(&mut repository.reader(&["cat", "lock", id]))
        {
            locks.insert(id.clone(), lock);
        }
    }
    Ok(locks.len() == ids.len() || repository.list("locks")? == ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_only_looks_dead_prevents_every_removal() {
        let now = Timestamp::UNIX_EPOCH;
        let lock = |minutes, hostname: &str, exclusive, watched| Lock {
            time: now - SignedDuration::from_mins(minutes),
            exclusive,
            hostname: hostname.into(),
            watched,
        };
        let dead = || lock(90, "peer", false, PAUSES_UNTIL_DEAD);
        for (locks, verdict) in [
            (vec![lock(5, "server", true, 0)], Verdict::Leave),
            (vec![lock(5, "own", false, 0)], Verdict::Unlock),
            (vec![dead(), lock(5, "server", true, 0)], Verdict::Unlock),
            (vec![dead(), lock(90, "server", true, 20)], Verdict::Watch),
            (vec![dead(), lock(5, "own", true, 0)], Verdict::Watch),
        ] {
            assert_eq!(decide(locks.iter(), "own", now), verdict);
        }
    }
}
