//! Decides whether an entry may be proposed. Every node logs and applies the same entries, so an entry that cannot be
//! logged or applied would stop all nodes, and would stop them again at every start. The limits do not depend on any
//! node's configuration.

use super::effects::{Effect, Entry};
use crate::meta::key;
use crate::types::{MAX_FILE, MAX_WRITE};
use bytes::Bytes;

/// The maximum size of an encoded entry, and the most bytes that one entry may write to files. It is half of the
/// smallest log segment, and half of what one resync or repair message can carry.
pub const MAX_ENTRY: usize = 2 << 20;
/// The maximum length of a new metadata key. Such a key can hold a path of PATH_MAX bytes, and the keys that a check
/// lists still fit into one message.
pub const MAX_KEY: usize = 8 << 10;

/// The reason why an entry must not be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Inadmissible {
    #[error("the change is too large for one log entry or for a file")]
    TooLarge,
    #[error("the change has a metadata key of more than {MAX_KEY} bytes")]
    KeyTooLong,
    #[error("the change cannot be applied")]
    Malformed,
}

/// Returns the encoded entry if every node can log and apply it.
pub fn admit(entry: &Entry) -> Result<Bytes, Inadmissible> {
    let mut written = 0;
    for effect in &entry.effects {
        let end = match effect {
            Effect::Put { key, .. } | Effect::Delete { key } if key.is_empty() || key::is_own(key) => {
                return Err(Inadmissible::Malformed);
            }
            // Only puts are limited, so that a longer key that an earlier release wrote can still be deleted.
            Effect::Put { key, .. } if key.len() > MAX_KEY => return Err(Inadmissible::KeyTooLong),
            Effect::Check { .. } if entry.effects.len() > 1 => return Err(Inadmissible::Malformed),
            Effect::Write { data, .. } if data.len() > MAX_WRITE => return Err(Inadmissible::TooLarge),
            Effect::Write { offset, data, .. } => {
                written += data.len();
                offset.saturating_add(data.len() as u64)
            }
            Effect::Zero { offset, len, .. } => offset.saturating_add(*len),
            Effect::Truncate { size, .. } => *size,
            Effect::Put { .. } | Effect::Delete { .. } | Effect::Purge { .. } | Effect::Check { .. } => 0,
        };
        if end > MAX_FILE || written > MAX_ENTRY {
            return Err(Inadmissible::TooLarge);
        }
    }
    let encoded = entry.encode();
    (encoded.len() <= MAX_ENTRY)
        .then_some(encoded)
        .ok_or(Inadmissible::TooLarge)
}
