//! Looks up and marks legal holds, which keep a recording from being deleted (rule 9 in `lib.rs`). `purge::hold` sets
//! and releases them.
//!
//! Each archived copy of a held recording has the hold in its record, and in its entry in the archive's index. A
//! further record under the recording's identity, the *mark*, protects its local file and its kept versions.
//!
//! A hold has one or more *reasons*, which are stored as one text. It lasts until each of them has been released.

use bytes::Bytes;
use holdfast_proto::recordings::{ArchivedCopy, LegalHold};
use prost::Message as _;

use crate::{Change, Error, RecordingId, Result, Volume};

/// What stands between two reasons of a hold.
const SEPARATOR: &str = "; ";

/// Returns the operator's text as one reason.
pub(crate) fn as_reason(text: &str) -> String {
    text.trim().replace(SEPARATOR, ", ")
}

pub(crate) fn reasons(hold: &LegalHold) -> impl Iterator<Item = &str> {
    hold.reason.split(SEPARATOR)
}

/// Returns the hold that has each reason of these holds once, and the earliest of their times.
pub(crate) fn union<'a>(holds: impl IntoIterator<Item = &'a LegalHold>) -> Option<LegalHold> {
    let holds = Vec::from_iter(holds);
    let mut distinct = Vec::new();
    for reason in holds.iter().flat_map(|hold| reasons(hold)) {
        if !distinct.contains(&reason) {
            distinct.push(reason);
        }
    }
    Some(LegalHold {
        unix_ms: holds.iter().map(|hold| hold.unix_ms).min()?,
        reason: distinct.join(SEPARATOR),
    })
}

/// Returns what is left of a hold when one reason has ended.
pub(crate) fn without(hold: &LegalHold, ended: &str) -> Option<LegalHold> {
    let left = Vec::from_iter(reasons(hold).filter(|reason| *reason != ended));
    #[cfg(test)]
    if crate::model::Mutation::ReleaseEveryReason.is_on() {
        return None;
    }
    (!left.is_empty()).then(|| LegalHold {
        reason: left.join(SEPARATOR),
        unix_ms: hold.unix_ms,
    })
}

/// Returns the key of the empty record which says that this text is or was the reason of a hold.
pub(crate) fn reason_key(reason: &str) -> Bytes {
    [&b"mrec/reason/"[..], blake3::hash(reason.as_bytes()).as_bytes()]
        .concat()
        .into()
}

/// Returns the key of the empty record which says that holds have come from a backup or from another owner of the
/// archive. The reasons that have ended there are unknown.
pub(crate) fn foreign_key() -> Bytes {
    Bytes::from_static(b"mrec/reason/")
}

fn key(id: RecordingId) -> Bytes {
    [&b"mrec/held/"[..], &id.0.to_be_bytes()].concat().into()
}

/// Returns the change that sets a recording's mark, or removes it if `hold` is `None`.
pub(crate) fn mark(id: RecordingId, hold: Option<&LegalHold>) -> Change {
    (key(id), hold.map(|hold| hold.encode_to_vec().into()))
}

/// Returns the hold in a recording's mark. A mark of 0.5.0 or earlier has none.
pub(crate) fn of_mark(volume: &impl Volume, id: RecordingId) -> Result<Option<LegalHold>> {
    let decode = |value| LegalHold::decode(value).map_err(|_| Error::Corrupt("the record of a legal hold"));
    let value = volume.get(&key(id))?.filter(|value| !value.is_empty());
    value.map(decode).transpose()
}

/// Always returns true, except when a test has inserted the bug of ignoring holds.
fn are_holds_honored() -> bool {
    cfg_select! {
        test => !crate::model::Mutation::IgnoreHolds.is_on(),
        _ => true,
    }
}

/// Returns true if the copy is under a legal hold.
pub(crate) fn is_on(copy: &ArchivedCopy) -> bool {
    are_holds_honored() && copy.hold.is_some()
}

/// Returns true if the recording has the mark of a legal hold.
pub(crate) fn is_held(volume: &impl Volume, id: RecordingId) -> Result<bool> {
    Ok(are_holds_honored() && volume.get(&key(id))?.is_some())
}
