//! Looks up and marks legal holds, which keep a recording from being deleted (rule 9 in `lib.rs`). `purge::hold` sets
//! and releases them.
//!
//! Each archived copy of a held recording has the hold in its record, and in its entry in the archive's index. A
//! further record under the recording's identity, the *mark*, protects its local file and its kept versions.

use bytes::Bytes;
use holdfast_proto::recordings::ArchivedCopy;

use crate::{Change, RecordingId, Result, Volume};

fn key(id: RecordingId) -> Bytes {
    [&b"mrec/held/"[..], &id.0.to_be_bytes()].concat().into()
}

/// Returns the change that sets or removes a recording's mark.
pub(crate) fn mark(id: RecordingId, is_held: bool) -> Change {
    (key(id), is_held.then(Bytes::new))
}

/// Always returns true, except when a test has inserted the bug of ignoring holds.
fn are_holds_honored() -> bool {
    #[cfg(test)]
    if crate::model::Mutation::IgnoreHolds.is_on() {
        return false;
    }
    true
}

/// Returns true if the copy is under a legal hold.
pub(crate) fn is_on(copy: &ArchivedCopy) -> bool {
    are_holds_honored() && copy.hold.is_some()
}

/// Returns true if the recording has the mark of a legal hold.
pub fn is_held(volume: &impl Volume, id: RecordingId) -> Result<bool> {
    Ok(are_holds_honored() && volume.get(&key(id))?.is_some())
}
