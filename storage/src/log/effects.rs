//! The contents of a log entry: *effects*, such as metadata keys to put or delete and bytes to write.
//!
//! The leader has already made every decision, so followers only apply the effects. An entry's data is little-endian: a
//! version (u8), the term in which it was planned (u64), and then the effects, each as a tag (u8) and its fields. See
//! *Log entry* in docs/internals/formats.md.

use crate::error::BadEntry;
use crate::types::{BLOCK, Ino, LogIndex, MAX_OFFSET, MAX_WRITE, Term};
use crate::zeros;
use bytes::{Buf, BufMut, Bytes, BytesMut};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Put {
        key: Bytes,
        value: Bytes,
    },
    Delete {
        key: Bytes,
    },
    /// Writes exactly these bytes to a file. If they are all zeros and at least a block long, the encoded entry stores
    /// only their length.
    Write {
        ino: Ino,
        offset: u64,
        data: Bytes,
    },
    /// Discards the file's data from `size` on. That range then reads as zeros and takes no disk space.
    Truncate {
        ino: Ino,
        size: u64,
    },
    /// Punches a hole. The range then reads as zeros and takes no disk space.
    Zero {
        ino: Ino,
        offset: u64,
        len: u64,
    },
    /// Permanently removes an inode's data and checksums. Separate effects delete its inode record (the `i` key), its
    /// extended attributes (the `x` key) and its orphan record (the `o` key).
    Purge {
        ino: Ino,
    },
    /// Makes each replica hash a part of its state at this log index and report the result to the node that asked.
    Check {
        id: u64,
        part: CheckPart,
    },
}

/// A part of the replicated state that a check compares between replicas at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckPart {
    /// At most `limit` metadata keys, starting at `from` (inclusive), without the block checksums (the `b` keys). The
    /// next part starts where this one ended. If `limit` is 0, the check compares the digest of all keys instead,
    /// including the block checksums.
    Meta { from: Bytes, limit: u32 },
    /// A range of a file's data, read from disk.
    Data { ino: Ino, offset: u64, len: u64 },
}

/// The data of a log entry: its effects, and the term in which they were planned. An entry that was logged in a
/// different term is not applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: Term,
    pub effects: Vec<Effect>,
}

const VERSION: u8 = 1;
const TAG_PUT: u8 = 1;
const TAG_DELETE: u8 = 2;
const TAG_WRITE: u8 = 3;
const TAG_TRUNCATE: u8 = 4;
const TAG_ZERO: u8 = 5;
const TAG_PURGE: u8 = 6;
const TAG_CHECK: u8 = 7;
/// The tag of a write that consists only of zeros.
const TAG_WRITE_ZEROS: u8 = 8;
/// The tags of a `CheckPart`.
const PART_META: u8 = 1;
const PART_DATA: u8 = 2;
/// The length of an entry's header, which holds the version and the term.
const HEADER_LEN: usize = 9;

/// Returns true if the encoded entry requests a comparison of the replicas. Such an entry has no other effect.
pub fn is_check(data: &[u8]) -> bool {
    data.get(HEADER_LEN) == Some(&TAG_CHECK)
}

/// Returns how many bytes an entry writes to files. This can be far more than the entry's size, because a write of
/// zeros is stored as a length.
pub fn written(data: &Bytes) -> usize {
    let is_write = |change: &DataChange<'_>| matches!(change.kind, ChangeKind::Write | ChangeKind::WriteZeros);
    let writes = data_changes(data).filter(is_write);
    writes.map(|write| (write.range.end - write.range.start) as usize).sum()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Write,
    WriteZeros,
    Punch,
    /// A truncation or a purge. Its range has no end.
    Cut,
}

/// What one effect does to the bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataChange<'a> {
    pub kind: ChangeKind,
    pub ino: Ino,
    pub range: std::ops::Range<u64>,
    /// The bytes of a `Write`.
    pub data: &'a [u8],
}

/// An encoded put or delete of a metadata key.
pub(crate) struct KeyChange<'a> {
    pub(crate) is_put: bool,
    pub(crate) encoded: &'a [u8],
}

