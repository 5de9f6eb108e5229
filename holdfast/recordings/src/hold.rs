//! The marks of a legal hold (rule 9). Each copy of the recording has the hold, and so does its entry in the archive's index.
//! A further record under the recording's identity covers its file and its kept versions.

use bytes::Bytes;
use holdfast_proto::recordings::ArchivedCopy;

use crate::{Change, RecordingId, Result, Volume};

fn key(id: RecordingId) -> Bytes {
    [&b"mrec/held/"[..], &id.0.to_be_bytes()].concat().into()
}

pub(crate) fn mark(id: RecordingId, is_held: bool) -> Change {
    (key(id), is_held.then(Bytes::new))
}

fn counts() -> bool {
    #[cfg(test)]
    if crate::model::Mutation::IgnoreHolds.is_on() {
        return false;
    }
    true
}

pub(crate) fn is_on(copy: &ArchivedCopy) -> bool {
    counts() && copy.hold.is_some()
}

pub fn is_held(volume: &impl Volume, id: RecordingId) -> Result<bool> {
    Ok(counts() && volume.get(&key(id))?.is_some())
}
