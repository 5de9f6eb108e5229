//! The log as raft-rs sees it: recent entries are in memory, and older ones are read back from disk.
//!
//! The loop that runs the node must not wait for the disk. When a lagging peer needs old entries, `Storage::entries`
//! therefore only records a `Wanted`. A worker reads the entries, and `put_fetched` makes them available for raft-rs's
//! next attempt. The only reads on the loop are those for redo, which applies the entries after the checkpoint again
//! after a start.

use holdfast_storage::disk::resources::is_shortage;
use holdfast_storage::error::LogError;
use holdfast_storage::log::{HardState, LogEntry, effects};
use holdfast_storage::types::{LogIndex, Term};
use raft::eraftpb::{self, ConfState, Entry, EntryType, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

/// Reads entries from disk that are no longer in memory.
pub trait OldEntries {
    fn first_index(&self) -> LogIndex;
    /// Returns false shortly after a start, while older entries may still be found.
    fn is_whole(&self) -> bool {
        true
    }
    fn term(&self, index: LogIndex) -> Option<Term>;
    /// Reads `low..high`, up to about `max_bytes` but at least one entry.
    fn read(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, Unread>;
    /// Reads entries that this node will only apply. They may lack data that its files already have.
    fn read_to_apply(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, Unread> {
        self.read(low, high, max_bytes)
    }
}

/// The reason why entries could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unread {
    /// The entries were removed from the log, or this process lacks a resource. The disk is not at fault.
    NotNow(String),
    /// The entries are corrupt, or the disk returned an error.
    Failed(String),
    /// The data of the first entry was stored only in its file, which has changed since. The disk is not at fault.
    Superseded,
}

impl<D: holdfast_storage::disk::Disk> OldEntries for holdfast_storage::log::LogReader<D> {
    fn first_index(&self) -> LogIndex {
        self.first_index()
    }
    fn is_whole(&self) -> bool {
        self.is_whole()
    }
    fn term(&self, index: LogIndex) -> Option<Term> {
        self.term(index)
    }
    fn read(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, Unread> {
        self.read(low, high, max_bytes).map_err(Unread::from)
    }
    fn read_to_apply(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, Unread> {
        self.read_to_apply(low, high, max_bytes).map_err(Unread::from)
    }
}

impl From<LogError> for Unread {
    fn from(error: LogError) -> Self {
        let why = holdfast_storage::error::chain(&error);
        match &error {
            LogError::Superseded { .. } => Self::Superseded,
            // A conflict can truncate entries that existed when they were requested.
            LogError::Trimmed { .. } | LogError::Beyond { .. } => Self::NotNow(why),
            LogError::Io { source, .. } if !is_the_disks_fault(source) => Self::NotNow(why),
            _ => Self::Failed(why),
        }
    }
}

/// Returns false if this process lacked a resource, or if the kernel refused the request before the disk saw it.
pub(crate) fn is_the_disks_fault(error: &std::io::Error) -> bool {
    !is_shortage(error) && !matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EINTR))
}

/// Converts an entry from its stored form to that of raft-rs.
pub fn to_raft(entry: LogEntry) -> Entry {
    let mut out = Entry::default();
    out.index = entry.index.0;
    out.term = entry.term.0;
    out.data = entry.data;
    if entry.kind != 0 {
        out.entry_type = EntryType::EntryConfChangeV2;
    }
    out
}

/// Converts an entry from the form of raft-rs to its stored form.
pub fn from_raft(entry: &Entry) -> LogEntry {
    LogEntry {
        index: LogIndex(entry.index),
        term: Term(entry.term),
        kind: u8::from(entry.entry_type != EntryType::EntryNormal),
        data: entry.data.clone(),
    }
}

/// The most bytes in a read that blocks the loop.
const REDO_BYTES: usize = 1 << 20;
/// The bytes of applied entries that stay in memory although no peer lacks them. The value is small because memory that
/// is reused at once is still in the CPU cache.
const KEPT_MIN_BYTES: usize = 512 << 10;
/// The distance in bytes between two marks, with which a peer's lag is measured (see `MemoryLog::marks`).
const MARK_EVERY_BYTES: u64 = 256 << 10;
/// The most marks that are kept, which limits how much of the log they cover.
const MARKS_MAX: usize = 1 << 16;
/// The assumed size of an entry whose size is unknown.
const UNKNOWN_ENTRY_BYTES: u64 = 4096;

/// The `Storage` of raft-rs. Some fields are in a `RefCell`, because that trait's methods take `&self`.
pub struct MemoryLog<O> {
    /// Reads the entries before `first` from disk.
    old: O,
    /// The hard state at the start. It is not updated.
    hard_state: HardState,
    voters: Vec<u64>,
    /// Consecutive entries, starting at index `first`.
    entries: VecDeque<Entry>,
    first: u64,
    /// The term of the entry before `first`, which raft-rs needs for a peer that continues at `first`. Small entries
    /// take more space on disk than in memory, so the disk may have dropped that entry already.
    term_before_first: Option<u64>,
    /// The size of `entries`.
    bytes: usize,
    /// The bytes of applied entries that stay in memory for peers that are slightly behind.
    kept_max: usize,
    /// The total size of the entries that were appended since the start and not replaced.
    appended: ByteCounts,
    /// Samples of `appended`: the index of an entry, and the total just before that entry.
    marks: VecDeque<(u64, ByteCounts)>,
    /// Entries that a lagging peer needs and that must be read from disk outside the loop.
    wanted: RefCell<Vec<Wanted>>,
    /// The first indexes of the reads in progress. raft-rs repeats its request at each proposal.
    reading: RefCell<BTreeSet<u64>>,
    /// Entries that were read for a peer and are not sent yet.
    fetched: RefCell<Vec<Entry>>,
    /// The reason why committed, unapplied entries could not be read.
    broken: RefCell<Option<String>>,
    /// The last entry that raft-rs has handed out as committed.
    pub handed_out: u64,
}

/// A request to read the entries `low..high` from disk for a peer.
#[derive(Debug)]
pub struct Wanted {
    pub low: u64,
    pub high: u64,
    pub portion: Portion,
    pub context: GetEntriesContext,
}

/// The size and the delay of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Portion {
    /// The most bytes to read. At least one entry is always read.
    pub bytes: usize,
    /// How long to wait before the read.
    pub rest_ms: u64,
}

impl Portion {
    /// Enough for several messages, without a delay.
    pub const FULL: Self = Self {
        bytes: 4 << 20,
        rest_ms: 0,
    };
}

impl Wanted {
    /// Reads the entries. This runs outside the loop.
    pub fn read(&self, old: &impl OldEntries) -> Result<Vec<Entry>, Unread> {
        fetch(old, self.low, self.high, self.portion.bytes)
    }
}

/// Returns an entry's term from the log on disk, or `None` for index 0.
fn term_of(old: &impl OldEntries, index: u64) -> Option<u64> {
    (index > 0).then(|| old.term(LogIndex(index)))?.map(|term| term.0)
}

/// Returns the size of an entry, with an allowance for its header.
fn size(entry: &Entry) -> usize {
    entry.data.len() + 64
}

/// The space that entries take, in bytes.
#[derive(Clone, Copy, Default)]
struct ByteCounts {
    /// The size in the log.
    log: u64,
    /// The disk space after applying. It can exceed the size in the log: an entry that writes a MiB of zeros is short.
    files: u64,
}

impl ByteCounts {
    /// Entries up to this size are decoded, because they may hold only the length of a run of zeros.
    const SHORT: usize = 1 << 10;

    fn of(entry: &Entry) -> Self {
        let log = size(entry);
        let data = &entry.data;
        let is_short = !data.is_empty() && data.len() <= Self::SHORT;
        let written = if is_short { effects::written(data) } else { 0 };
        Self {
            log: log as u64,
            files: log.max(written) as u64,
        }
    }

    fn add(&mut self, entry: &Entry) {
        let counts = Self::of(entry);
        self.log += counts.log;
        self.files += counts.files;
    }

    fn remove(&mut self, entry: &Entry) {
        let counts = Self::of(entry);
        self.log -= counts.log;
        self.files -= counts.files;
    }
}

/// Returns how many of the entries fit in a message of `max_bytes`. The first one always fits.
fn count_fitting<'a>(entries: impl Iterator<Item = &'a Entry>, max_bytes: usize) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        bytes += size(entry);
        bytes == size(entry) || bytes <= max_bytes
    };
    entries.take_while(fits).count()
}

