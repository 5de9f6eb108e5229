//! Decides which file system a backup belongs to, and which backups may be pruned. The rules are:
//!
//! 1. A file system is known by the time of its creation, and a backup has that in a tag.
//! 2. A backup of an earlier release has no such tag. It belongs to the only file system of its host that is known to
//!    have existed then. With none or several, its origin is unknown.
//! 3. A job prunes only backups of its own file system.
//! 4. It spares those of the last two days, those that are kept by name, and the newest complete one of the others.

use std::collections::HashSet;
use std::fmt;

use holdfast_monitoring::events::time;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Deserializer, de};

use crate::escape;

pub(super) const COMPLETE: &str = "complete";
pub(super) const INCOMPLETE: &str = "incomplete";
pub(super) const FILE_SYSTEM: &str = "filesystem=";
pub(super) const KEEP: &str = "keep=";

pub(super) const SPARED_FOR: SignedDuration = SignedDuration::from_hours(48);
/// No release existed before 2026. An earlier creation time comes from a wrong clock, and proves nothing for rule 2.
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
}

impl Backup {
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

    pub fn is_complete(&self) -> bool {
        self.has(COMPLETE)
    }

    pub fn kept_as(&self) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(KEEP))
    }

    pub(crate) fn file_system(&self) -> Option<u64> {
        self.tags
            .iter()
            .find_map(|tag| tag.strip_prefix(FILE_SYSTEM)?.parse().ok())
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
        self.kept_as()
            .map_or(Ok(()), |name| write!(out, ", kept as {}", escape::printable(name)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Unknown,
    /// The file system that was created at this time, in nanoseconds since 1970.
    Other(u64),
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
    /// Returns one element of `holdfast backup list --json`.
    #[doc(hidden)]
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

/// Finds the origins of one host's backups, and returns them oldest first. `own` is 0 if the caller has no file system.
///
/// A backup's time comes from another clock than a file system's creation. `has_newer_files` decides for the backups
/// that seem too old, and is asked only until its first no.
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

/// Returns the ids of the backups that the operator's policy has expired and that the rules let go.
pub(super) fn prunable<'a>(listed: &'a [Listed], expired: &HashSet<String>, now: Timestamp) -> Vec<&'a str> {
    let own = listed.iter().filter(|it| it.origin == Origin::Own).map(|it| &it.backup);
    let ordinary = Vec::from_iter(own.filter(|backup| backup.kept_as().is_none()));
    let newest = ordinary
        .iter()
        .rfind(|backup| backup.is_complete())
        .map(|backup| &backup.id);
    let may_go = |backup: &&Backup| {
        expired.contains(&backup.id) && now.duration_since(backup.time) > SPARED_FOR && Some(&backup.id) != newest
    };
    ordinary
        .into_iter()
        .filter(may_go)
        .map(|backup| backup.id.as_str())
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
        }
    }

    /// Clusters of one name are lost, replaced and upgraded. The policy expires everything, so only the rules protect.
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
                let listed = classify(repository.iter().map(|(it, _)| it.clone()).collect(), own, |_| false);
                let expired = repository.iter().map(|(it, _)| it.id.clone()).collect();
                let gone = prunable(&listed, &expired, at(now));
                let is_ordinary = |(it, of): &&(Backup, u64)| *of == own && it.kept_as().is_none();
                let last_good = repository.iter().filter(is_ordinary).rfind(|(it, _)| it.is_complete());
                let is_old = |(it, _): &&(Backup, u64)| {
                    it.time < at(now - 48 * HOUR_NS) && last_good.is_none_or(|(good, _)| good.id != it.id)
                };
                let expected = Vec::from_iter(repository.iter().filter(is_ordinary).filter(is_old).map(|(it, _)| it));
                assert_eq!(gone, Vec::from_iter(expected.iter().map(|it| &it.id)), "seed {seed}");
                pruned_untagged += expected.iter().filter(|it| it.file_system().is_none()).count();
                repository.retain(|(it, _)| !gone.contains(&it.id.as_str()));
            }
        }
        assert!(pruned_untagged > 0);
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
