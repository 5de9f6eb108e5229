//! Tracks what the file system has acknowledged, and verifies that all of it survived. The workload's units record each
//! acknowledgement as a `Note` in a file outside the mount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::pattern::Pattern;
use crate::lab::Lab;

/// The directory for recordings, relative to the mount. `holdfast init` gives this path the class `recordings`.
pub const RECORDINGS: &str = "pbx/recordings";

/// One acknowledgement. The string is a path relative to the mount, and the number beside it is the file's length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// The file was created, so two nodes have its name at least in memory.
    Created(String),
    /// A write has returned, so two nodes have the data at least in memory. The last number is its latency in µs.
    Received(String, u64, u32),
    /// A sync has returned, so the data is on two disks.
    Durable(String, u64),
    /// Closing a recording has returned, so the data is on two disks and the file will not grow.
    Sealed(String, u64),
    /// The version of the settings file with this number has replaced the previous one, and the sync of its directory
    /// has returned.
    Setting(u64),
}

impl Note {
    pub fn line(&self) -> String {
        match self {
            Self::Created(name) => format!("created {name} 0"),
            Self::Received(name, end, micros) => format!("received {name} {end} {micros}"),
            Self::Durable(name, end) => format!("durable {name} {end}"),
            Self::Sealed(name, end) => format!("sealed {name} {end}"),
            Self::Setting(number) => format!("setting - {number}"),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let (kind, name, number) = (words.next()?, words.next()?.to_owned(), words.next()?.parse().ok()?);
        match kind {
            "created" => Some(Self::Created(name)),
            "received" => Some(Self::Received(name, number, words.next()?.parse().ok()?)),
            "durable" => Some(Self::Durable(name, number)),
            "sealed" => Some(Self::Sealed(name, number)),
            "setting" => Some(Self::Setting(number)),
            _ => None,
        }
    }
}

/// The files that were found, by their paths relative to the mount.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Seen {
    pub files: BTreeMap<String, Found>,
    /// The version number in the settings file, which the workload keeps replacing. It is `None` if that file is
    /// missing or not intact.
    pub setting: Option<u64>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Found {
    pub length: u64,
    /// The offset of the first byte that differs from the expected contents.
    pub wrong: Option<u64>,
}

impl Found {
    /// Compares a whole file with the pattern of its name.
    pub fn read(path: &Path) -> Result<Self> {
        let file = File::open(path).with_context(|| format!("opening {}", path.display()))?;
        let pattern = Pattern::of(&path.file_name().context("a file has a name")?.to_string_lossy());
        let (mut buffer, mut at, mut wrong) = (vec![0; 1 << 20], 0, None);
        loop {
            let length = file
                .read_at(&mut buffer, at)
                .with_context(|| format!("reading {} at {at}", path.display()))?;
            if length == 0 {
                return Ok(Self { length: at, wrong });
            }
            if at == 0 {
                pattern.undo_repair(&mut buffer[..length], file.metadata()?.len());
            }
            wrong = wrong.or_else(|| pattern.first_difference(at, &buffer[..length]));
            at += length as u64;
        }
    }
}

/// Sums over a whole run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    pub recorded_bytes: u64,
    pub recordings: u64,
    pub records: u64,
    pub settings: u64,
}

#[derive(Debug, Clone, Default)]
pub struct Ledger {
    received: BTreeMap<String, u64>,
    /// The lengths that were received before a change that is now durable. All changes are in one ordered log, so these
    /// lengths are durable too.
    ordered: BTreeMap<String, u64>,
    durable: BTreeMap<String, u64>,
    sealed: BTreeSet<String>,
    /// Files that were removed, with a sync of their directory. They must never reappear.
    gone: BTreeSet<String>,
    setting: u64,
    totals: Totals,
    latencies_us: Vec<u32>,
    /// The offset up to which each file of notes has been read.
    read: BTreeMap<PathBuf, u64>,
}

impl Ledger {
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns the latency of each write that was not synced, in the order in which the notes were read.
    pub fn latencies_us(&self) -> &[u32] {
        &self.latencies_us
    }

    /// Reads the notes that a unit has added on any node since the last call.
    pub fn read(&mut self, lab: &Lab, unit: &str) -> Result<()> {
        let mut nodes = lab.nodes().iter();
        nodes.try_for_each(|node| self.read_file(&node.dir().join(format!("{unit}.notes"))))
    }

    /// An incomplete line is left for the next call.
    fn read_file(&mut self, notes: &Path) -> Result<()> {
        let Ok(file) = File::open(notes) else {
            // The unit has never run on this node.
            return Ok(());
        };
        let from = self.read.entry(notes.to_owned()).or_default();
        let length = file.metadata().context("reading the length of the ledger")?.len();
        let mut bytes = vec![0; usize::try_from(length - *from)?];
        file.read_exact_at(&mut bytes, *from)
            .with_context(|| format!("reading {}", notes.display()))?;
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        *from += whole as u64;
        let text = std::str::from_utf8(&bytes[..whole]).context("invalid bytes in the ledger")?;
        for line in text.lines() {
            let note = Note::parse(line).with_context(|| format!("invalid line in {}: {line}", notes.display()))?;
            self.take(note);
        }
        Ok(())
    }

    fn take(&mut self, note: Note) {
        match note {
            Note::Created(name) => {
                self.received.insert(name, 0);
            }
            Note::Received(name, end, micros) => {
                self.latencies_us.push(micros);
                let before = self.received.insert(name, end).unwrap_or(0);
                self.totals.recorded_bytes += end.saturating_sub(before);
            }
            Note::Durable(name, end) => {
                self.durable.insert(name, end);
                self.totals.records += 1;
            }
            Note::Sealed(name, end) => {
                self.durable.insert(name.clone(), end);
                self.sealed.insert(name);
                self.totals.recordings += 1;
            }
            Note::Setting(number) => {
                self.setting = self.setting.max(number);
                self.totals.settings += 1;
            }
        }
    }