impl<O: OldEntries> MemoryLog<O> {
    /// See `OldEntries::is_whole`.
    pub fn is_whole(&self) -> bool {
        self.old.is_whole()
    }

    /// Creates a log whose last entry on disk is `last`. It keeps `kept_max` bytes of applied entries for lagging
    /// peers.
    pub fn new(old: O, hard_state: HardState, last: LogIndex, voters: Vec<u64>, kept_max: usize) -> Self {
        Self {
            term_before_first: term_of(&old, last.0),
            old,
            hard_state,
            voters,
            entries: VecDeque::new(),
            first: last.0 + 1,
            bytes: 0,
            kept_max,
            appended: ByteCounts::default(),
            marks: VecDeque::new(),
            wanted: RefCell::default(),
            reading: RefCell::default(),
            fetched: RefCell::default(),
            broken: RefCell::default(),
            handed_out: 0,
        }
    }

    fn last(&self) -> u64 {
        self.first + self.entries.len() as u64 - 1
    }

    /// Appends the entries of a `Ready` and replaces those that conflict.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(head) = entries.first() else { return };
        assert!(
            head.index <= self.last() + 1,
            "entries {}.. would leave a gap behind {}",
            head.index,
            self.last()
        );
        // The new entries replace everything in memory, and some entries that are only on disk.
        if head.index < self.first {
            for replaced in self.entries.drain(..) {
                self.appended.remove(&replaced);
            }
            self.bytes = 0;
            self.first = head.index;
            self.term_before_first = term_of(&self.old, head.index - 1);
        }
        // Remove the entries that the new ones replace, and their marks.
        while self.last() >= head.index && !self.entries.is_empty() {
            let Some(replaced) = self.entries.pop_back() else { break };
            self.bytes -= size(&replaced);
            self.appended.remove(&replaced);
        }
        while self.marks.back().is_some_and(|(index, _)| *index >= head.index) {
            self.marks.pop_back();
        }
        for entry in entries {
            self.mark(entry.index);
            self.appended.add(entry);
            self.bytes += size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Frees memory by dropping the oldest entries. Those up to `index` may go, because they can be read back from
    /// disk. The peers that keep up have the entries up to `replicated`; up to `kept_max` bytes of later ones stay for
    /// them.
    pub fn release(&mut self, index: u64, replicated: u64) {
        let bytes_to_keep = |first| {
            if first <= replicated {
                KEPT_MIN_BYTES
            } else {
                self.kept_max.max(KEPT_MIN_BYTES)
            }
        };
        while self.first <= index && self.bytes > bytes_to_keep(self.first) && !self.entries.is_empty() {
            let released = self.entries.pop_front();
            self.bytes -= released.as_ref().map_or(0, size);
            self.term_before_first = released.map(|entry| entry.term);
            self.first += 1;
        }
    }

    /// Returns the size of the entries in memory.
    pub fn held_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes of all entries that were appended since the start and not replaced.
    pub fn appended_bytes(&self) -> u64 {
        self.appended.log
    }

    /// Adds a mark for the entry that is about to be appended, if the last mark is far enough behind.
    fn mark(&mut self, index: u64) {
        let is_far = |at: &ByteCounts| {
            self.appended.log >= at.log + MARK_EVERY_BYTES || self.appended.files >= at.files + MARK_EVERY_BYTES
        };
        if self.marks.back().is_none_or(|(_, at)| is_far(at)) {
            if self.marks.len() >= MARKS_MAX {
                self.marks.pop_front();
            }
            self.marks.push_back((index, self.appended));
        }
    }

    /// Returns the approximate size of the entries after `index`. Entries from before the start are estimated.
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.size_after(index, |counts| counts.log)
    }

