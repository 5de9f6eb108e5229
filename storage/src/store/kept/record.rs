//! The `kept-state` file, which says what the kept state is. docs/internals/formats.md describes it.

use crate::disk::Disk;
use crate::disk::state_file::{self, Contents};
use crate::error::StoreError;
use crate::types::{LogIndex, Term};

pub(super) const FILE: &str = "kept-state";
const VERSION: u64 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptRecord {
    /// False until the log is applied and the metadata is copied. No resync has changed the store until then.
    pub(crate) is_prepared: bool,
    /// The last entry of the log that the store had. The state holds all entries up to it.
    pub last: LogIndex,
    pub(crate) last_term: Term,
    /// The last entry that the node knew to be committed.
    pub committed: LogIndex,
    /// The highest term that the node knew, and its vote in that term.
    pub term: Term,
    pub(crate) vote: u64,
    /// The `joined` index of the store's identity before the resync.
    pub(crate) joined: LogIndex,
    /// The time of the state's last change by the active node's clock, in seconds since 1970. It is 0 if unknown.
    pub changed_unix_s: u64,
    /// The bytes that stay free on the disk.
    pub(crate) reserve: u64,
}

impl KeptRecord {
    /// Returns `None` if the file is missing or corrupt.
    pub(crate) fn read<D: Disk>(disk: &D) -> Result<Option<Self>, StoreError> {
        Ok(match state_file::read(disk, FILE)? {
            Contents::Text(text) => Self::decode(&text),
            Contents::Absent | Contents::Corrupt => None,
        })
    }

    fn decode(text: &str) -> Option<Self> {
        let mut words = text.split_ascii_whitespace();
        let mut number = || words.next()?.parse::<u64>().ok();
        if number()? != VERSION {
            return None;
        }
        Some(Self {
            is_prepared: number()? != 0,
            last: LogIndex(number()?),
            last_term: Term(number()?),
            committed: LogIndex(number()?),
            term: Term(number()?),
            vote: number()?,
            joined: LogIndex(number()?),
            changed_unix_s: number()?,
            reserve: number()?,
        })
    }

    pub(crate) fn write<D: Disk>(&self, disk: &D) -> Result<(), StoreError> {
        let numbers = [
            VERSION,
            self.is_prepared.into(),
            self.last.0,
            self.last_term.0,
            self.committed.0,
            self.term.0,
            self.vote,
            self.joined.0,
            self.changed_unix_s,
            self.reserve,
        ];
        let line = numbers.map(|number| number.to_string()).join(" ");
        state_file::write(disk, FILE, &format!("{line}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn the_first_version_is_read_and_written() {
        const TEXT: &str = "1 1 900 7 880 8 2 40 1800000000 67108864\n";
        let record = KeptRecord {
            is_prepared: true,
            last: LogIndex(900),
            last_term: Term(7),
            committed: LogIndex(880),
            term: Term(8),
            vote: 2,
            joined: LogIndex(40),
            changed_unix_s: 1_800_000_000,
            reserve: 64 << 20,
        };
        assert_eq!(KeptRecord::decode(TEXT), Some(record));
        let disk = SimDisk::new();
        record.write(&disk).unwrap();
        assert_eq!(state_file::read(&disk, FILE).unwrap(), Contents::Text(TEXT.into()));
    }
}
