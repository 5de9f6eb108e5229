//! Decides which file system each backup belongs to (its *origin*), in which order the backups were made, and which may
//! be pruned. One repository may have the backups of several file systems under the same host name, as when a lost
//! cluster was set up again. The rules are:
//!
//! 1. A file system is known by the time of its creation, and a backup has that in a tag.
//! 2. A backup of an earlier release has no such tag. It belongs to the only file system of its host that is known to
//!    have existed then. With none or several, its origin is unknown.
//! 3. A job prunes only backups of its own file system.
//! 4. It spares those of the last two days, those that are kept by name, and the newest complete one of the others.
//! 5. An incomplete backup expires when a newer complete one is two days old.
//! 6. Each backup gets a higher number than the last one and than all that its host has in the repository, and the
//!    numbers give the order. A backup of an earlier release has no number. It follows those that are not dated after
//!    it, unless its own date is in the future.

use std::collections::HashSet;
use std::fmt;

use holdfast_monitoring::events::time;
use holdfast_system::clock::Clock;
use holdfast_system::escape;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, de};

// The tags of a backup, or their prefixes. `docs/internals/formats.md` explains them.
pub(super) const COMPLETE: &str = "complete";
pub(super) const INCOMPLETE: &str = "incomplete";
pub(super) const FILE_SYSTEM: &str = "filesystem=";
pub(super) const KEEP: &str = "keep=";
pub(super) const NUMBER: &str = "number=";
pub(super) const LARGE_ATTRIBUTES: &str = "large-attributes";
pub(super) const TREE: &str = "tree=";
pub(super) const ENTRIES: &str = "entries=";

/// Clocks may differ by this much before a date counts as being in the future.
const CLOCKS_APART: SignedDuration = SignedDuration::from_mins(10);
pub(super) const SPARED_FOR: SignedDuration = SignedDuration::from_hours(48);
/// The beginning of 2026. No release existed before that, so an earlier creation time comes from a wrong clock, and
/// proves nothing for rule 2.
const PLAUSIBLE_FROM_NS: u64 = 1_767_225_600_000_000_000;

/// A backup as `restic snapshots --json` shows it.
#[derive(Clone, Debug, Deserialize)]
pub struct Backup {
    pub id: String,
    #[serde(default)]
    pub(super) hostname: String,
    #[serde(deserialize_with = "rfc3339")]
    pub(super) time: Timestamp,
    pub(super) tree: String,
    #[serde(default)]
    pub(super) tags: Vec<String>,
    /// The id that the backup had before its tags were first changed.
    pub(super) original: Option<String>,
    /// True if a later record with other tags has replaced this one. An append-only repository keeps both.
    #[serde(skip)]
    pub(super) is_withdrawn: bool,
    /// The date of the previous backup, if this one's own date cannot be right. `sort` sets it.
    #[serde(skip)]
    estimated_time: Option<Timestamp>,
}

pub(super) fn now() -> Timestamp {
    Timestamp::from_millisecond(Clock::read().now_unix_ms.cast_signed()).unwrap_or_default()
}

impl Backup {
    /// Returns about when the backup was really made, even if its date is wrong.
    pub(crate) fn made_unix_ms(&self) -> u64 {
        self.estimated_time
            .unwrap_or(self.time)
            .as_millisecond()
            .try_into()
            .unwrap_or(0)
    }

    pub(super) fn is_in_future(&self, now: Timestamp) -> bool {
        self.time.duration_since(now) > CLOCKS_APART
    }

    pub(crate) fn unix_ms(&self) -> u64 {
        self.time.as_millisecond().try_into().unwrap_or(0)
    }
}

pub(super) fn rfc3339<'de, D: Deserializer<'de>>(from: D) -> Result<Timestamp, D::Error> {
    String::deserialize(from)?.parse().map_err(de::Error::custom)
}

impl Backup {
    pub(super) fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// Returns the tag that records the backup's present tree, by which a later repair can be detected.
    pub(super) fn tree_tag(&self) -> String {
        format!("{TREE}{:.8}", self.tree)
    }