/// An effect that was read without allocating.
enum Skimmed<'a> {
    Key(KeyChange<'a>),
    Data(DataChange<'a>),
}

/// Lists an entry's effects without allocating. The list ends at a check. It also ends early if the entry is invalid;
/// applying the entry reports why.
fn skim(entry: &[u8]) -> impl Iterator<Item = Skimmed<'_>> {
    fn bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
        let len = from.try_get_u32_le().ok()? as usize;
        from.split_off(..len)
    }
    let mut from = entry.get(HEADER_LEN..).unwrap_or_default();
    let next = move || {
        let effect = from;
        let tag = from.try_get_u8().ok()?;
        if let TAG_PUT | TAG_DELETE = tag {
            let is_put = tag == TAG_PUT;
            bytes(&mut from)?;
            if is_put {
                bytes(&mut from)?;
            }
            let encoded = &effect[..effect.len() - from.len()];
            return Some(Skimmed::Key(KeyChange { is_put, encoded }));
        }
        let ino = Ino(from.try_get_u64_le().ok()?);
        let start = if tag == TAG_PURGE {
            0
        } else {
            from.try_get_u64_le().ok()?
        };
        let (kind, len, data) = match tag {
            TAG_WRITE => bytes(&mut from).map(|data| (ChangeKind::Write, data.len() as u64, data))?,
            TAG_TRUNCATE | TAG_PURGE => (ChangeKind::Cut, u64::MAX, &[][..]),
            TAG_ZERO => (ChangeKind::Punch, from.try_get_u64_le().ok()?, &[][..]),
            TAG_WRITE_ZEROS => (ChangeKind::WriteZeros, from.try_get_u32_le().ok()?.into(), &[][..]),
            _ => return None,
        };
        let range = start..start.saturating_add(len);
        Some(Skimmed::Data(DataChange { kind, ino, range, data }))
    };
    std::iter::from_fn(next).fuse()
}

/// Lists an entry's changes to file data without allocating. The list ends early if the entry is invalid; applying it
/// reports why.
pub fn data_changes(entry: &[u8]) -> impl Iterator<Item = DataChange<'_>> {
    skim(entry).filter_map(|effect| match effect {
        Skimmed::Data(change) => Some(change),
        Skimmed::Key(_) => None,
    })
}

/// Lists an entry's changes to the metadata. The result is the same for the entry's outline, in which zeros replace the
/// written data (see `bypass::record`).
pub(crate) fn key_changes(entry: &[u8]) -> impl Iterator<Item = KeyChange<'_>> {
    skim(entry).filter_map(|effect| match effect {
        Skimmed::Key(change) => Some(change),
        Skimmed::Data(_) => None,
    })
}

/// Returns true if a write of this data is encoded as a length only. For less than a block of zeros, the saving is not
/// worth a separate encoding.
fn is_encoded_as_zeros(data: &[u8]) -> bool {
    data.len() as u64 >= BLOCK && zeros::are_all(data)
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("effects are far below 4 GiB"));
    out.put_slice(bytes);
}

impl Entry {
    pub fn encode(&self) -> Bytes {
        let size: usize = self.effects.iter().map(Effect::size_hint).sum();
        let mut out = BytesMut::with_capacity(HEADER_LEN + size);
        out.put_u8(VERSION);
        out.put_u64_le(self.term.0);
        for effect in &self.effects {
            effect.encode(&mut out);
        }
        out.freeze()
    }

    /// Makes each write refer to its bytes in `encoded` instead of keeping its own copy. `encoded` must be what
    /// `encode` returned for this entry.
    pub fn share_data_with(&mut self, encoded: &Bytes) {
        let is_write = |change: &DataChange<'_>| matches!(change.kind, ChangeKind::Write | ChangeKind::WriteZeros);
        let writes = self.effects.iter_mut().filter_map(|effect| match effect {
            Effect::Write { data, .. } => Some(data),
            _ => None,
        });
        for (data, change) in writes.zip(data_changes(encoded).filter(is_write)) {
            *data = match change.kind {
                ChangeKind::Write => encoded.slice_ref(change.data),
                _ => zeros::of(data.len()),
            };
        }
    }

    /// Decodes an entry without copying: the keys, values and bytes in the effects are slices of `data`.
    pub fn decode(index: LogIndex, data: &Bytes) -> Result<Self, BadEntry> {
        let bad = |what: &str| BadEntry {
            index,
            what: what.into(),
        };
        let mut from = data.clone();
        if from.len() < HEADER_LEN {
            return Err(bad("is shorter than its header"));
        }
        let version = from.get_u8();
        if version != VERSION {
            return Err(bad(&format!(
                "has version {version}, but this release reads version {VERSION}"
            )));
        }
        let term = Term(from.get_u64_le());
        let mut effects = Vec::new();
        while from.has_remaining() {
            effects.push(Effect::decode(&mut from).map_err(|what| bad(&what))?);
        }
        Ok(Self { term, effects })
    }
}