    /// Returns about how many bytes of the entries from `index` on would have to be read from disk.
    pub fn bytes_released_from(&self, index: u64) -> u64 {
        if index >= self.first {
            return 0;
        }
        self.bytes_after(index.saturating_sub(1))
            .saturating_sub(self.bytes as u64)
    }

    /// Returns about how much disk space the entries after `index` take once they are applied.
    pub fn files_after(&self, index: u64) -> u64 {
        self.size_after(index, |counts| counts.files)
    }

    /// Estimates the size of the entries after `index` from the nearest earlier mark. `measure` selects the size.
    fn size_after(&self, index: u64, measure: impl Fn(&ByteCounts) -> u64) -> u64 {
        if index >= self.last() {
            return 0;
        }
        let newer = self.marks.partition_point(|(first, _)| *first <= index + 1);
        match (newer.checked_sub(1), self.marks.front()) {
            (Some(at), _) => measure(&self.appended) - measure(&self.marks[at].1),
            (None, Some((first, at))) => {
                measure(&self.appended) - measure(at) + (first - index - 1) * UNKNOWN_ENTRY_BYTES
            }
            (None, None) => (self.last() - index) * UNKNOWN_ENTRY_BYTES,
        }
    }

    /// Takes the reads from disk that raft-rs has asked for since the last call.
    pub fn take_wanted(&mut self) -> Vec<Wanted> {
        self.wanted.take()
    }