    pub fn is_complete(&self) -> bool {
        self.has(COMPLETE) && !self.is_withdrawn
    }

    /// Returns the name under which the backup is kept, if it is.
    pub(crate) fn kept_as(&self) -> Option<&str> {
        self.tags
            .iter()
            .find_map(|tag| tag.strip_prefix(KEEP))
            .filter(|_| !self.is_withdrawn)
    }

    /// Returns the creation time of the backup's file system, if it has that tag.
    pub(crate) fn file_system(&self) -> Option<u64> {
        self.tagged(FILE_SYSTEM)
    }

    /// Returns the number in the tag with this prefix.
    pub(super) fn tagged(&self, prefix: &str) -> Option<u64> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(prefix)?.parse().ok())
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = time::local(self.time.as_second().unsigned_abs() * 1000);
        write!(
            out,
            "{:.8} of {} from {time}",
            self.id,
            escape::printable(&self.hostname)
        )?;
        if self.is_in_future(now()) {
            write!(out, " (in the future, so a clock is or was wrong)")?;
        }
        self.kept_as()
            .map_or(Ok(()), |name| write!(out, ", kept as {}", escape::printable(name)))
    }
}

/// The file system of which a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Unknown,
    /// Another file system, which was created at this time, in nanoseconds since 1970.
    Other(u64),
    /// The caller's file system.
    Own,
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => write!(out, "an unknown file system"),
            Self::Other(created_ns) => write!(
                out,
                "the file system created at {}",
                time::local(created_ns / 1_000_000)
            ),
            Self::Own => write!(out, "this file system"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Listed {
    pub backup: Backup,
    pub origin: Origin,
}

impl Listed {
    /// Returns true if its date is in the future.
    pub(crate) fn is_misdated(&self) -> bool {
        self.backup.is_in_future(now())
    }

    /// Returns one element of `holdfast backup list --json`.
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "id": self.backup.id,
            "cluster": self.backup.hostname,
            "time": self.backup.time.to_string(),
            "unix_ms": self.backup.unix_ms(),
            "kept_as": self.backup.kept_as(),
            "file_system": match self.origin {
                Origin::Own => "own",
                Origin::Other(_) => "other",
                Origin::Unknown => "unknown",
            },
        })
    }
}

pub(super) fn is_since(time: Timestamp, created_ns: u64) -> bool {
    time.as_nanosecond() >= i128::from(created_ns)
}

/// Finds the origins of one host's backups by rules 1 and 2, and returns the backups sorted by date. `own` is the
/// creation time of the caller's file system, or 0 if it has none.
///
/// A backup's date comes from another clock than a file system's creation time, so an untagged backup may only seem
/// older than `own`. `has_newer_files` decides for such a backup. It is not called again once it has returned false.
pub(super) fn classify(
    mut backups: Vec<Backup>,
    own: u64,
    mut has_newer_files: impl FnMut(&Backup) -> bool,
) -> Vec<Listed> {
    backups.sort_by_key(|backup| backup.time);
    let origin_of = |created_ns| {
        if created_ns == own {
            Origin::Own
        } else {
            Origin::Other(created_ns)
        }
    };
    // Go from the newest backup to the oldest. `later` collects the other file systems that newer backups name.
    let (mut listed, mut later, mut may_be_own) = (Vec::new(), HashSet::new(), own >= PLAUSIBLE_FROM_NS);
    for backup in backups.into_iter().rev() {
        let origin = if let Some(created_ns) = backup.file_system() {
            later.extend((created_ns != own).then_some(created_ns));
            origin_of(created_ns)
        } else {
            may_be_own = may_be_own && (is_since(backup.time, own) || has_newer_files(&backup));
            let others = later
                .iter()
                .copied()
                .filter(|created_ns| is_since(backup.time, *created_ns));
            match Vec::from_iter(others.chain(may_be_own.then_some(own)))[..] {
                [created_ns] => origin_of(created_ns),
                _ => Origin::Unknown,
            }
        };
        listed.push(Listed { backup, origin });
    }
    listed.reverse();
    listed
}