impl Effect {
    fn size_hint(&self) -> usize {
        match self {
            Self::Put { key, value } => 9 + key.len() + value.len(),
            Self::Delete { key } => 5 + key.len(),
            Self::Write { data, .. } if !is_encoded_as_zeros(data) => 21 + data.len(),
            Self::Write { .. }
            | Self::Truncate { .. }
            | Self::Zero { .. }
            | Self::Purge { .. }
            | Self::Check { .. } => 64,
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Put { key, value } => {
                out.put_u8(TAG_PUT);
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Self::Delete { key } => {
                out.put_u8(TAG_DELETE);
                put_bytes(out, key);
            }
            Self::Write { ino, offset, data } if is_encoded_as_zeros(data) => {
                out.put_u8(TAG_WRITE_ZEROS);
                out.put_u64_le(ino.0);
                out.put_u64_le(*offset);
                out.put_u32_le(u32::try_from(data.len()).expect("effects are far below 4 GiB"));
            }
            Self::Write { ino, offset, data } => {
                out.put_u8(TAG_WRITE);
                out.put_u64_le(ino.0);
                out.put_u64_le(*offset);
                put_bytes(out, data);
            }
            Self::Truncate { ino, size } => {
                out.put_u8(TAG_TRUNCATE);
                out.put_u64_le(ino.0);
                out.put_u64_le(*size);
            }
            Self::Zero { ino, offset, len } => {
                out.put_u8(TAG_ZERO);
                out.put_u64_le(ino.0);
                out.put_u64_le(*offset);
                out.put_u64_le(*len);
            }
            Self::Purge { ino } => {
                out.put_u8(TAG_PURGE);
                out.put_u64_le(ino.0);
            }
            Self::Check { id, part } => {
                out.put_u8(TAG_CHECK);
                out.put_u64_le(*id);
                match part {
                    CheckPart::Meta { from, limit } => {
                        out.put_u8(PART_META);
                        put_bytes(out, from);
                        out.put_u32_le(*limit);
                    }
                    CheckPart::Data { ino, offset, len } => {
                        out.put_u8(PART_DATA);
                        out.put_u64_le(ino.0);
                        out.put_u64_le(*offset);
                        out.put_u64_le(*len);
                    }
                }
            }
        }
    }

    fn decode(from: &mut Bytes) -> Result<Self, String> {
        let mut from = FieldReader(from);
        Ok(match from.u8()? {
            TAG_PUT => Self::Put {
                key: from.bytes()?,
                value: from.bytes()?,
            },
            TAG_DELETE => Self::Delete { key: from.bytes()? },
            TAG_WRITE => {
                let ino = Ino(from.u64()?);
                let offset = from.u64()?;
                let data = from.bytes()?;
                within_a_file(offset, data.len() as u64)?;
                Self::Write { ino, offset, data }
            }
            TAG_TRUNCATE => {
                let ino = Ino(from.u64()?);
                let size = from.u64()?;
                within_a_file(size, 0)?;
                Self::Truncate { ino, size }
            }
            TAG_ZERO => {
                let ino = Ino(from.u64()?);
                let offset = from.u64()?;
                let len = from.u64()?;
                within_a_file(offset, len)?;
                Self::Zero { ino, offset, len }
            }
            TAG_PURGE => Self::Purge { ino: Ino(from.u64()?) },
            TAG_CHECK => {
                let id = from.u64()?;
                let part = match from.u8()? {
                    PART_META => CheckPart::Meta {
                        from: from.bytes()?,
                        limit: from.u32()?,
                    },
                    PART_DATA => CheckPart::Data {
                        ino: Ino(from.u64()?),
                        offset: from.u64()?,
                        len: from.u64()?,
                    },
                    other => return Err(format!("check of unknown kind {other}")),
                };
                Self::Check { id, part }
            }
            TAG_WRITE_ZEROS => {
                let ino = Ino(from.u64()?);
                let offset = from.u64()?;
                let len = from.u32()? as usize;
                within_a_file(offset, len as u64)?;
                if !(BLOCK as usize..=MAX_WRITE).contains(&len) {
                    return Err(format!("{len} zeros in one write"));
                }
                Self::Write {
                    ino,
                    offset,
                    data: zeros::of(len),
                }
            }
            other => {
                return Err(format!(
                    "effect of unknown kind {other}; check whether this node runs an older release than its peers"
                ));
            }
        })
    }
}

/// Rejects a range that ends beyond `MAX_OFFSET`. Applying relies on this to round offsets to blocks without overflow.
fn within_a_file(offset: u64, len: u64) -> Result<(), String> {
    match offset.checked_add(len) {
        Some(end) if end <= MAX_OFFSET => Ok(()),
        _ => Err(format!("{len} bytes at offset {offset} exceed the maximum file size")),
    }
}

/// Reads fields from the front of a buffer, and returns an error if the buffer is too short.
struct FieldReader<'a>(&'a mut Bytes);

const TOO_SHORT: &str = "ends inside an effect";

impl FieldReader<'_> {
    fn u8(&mut self) -> Result<u8, &'static str> {
        self.0.try_get_u8().map_err(|_| TOO_SHORT)
    }

    fn u32(&mut self) -> Result<u32, &'static str> {
        self.0.try_get_u32_le().map_err(|_| TOO_SHORT)
    }

    fn u64(&mut self) -> Result<u64, &'static str> {
        self.0.try_get_u64_le().map_err(|_| TOO_SHORT)
    }

    fn bytes(&mut self) -> Result<Bytes, &'static str> {
        let len = self.u32()? as usize;
        (len <= self.0.len()).then(|| self.0.split_to(len)).ok_or(TOO_SHORT)
    }
}
