//! Types and limits that several modules share. Each kind of number has its own type.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// The position of an entry in the replicated log. The first entry has index 1, and 0 means "before the first
    /// entry".
    LogIndex
);
number!(
    /// A Raft term. 0 means "before the first term".
    Term
);
number!(
    /// An inode number, which is never reused. The root directory is 1, as FUSE requires.
    Ino
);

impl LogIndex {
    pub const ZERO: Self = Self(0);
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Ino {
    pub const ROOT: Self = Self(1);
}

/// A file timestamp: seconds and nanoseconds since 1970, UTC. The seconds may be negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time {
    pub secs: i64,
    pub nanos: u32,
}

impl Time {
    /// Returns the time one nanosecond later.
    #[must_use]
    pub fn next(self) -> Self {
        if self.nanos >= 999_999_999 {
            Self {
                secs: self.secs.saturating_add(1),
                nanos: 0,
            }
        } else {
            Self {
                nanos: self.nanos + 1,
                ..self
            }
        }
    }
}

/// An upper bound for indexes, terms and counters. Real values never come near it, so a stored value that reaches it is
/// corrupt. Arithmetic on smaller values does not overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

/// The block size in bytes. Each block of a file has one checksum, and direct I/O is aligned to this size.
pub const BLOCK: u64 = 4096;

/// The maximum file size, slightly below the limit of ext4 with 4 KiB blocks. An entry that exceeds it must not get
/// into the log: if a disk could not apply the entry, it would stop all nodes, and again at every start.
pub const MAX_FILE: u64 = (1 << 44) - 2 * BLOCK;

/// The largest end offset that is accepted in data from a peer or a disk. It exceeds `MAX_FILE` because earlier
/// releases accepted offsets up to this value. It is the largest signed 64-bit offset minus one block, so that rounding
/// to blocks cannot overflow.
pub const MAX_OFFSET: u64 = i64::MAX as u64 - BLOCK;

/// The maximum length of a name in a directory, in bytes.
pub const MAX_NAME: usize = 255;

/// The maximum number of bytes in one write effect. The caller splits larger writes.
pub const MAX_WRITE: usize = 1 << 20;