/// Sorts by the creation of the file system, and then by rule 6. It also estimates the real dates of misdated backups.
pub(super) fn sort(mut listed: Vec<Listed>, own: u64, now: Timestamp) -> Vec<Listed> {
    let numbered = Vec::from_iter(
        listed
            .iter()
            .filter_map(|listed| Some((listed.origin, listed.backup.time, listed.backup.tagged(NUMBER)?))),
    );
    listed.sort_by_cached_key(|Listed { backup, origin }| {
        let created_ns = match origin {
            Origin::Unknown => 0,
            Origin::Other(created_ns) => *created_ns,
            Origin::Own => own,
        };
        let earlier = numbered
            .iter()
            .filter(|(of, time, _)| of == origin && *time <= backup.time);
        let by_date = || (!backup.is_in_future(now)).then(|| earlier.map(|(_, _, number)| *number).max().unwrap_or(0));
        (
            created_ns,
            backup.tagged(NUMBER).or_else(by_date),
            backup.time,
            backup.is_complete(),
        )
    });
    // A date cannot be right if it is later than now, or than that of the file system's last backup.
    for same in listed.chunk_by_mut(|one, other| one.origin == other.origin) {
        let (mut previous, last) = (Timestamp::UNIX_EPOCH, same[same.len() - 1].backup.time);
        for Listed { backup, .. } in same {
            match backup.is_in_future(now.min(last)) {
                true => backup.estimated_time = Some(previous),
                false => previous = backup.time,
            }
        }
    }
    listed
}