    /// Stores the entries that were read from `low` on, or none if the read failed. raft-rs can take them through
    /// `Storage::entries` until `end_fetched` is called.
    pub fn put_fetched(&mut self, low: u64, entries: Vec<Entry>) {
        self.reading.get_mut().remove(&low);
        self.fetched.replace(entries);
    }

    /// Returns the index of the first fetched entry that is not taken yet.
    pub fn next_fetched(&self) -> Option<u64> {
        self.fetched.borrow().first().map(|entry| entry.index)
    }

    /// Discards the fetched entries that raft-rs has not taken.
    pub fn end_fetched(&mut self) {
        self.fetched.get_mut().clear();
    }

    /// Reads from disk. A failure returns no entries, because raft-rs would panic on an error; `broken` has the reason.
    fn read(&self, low: u64, high: u64, max_bytes: usize) -> Vec<Entry> {
        let high = high.min(self.first);
        let read = self
            .old
            .read_to_apply(LogIndex(low), LogIndex(high), max_bytes.min(REDO_BYTES));
        read.map(|read| read.into_iter().map(to_raft).collect())
            .unwrap_or_else(|unread| {
                let why = match unread {
                    Unread::NotNow(why) | Unread::Failed(why) => why,
                    Unread::Superseded => "their data is no longer in its file".into(),
                };
                self.broken.borrow_mut().get_or_insert(why);
                Vec::new()
            })
    }

    /// Returns the reason why committed entries could not be read for redo, if that has happened.
    pub fn broken(&self) -> Option<String> {
        self.broken.borrow().clone()
    }
}

fn fetch(old: &impl OldEntries, low: u64, high: u64, max_bytes: usize) -> Result<Vec<Entry>, Unread> {
    let read = old.read(LogIndex(low), LogIndex(high), max_bytes)?;
    Ok(read.into_iter().map(to_raft).collect())
}

