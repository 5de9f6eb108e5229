//! The keys and records about recordings. The keys start with `m`. Every release replicates such keys, even those that
//! it does not know.
//!
//! | key | value |
//! |---|---|
//! | `mrec/kept` | [`Kept`] |
//! | `mrec/version/` time ino | [`Version`] |
//! | `mrec/file/` ino, `mrec/copy/` path NUL hash, `mrec/due/` time ino | written by the daemon |

use crate::error::BadRecord;
use crate::meta::key::{self, Key};
use crate::types::Ino;
use bytes::{Buf, BufMut, Bytes};

/// The prefix of all keys in the table above.
pub(crate) const PREFIX: &[u8] = b"mrec/";
pub const VERSIONS: &[u8] = b"mrec/version/";
pub const FILES: &[u8] = b"mrec/file/";
pub const COPIES: &[u8] = b"mrec/copy/";
/// The prefix of the records of renamed directories. A big-endian number follows.
pub const MOVES: &[u8] = b"mrec/move/";
const FORMAT: u8 = 1;

/// The least number of bytes that a kept version counts against the space limit. This bounds the number of versions.
const CHARGE_MIN: u64 = 16 << 10;

pub fn kept_key() -> Key {
    key::own("rec/kept")
}

/// Returns the key of the daemon's record about a recording.
pub fn file_key(ino: Ino) -> Key {
    [FILES, &ino.0.to_be_bytes()].concat().into()
}

/// Returns the number of bytes that a version of this size counts against the space limit.
pub fn charge(size: u64) -> u64 {
    size.max(CHARGE_MIN)
}

/// The totals of all kept versions of recordings. They are unrelated to the state that a resync keeps (`store::kept`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The directory that holds the versions. It has no entry in any directory, so the mount never shows it.
    pub directory: Ino,
    pub count: u64,
    pub bytes: u64,
}

impl Kept {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![FORMAT];
        for number in [self.directory.0, self.count, self.bytes] {
            out.put_u64_le(number);
        }
        out.into()
    }

    pub fn decode(value: &[u8]) -> Result<Self, BadRecord> {
        match value {
            [FORMAT, rest @ ..] if rest.len() == 24 => {
                let mut rest = rest;
                Ok(Self {
                    directory: Ino(rest.get_u64_le()),
                    count: rest.get_u64_le(),
                    bytes: rest.get_u64_le(),
                })
            }
            _ => Err(BadRecord {
                what: "total of kept versions",
                len: value.len(),
            }),
        }
    }
}

/// Why a version was kept. The numbers are stored on disk and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Truncated = 1,
    Replaced = 2,
    Deleted = 3,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::Replaced => "replaced",
            Self::Deleted => "deleted",
        }
    }
}

/// The previous content of a recording. Its inode has the recording's attributes, including the birth time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub kept_unix_ms: u64,
    pub ino: Ino,
    pub reason: Reason,
    pub charge: u64,
    /// The recording's path at that time, relative to the root.
    pub path: Bytes,
}

impl Version {
    /// The keys sort from the oldest version to the newest.
    pub fn key(&self) -> Key {
        [VERSIONS, &self.kept_unix_ms.to_be_bytes(), &self.ino.0.to_be_bytes()]
            .concat()
            .into()
    }

    pub fn encode(&self) -> Bytes {
        [&[FORMAT, self.reason as u8][..], &self.charge.to_le_bytes(), &self.path]
            .concat()
            .into()
    }

    pub fn decode(key: &[u8], value: &Bytes) -> Result<Self, BadRecord> {
        let bad = || BadRecord {
            what: "kept version",
            len: value.len(),
        };
        let mut tail = key
            .strip_prefix(VERSIONS)
            .filter(|tail| tail.len() == 16 && value.len() >= 10 && value[0] == FORMAT)
            .ok_or_else(bad)?;
        let reasons = [Reason::Truncated, Reason::Replaced, Reason::Deleted];
        let reason = reasons.into_iter().find(|reason| *reason as u8 == value[1]);
        Ok(Self {
            kept_unix_ms: tail.get_u64(),
            ino: Ino(tail.get_u64()),
            reason: reason.ok_or_else(bad)?,
            charge: (&value[2..]).get_u64_le(),
            path: value.slice(10..),
        })
    }
}