/// Returns the ids of the backups that rules 3 to 5 allow to be removed. `listed` must be sorted. `expired` has the ids
/// that the operator's policy would remove.
pub(super) fn prunable<'a>(listed: &'a [Listed], expired: &HashSet<String>, now: Timestamp) -> Vec<&'a str> {
    let own = Vec::from_iter(
        listed
            .iter()
            .filter(|listed| listed.origin == Origin::Own)
            .map(|listed| &listed.backup),
    );
    let is_old = |backup: &Backup| now.duration_since(backup.time) > SPARED_FOR;
    let newest = own
        .iter()
        .rposition(|backup| backup.is_complete() && backup.kept_as().is_none());
    let newest_old = own.iter().rposition(|backup| backup.is_complete() && is_old(backup));
    let may_go = |(position, backup): &(usize, &Backup)| match backup.is_complete() {
        _ if backup.kept_as().is_some() => false,
        true => expired.contains(&backup.id) && is_old(backup) && Some(*position) != newest,
        false => Some(*position) < newest_old,
    };
    own.into_iter()
        .enumerate()
        .filter(may_go)
        .map(|(_, backup)| backup.id.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    const HOUR_NS: u64 = 3_600_000_000_000;

    fn at(ns: u64) -> Timestamp {
        Timestamp::from_nanosecond(ns.into()).unwrap()
    }

    fn backup(ns: u64, tags: Vec<String>) -> Backup {
        let (id, hostname, tree) = (ns.to_string(), String::new(), String::new());
        Backup {
            id,
            hostname,
            time: at(ns),
            tree,
            tags,
            original: None,
            is_withdrawn: false,
            estimated_time: None,
        }
    }

    /// Clusters of one name are lost, replaced and upgraded. The policy expires all complete backups, so only the rules
    /// protect any.
    #[test]
    fn a_job_prunes_its_own_old_backups_and_nothing_else() {
        let mut pruned_untagged = 0;
        for seed in 0..300 {
            let random = &mut StdRng::seed_from_u64(seed);
            let (mut now, mut is_upgraded) = (PLAUSIBLE_FROM_NS, false);
            // Each backup is stored with the file system that it was really made of.
            let (mut own, mut repository) = (now, Vec::<(Backup, u64)>::new());
            for _ in 0..40 {
                now += random.random_range(1..30) * HOUR_NS;
                is_upgraded |= random.random_bool(0.1);
                if random.random_bool(0.1) {
                    own = now;
                }
                let mut tags = vec![if random.random_bool(0.8) { COMPLETE } else { INCOMPLETE }.to_owned()];
                tags.extend(is_upgraded.then(|| format!("{FILE_SYSTEM}{own}")));
                tags.extend((is_upgraded && random.random_bool(0.1)).then(|| format!("{KEEP}name")));
                repository.push((backup(now, tags), own));
                if !is_upgraded {
                    continue;
                }
                let listed = classify(
                    repository.iter().map(|(backup, _)| backup.clone()).collect(),
                    own,
                    |_| false,
                );
                let expired = repository
                    .iter()
                    .filter(|(backup, _)| backup.is_complete())
                    .map(|(backup, _)| backup.id.clone())
                    .collect();
                let gone = prunable(&listed, &expired, at(now));
                let is_ordinary = |(backup, of): &&(Backup, u64)| *of == own && backup.kept_as().is_none();
                let last_good = repository
                    .iter()
                    .filter(is_ordinary)
                    .rfind(|(backup, _)| backup.is_complete());
                let is_old = |(backup, _): &&(Backup, u64)| {
                    let mut complete = repository
                        .iter()
                        .filter(|(other, of)| *of == own && other.is_complete());
                    let deciding = complete.find(|(other, _)| other.time >= backup.time);
                    deciding.is_some_and(|(other, _)| other.time < at(now - 48 * HOUR_NS))
                        && last_good.is_none_or(|(good, _)| good.id != backup.id)
                };
                let expected = Vec::from_iter(
                    repository
                        .iter()
                        .filter(is_ordinary)
                        .filter(is_old)
                        .map(|(backup, _)| backup),
                );
                assert_eq!(
                    gone,
                    Vec::from_iter(expected.iter().map(|backup| &backup.id)),
                    "seed {seed}"
                );
                pruned_untagged += expected.iter().filter(|backup| backup.file_system().is_none()).count();
                repository.retain(|(backup, _)| !gone.contains(&backup.id.as_str()));
            }
        }
        assert!(pruned_untagged > 0);
    }

    #[test]
    fn the_order_is_that_in_which_the_backups_were_made_whatever_the_clocks_said() {
        let start = PLAUSIBLE_FROM_NS;
        let made = [
            (50, None),
            (9000, None),
            (60, Some(1)),
            (61, None),
            (8000, Some(2)),
            (70, Some(3)),
        ];
        let made = made.map(|(hour, number)| {
            let tags = [format!("{FILE_SYSTEM}{start}")]
                .into_iter()
                .chain(number.map(|number| format!("{NUMBER}{number}")));
            backup(start + hour * HOUR_NS, tags.collect())
        });
        let listed = sort(
            classify(made.to_vec(), start, |_| false),
            start,
            at(start + 99 * HOUR_NS),
        );
        assert!(
            listed
                .iter()
                .map(|listed| &listed.backup.id)
                .eq([1, 0, 2, 3, 4, 5].map(|position| &made[position].id))
        );
        assert_eq!(listed[4].backup.made_unix_ms(), made[3].unix_ms());
    }

    #[test]
    fn an_untagged_backup_is_not_claimed_on_weak_evidence() {
        let start = PLAUSIBLE_FROM_NS;
        let old = backup(start + HOUR_NS, vec![COMPLETE.into()]);
        let sibling = backup(start + 2 * HOUR_NS, vec![format!("{FILE_SYSTEM}{start}")]);
        let origin = |backups: &[&Backup], own, has_newer_files| {
            classify(backups.iter().copied().cloned().collect(), own, |_| has_newer_files)[0].origin
        };
        assert_eq!(origin(&[&old], start + 1, false), Origin::Own);
        assert_eq!(origin(&[&old, &sibling], start + 1, false), Origin::Unknown);
        assert_eq!(origin(&[&old], HOUR_NS, true), Origin::Unknown, "the clock was wrong");
        assert_eq!(
            origin(&[&old, &sibling], start + 9 * HOUR_NS, false),
            Origin::Other(start)
        );
        assert_eq!(origin(&[&old], start + 9 * HOUR_NS, true), Origin::Own);
    }
}