impl<O: OldEntries> Storage for MemoryLog<O> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = eraftpb::HardState::default();
        hard_state.term = self.hard_state.term.0;
        hard_state.vote = self.hard_state.vote;
        hard_state.commit = self.hard_state.commit.0;
        let mut conf = ConfState::default();
        conf.voters = self.voters.clone();
        Ok(RaftState::new(hard_state, conf))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max = max
            .into()
            .map_or(usize::MAX, |max| usize::try_from(max).unwrap_or(usize::MAX));
        if low < self.old.first_index().0 && low < self.first {
            return Err(Error::Store(StorageError::Compacted));
        }
        if low < self.first {
            if !context.can_async() {
                // Before it campaigns, raft-rs scans the unapplied entries that it handed out for membership changes.
                // There never are any, and a stalled disk would delay the election.
                if low <= self.handed_out {
                    return Ok(Vec::new());
                }
                // This is the redo of the entries after the checkpoint, following a start.
                return Ok(self.read(low, high, max));
            }
            // The entries are for a peer. Return them if a worker has just read them, and otherwise request the read.
            let mut fetched = self.fetched.borrow_mut();
            if fetched.first().is_some_and(|entry| entry.index == low) {
                // The rest goes into later messages. raft-rs keeps asking while it may send.
                let count = count_fitting(fetched.iter().take_while(|entry| entry.index < high), max);
                return Ok(fetched.drain(..count).collect());
            }
            // Another peer that needs the same entries asks again with its next response.
            if self.reading.borrow_mut().insert(low) {
                self.wanted.borrow_mut().push(Wanted {
                    low,
                    high: high.min(self.first),
                    portion: Portion::FULL,
                    context,
                });
            }
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        }
        let from = (low - self.first) as usize;
        let to = (high - self.first) as usize;
        let count = count_fitting(self.entries.range(from..to), max);
        Ok(self.entries.range(from..from + count).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == 0 {
            return Ok(0);
        }
        if index >= self.first {
            let entry = self.entries.get((index - self.first) as usize);
            return entry
                .map(|entry| entry.term)
                .ok_or(Error::Store(StorageError::Unavailable));
        }
        let known = self.term_before_first.filter(|_| index + 1 == self.first);
        known
            .or_else(|| self.old.term(LogIndex(index)).map(|term| term.0))
            .ok_or(Error::Store(StorageError::Compacted))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.old.first_index().0.min(self.first).max(1))
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // A node that is behind the retained log is resynced instead (see `Core::left_behind`).
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Nothing;

    impl OldEntries for Nothing {
        fn first_index(&self) -> LogIndex {
            LogIndex(1)
        }
        fn term(&self, _index: LogIndex) -> Option<Term> {
            None
        }
        fn read(&self, _low: LogIndex, _high: LogIndex, _max_bytes: usize) -> Result<Vec<LogEntry>, Unread> {
            Err(Unread::NotNow("nothing is there".into()))
        }
    }

    fn log_ending_at(last: u64) -> MemoryLog<Nothing> {
        let voters = vec![1, 2, 3];
        MemoryLog::new(Nothing, HardState::default(), LogIndex(last), voters, KEPT_MIN_BYTES)
    }

    fn entry(index: u64, len: usize) -> Entry {
        let mut entry = Entry::default();
        entry.index = index;
        entry.data = vec![0; len].into();
        entry
    }

    /// The log on disk has been overwritten beyond the first entry in memory.
    #[test]
    fn the_term_before_the_first_entry_is_known() {
        let mut log = log_ending_at(0);
        for index in 1..=20 {
            log.append(&[entry(index, 100_000)]);
        }
        log.release(20, u64::MAX);
        assert!(log.first > 1);
        assert_eq!(log.term(log.first_index().unwrap() - 1).unwrap(), 0);
        assert!(log.term(log.first - 2).is_err());
    }

    /// A single read may be larger than the room in a follower's log.
    #[test]
    fn fetched_entries_are_split_into_messages_of_the_requested_size() {
        let mut log = log_ending_at(100);
        let read: Vec<Entry> = (11..=60)
            .map(|index| entry(index, if index == 30 { 5000 } else { 936 }))
            .collect();
        log.put_fetched(11, read);
        let mut low = 11;
        while let Ok(message) = log.entries(low, 61, 4000, GetEntriesContext::empty(true)) {
            assert_eq!(message[0].index, low);
            assert!(message.len() == 1 || message.iter().map(size).sum::<usize>() <= 4000);
            low += message.len() as u64;
        }
        assert_eq!(low, 61, "none is left out");
    }

    /// Otherwise, writes of zeros would fill the disk unnoticed.
    #[test]
    fn zeros_count_with_their_applied_size() {
        let mut log = log_ending_at(0);
        let zeros = |index| {
            let write = effects::Effect::Write {
                ino: holdfast_storage::types::Ino(2),
                offset: index << 20,
                data: vec![0; 1 << 20].into(),
            };
            let effects = vec![write];
            let mut entry = entry(index, 0);
            entry.data = effects::Entry { term: Term(1), effects }.encode();
            entry
        };
        for index in 1..=50 {
            log.append(&[zeros(index)]);
        }
        assert!(log.bytes_after(0) < 50 << 10);
        assert!(log.files_after(0) >= 50 << 20 && log.files_after(49) <= 2 << 20);
        // Another leader's entries replace them.
        log.append(&[entry(11, 100)]);
        assert!((10 << 20..11 << 20).contains(&log.files_after(0)));
        log.append(&[entry(1, 100)]);
        assert_eq!(log.files_after(0), 164);
    }

    #[test]
    fn the_lag_of_a_peer_is_known_after_entries_leave_memory() {
        let mut log = log_ending_at(0);
        for index in 1..=1000 {
            log.append(&[entry(index, 100_000)]);
        }
        log.release(1000, u64::MAX);
        assert!(log.bytes <= KEPT_MIN_BYTES + 100_064);
        for behind in [1, 10, 500, 999] {
            let told = log.bytes_after(1000 - behind);
            let real = behind * 100_064;
            assert!(told >= real && told <= real + 2 * MARK_EVERY_BYTES, "{behind}: {told}");
        }
        assert_eq!(log.bytes_after(1000), 0);
        // Another leader's entries replace the last ones.
        log.append(&[entry(999, 10)]);
        assert!(log.bytes_after(998) <= MARK_EVERY_BYTES, "{}", log.bytes_after(998));
        log.append(&[entry(990, 10)]);
        assert!(log.bytes_after(989) <= 2 * MARK_EVERY_BYTES, "{}", log.bytes_after(989));
    }
}