    /// Marks everything received so far as durable. Call this when a change that began after the last `read` is
    /// durable.
    pub fn order(&mut self) {
        self.ordered.clone_from(&self.received);
    }

    /// Stops requiring data that was only received, unless `order` has marked it as durable. Call this when more than
    /// one node has lost power.
    pub fn excuse_received(&mut self) {
        self.received = std::mem::take(&mut self.ordered);
    }

    /// Reads the files that were acknowledged from the mount at `root`, and no others.
    pub fn look(&self, root: &Path) -> Result<Seen> {
        let mut seen = Seen::default();
        for name in BTreeSet::from_iter(self.received.keys().chain(self.durable.keys())) {
            seen.files.insert(name.clone(), Found::read(&root.join(name))?);
        }
        Ok(seen)
    }

    /// Returns one message for each way in which `seen` contradicts the acknowledgements.
    pub fn judge(&self, seen: &Seen) -> Vec<String> {
        let mut broken = Vec::new();
        for (promise, floor) in [("durable", &self.durable), ("received", &self.received)] {
            for (name, end) in floor {
                match seen.files.get(name) {
                    None => broken.push(format!("{name} is missing; {end} bytes were acknowledged as {promise}")),
                    Some(file) if file.length < *end => broken.push(format!(
                        "{name} has {} bytes; {end} were acknowledged as {promise}",
                        file.length
                    )),
                    Some(_) => {}
                }
            }
        }
        for (name, file) in &seen.files {
            if let Some(at) = file.wrong {
                broken.push(format!("{name} is wrong at byte {at} of {}", file.length));
            }
            if self.gone.contains(name) {
                broken.push(format!("{name} was removed and synced, and is there again"));
            }
            let end = self.durable.get(name).filter(|_| self.sealed.contains(name));
            if end.is_some_and(|end| file.length > *end) {
                broken.push(format!(
                    "{name} has {} bytes, more than when it was closed",
                    file.length
                ));
            }
        }
        match seen.setting {
            Some(number) if number >= self.setting => {}
            Some(number) => broken.push(format!("setting {number} is there; {} was acknowledged", self.setting)),
            None if self.setting > 0 => broken.push("the setting is missing, or a mixture of two".into()),
            None => {}
        }
        broken
    }

    /// Returns the finished files, except for the newest `keep` of each kind. A PBX would have moved such files away.
    pub fn old(&self, keep: usize) -> Vec<String> {
        let (recordings, records): (Vec<_>, Vec<_>) =
            self.durable.keys().partition(|name| name.starts_with(RECORDINGS));
        let closed = recordings.into_iter().filter(|name| self.sealed.contains(*name));
        let old = |names: Vec<&String>| {
            let count = names.len().saturating_sub(keep);
            names.into_iter().take(count).cloned().collect::<Vec<_>>()
        };
        // Names begin with a timestamp, so the oldest files come first.
        [old(closed.collect()), old(records)].concat()
    }

    pub fn removed(&mut self, names: Vec<String>) {
        for name in names {
            self.durable.remove(&name);
            self.received.remove(&name);
            self.sealed.remove(&name);
            self.gone.insert(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Found, Ledger, Note, Seen};

    fn seen(files: &[(&str, u64)]) -> Seen {
        let found = |length| Found { length, wrong: None };
        Seen {
            files: files
                .iter()
                .map(|(name, length)| ((*name).to_owned(), found(*length)))
                .collect(),
            setting: Some(5),
        }
    }

    #[test]
    fn what_is_less_than_acknowledged_is_found() {
        let mut ledger = Ledger::default();
        let notes = [
            Note::Created("a".into()),
            Note::Received("a".into(), 30, 800),
            Note::Durable("b".into(), 20),
            Note::Sealed("c".into(), 10),
            Note::Setting(5),
        ];
        for note in notes {
            assert_eq!(Note::parse(&note.line()).as_ref(), Some(&note));
            ledger.take(note);
        }
        let good = seen(&[("a", 30), ("b", 25), ("c", 10)]);
        assert_eq!(ledger.judge(&good), Vec::<String>::new());
        for bad in [
            seen(&[("a", 29), ("b", 25), ("c", 10)]),
            seen(&[("a", 30), ("b", 19), ("c", 10)]),
            seen(&[("a", 30), ("b", 25)]),
            seen(&[("a", 30), ("b", 25), ("c", 11)]),
            Seen {
                setting: Some(4),
                ..good
            },
        ] {
            assert_eq!(ledger.judge(&bad).len(), 1, "{bad:?}");
        }
        ledger.order();
        ledger.take(Note::Received("a".into(), 35, 900));
        assert_eq!(ledger.judge(&seen(&[("a", 30), ("b", 25), ("c", 10)])).len(), 1);
        ledger.excuse_received();
        assert_eq!(
            ledger.judge(&seen(&[("a", 30), ("b", 25), ("c", 10)])),
            Vec::<String>::new()
        );
        assert_eq!(ledger.judge(&seen(&[("a", 29), ("b", 25), ("c", 10)])).len(), 1);
        ledger.excuse_received();
        assert!(ledger.judge(&seen(&[("b", 20), ("c", 10)])).is_empty());
        ledger.removed(vec!["c".into()]);
        assert!(ledger.judge(&seen(&[("b", 20)])).is_empty());
        assert_eq!(ledger.judge(&seen(&[("b", 20), ("c", 10)])).len(), 1);
    }
}
