//! Records the longest election timeout that a leader may still rely on.
//!
//! A follower promises its leader not to vote for one election timeout. The configuration may have a shorter timeout
//! after a restart, while the leader's lease still follows the old one.

use holdfast_storage::disk::{Disk, state_file};
use holdfast_storage::error::StoreError;

const FILE: &str = "promise-ms";
/// No valid configuration has a longer election timeout.
const LONGEST_MS: u64 = 1_000_000;

/// Returns the recorded timeout, or `None` for a store that has made no promise yet. An unreadable value is an error,
/// because it may have been a long one.
pub(crate) fn recorded_ms(disk: &impl Disk) -> Result<Option<u64>, StoreError> {
    let Some(text) = state_file::read_plain(disk, FILE)? else {
        return Ok(None);
    };
    let ms = text.trim().parse().ok().filter(|ms| *ms <= LONGEST_MS);
    ms.map(Some).ok_or_else(|| StoreError::Identity {
        path: FILE.into(),
        why: "expected this node's previous election timeout in milliseconds. Wait for the longest election timeout \
              that it ever had, then remove this file from the store's directory"
            .into(),
    })
}

fn record(disk: &impl Disk, election_ms: u64) -> Result<(), StoreError> {
    state_file::write_plain(disk, FILE, &format!("{election_ms}\n"))
}

/// Returns how long a node that starts now must stay out of elections. A longer timeout than the recorded one is
/// recorded here, before the node makes any promise with it.
pub(super) fn on_start(disk: &impl Disk, election_ms: u64) -> Result<u64, StoreError> {
    match recorded_ms(disk)? {
        Some(before_ms) if before_ms >= election_ms => Ok(before_ms),
        _ => record(disk, election_ms).map(|()| election_ms),
    }
}

/// Records a shorter timeout at a graceful stop, if the node has run until its longer promises expired.
pub(super) fn on_stop(disk: &impl Disk, election_ms: u64, ran_ms: u64) -> Result<(), StoreError> {
    match recorded_ms(disk)? {
        Some(before_ms) if before_ms > election_ms && ran_ms > before_ms => record(disk, election_ms),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::disk::sim::SimDisk;

    #[test]
    fn a_shorter_timeout_counts_once_the_longer_one_has_expired() {
        let disk = SimDisk::default();
        let (long, short) = (5000, 1000);
        assert_eq!(on_start(&disk, long).unwrap(), long);
        assert_eq!(on_start(&disk, short).unwrap(), long);
        on_stop(&disk, short, short).unwrap();
        assert_eq!(on_start(&disk, short).unwrap(), long, "it has not run for long enough");
        on_stop(&disk, short, long * 2).unwrap();
        assert_eq!(on_start(&disk, short).unwrap(), short);
        assert_eq!(on_start(&disk, long).unwrap(), long);
    }

    #[test]
    fn an_unreadable_timeout_is_not_taken_for_a_short_one() {
        let disk = SimDisk::default();
        for text in ["", "1000001", "18446744073709551615", "-1"] {
            state_file::write_plain(&disk, FILE, text).unwrap();
            let refused = on_start(&disk, 1000).unwrap_err();
            assert!(refused.to_string().contains("then remove this file"), "{refused}");
        }
    }
}
