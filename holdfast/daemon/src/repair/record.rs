//! The progress of the current scrub and the result of the last one. They are saved in the store directory, so that a
//! scrub continues after a restart.

use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) began_unix_ms: u64,
    /// When the last complete scrub ended, or 0 if none has.
    pub(super) ended_unix_ms: u64,
    /// The key at which the scrub continues, in hexadecimal. `None` means that no scrub is in progress.
    pub(super) next: Option<String>,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) found: u64,
    #[serde(rename = "mended")]
    pub(super) repaired: u64,
    /// True until the metadata has been verified against its digest. The scrub does not finish before that.
    pub(super) unverified: bool,
    /// True if the scrub found that the metadata does not match its digest, or that inodes are unreadable.
    pub(super) metadata_differ: bool,
    /// The number of blocks for which the scrub could not decide whether they are corrupt.
    pub(super) unjudged: u64,
    /// The result of the last complete scrub, kept while the next one is in progress.
    pub(super) last: Option<Findings>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Findings {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) found: u64,
    #[serde(rename = "mended")]
    pub(super) repaired: u64,
    pub(super) metadata_differ: bool,
    pub(super) unjudged: u64,
}

fn path(store: &Path) -> PathBuf {
    store.join("scrub.json")
}

/// Deletes the record if the resync has left corrupt blocks to repair, or has replaced metadata that the record calls
/// corrupt. That makes the next scrub due at once.
#[expect(clippy::disallowed_methods, reason = "it is in root's store")]
pub(crate) fn after_resync(store: &Path, damaged_blocks: u64) {
    if (damaged_blocks > 0 || Record::read(store).metadata_differ)
        && let Err(error) = std::fs::remove_file(path(store))
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, file = %path(store).display(), "could not schedule an early scrub");
    }
}

impl Record {
    /// Returns the time at which the next scrub is due. The result is never 0.
    pub(super) fn due(&mut self, unix_ms: u64, every_ms: u64) -> u64 {
        // If the wall clock was once set to the future, that start time must not postpone the next scrub.
        self.began_unix_ms = self.began_unix_ms.min(unix_ms);
        self.began_unix_ms.saturating_add(every_ms).max(1)
    }

    /// Returns the record of a new scrub that begins at `unix_ms`.
    pub(super) fn begin(&self, unix_ms: u64) -> Self {
        let has_ended = self.next.is_none() && self.ended_unix_ms > 0;
        let own = || Findings {
            keys: self.keys,
            bytes: self.bytes,
            found: self.found,
            repaired: self.repaired,
            metadata_differ: self.metadata_differ,
            unjudged: self.unjudged,
        };
        Self {
            began_unix_ms: unix_ms,
            ended_unix_ms: self.ended_unix_ms,
            next: Some(String::new()),
            unverified: true,
            last: if has_ended { Some(own()) } else { self.last },
            // A mismatch that an interrupted scrub found is kept. A scrub corrects the digest when it finds a mismatch,
            // so the new scrub would not find it again.
            metadata_differ: self.next.is_some() && self.metadata_differ,
            ..Self::default()
        }
    }

    /// Returns true if the metadata must still be verified. This includes a scrub that an older release has begun and
    /// that has read nothing yet.
    pub(super) fn needs_verification(&self) -> bool {
        self.unverified || self.next.as_deref() == Some("")
    }

    /// Reads the record. If it is missing or unreadable, the result is an empty record, so the scrub starts over.
    pub(super) fn read(store: &Path) -> Self {
        match std::fs::read(path(store)).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                tracing::warn!(%error, file = %path(store).display(), "could not read the scrub's progress; it starts over");
                Self::default()
            }
        }
    }

    pub(super) fn write(&self, store: &Path) -> io::Result<()> {
        holdfast_config::atomic_file::write(&path(store), &serde_json::to_vec_pretty(self)?, 0o644)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_result_stays_until_the_next_scrub_has_ended() {
        let mut record = Record::default().begin(1000);
        assert_eq!((record.began_unix_ms, record.last), (1000, None));
        (record.keys, record.found, record.next, record.ended_unix_ms) = (7, 3, None, 2000);
        let next = record.begin(900);
        let last = next.last.unwrap();
        assert_eq!((next.began_unix_ms, next.ended_unix_ms, next.keys), (900, 2000, 0));
        assert_eq!((last.keys, last.found), (7, 3));
        assert_eq!(next.begin(5000).last, next.last, "broken off, and begun anew");
        let differs = Record {
            metadata_differ: true,
            ..next
        };
        assert!(differs.begin(5000).metadata_differ);
    }

    #[test]
    fn a_resumed_scrub_verifies_the_digest_first_unless_that_is_done() {
        let directory = tempfile::tempdir().unwrap();
        let mut record = Record::default().begin(1000);
        record.next = Some("6200".into());
        record.write(directory.path()).unwrap();
        assert!(Record::read(directory.path()).needs_verification());
        record.unverified = false;
        assert!(!record.needs_verification());
    }

    #[test]
    fn the_next_scrub_is_due_after_a_day_even_if_the_clock_was_ahead() {
        const DAY: u64 = 24 * 3_600_000;
        let every_ms = holdfast_config::Scrub::default().every.as_millis() as u64;
        assert!(
            Record::default().due(10 * DAY, every_ms) <= 10 * DAY,
            "the first at once"
        );
        for began in [10 * DAY, 400 * DAY] {
            let mut record = Record::default().begin(began);
            for now in [10 * DAY, 11 * DAY - 1, 12 * DAY] {
                assert_eq!(record.due(now, every_ms), 11 * DAY);
            }
        }
    }

    #[test]
    fn a_record_is_read_back_and_a_corrupt_one_counts_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Record::read(directory.path()), Record::default());
        let record = Record {
            began_unix_ms: 5,
            next: Some("6200".into()),
            ..Record::default()
        };
        record.write(directory.path()).unwrap();
        assert_eq!(Record::read(directory.path()), record);
        std::fs::write(path(directory.path()), "{\"began").unwrap();
        assert_eq!(Record::read(directory.path()), Record::default());
    }
}
