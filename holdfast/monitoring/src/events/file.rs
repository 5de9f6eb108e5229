//! The file `events.jsonl` in the store's directory. Changes are appended, and the file is rewritten to drop old lines.
//!
//! The history in memory is what is served, so a full or hung disk only delays this copy.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::events::Record;
use holdfast_system::clock::unix_ms;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Event;
use super::journal::{BYTES_MAX, Entry, Journal};

const NAME: &str = "events.jsonl";
const VERSION: u32 = 1;
/// A file that has reached this length is rewritten from the journal.
const FILE_BYTES_MAX: u64 = 2 * BYTES_MAX as u64;
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Old events are dropped this often even if nothing else changes.
const EXPIRE_EVERY: Duration = Duration::from_secs(3600);

/// One line of the file. A record that has changed has several lines, which the journal merges when it is loaded.
#[derive(Serialize, Deserialize)]
struct Line {
    version: u32,
    revision: u64,
    pending: Vec<String>,
    provisional: bool,
    event: Event,
}

/// Returns the stored events of a node whose daemon does not run, oldest first.
pub(crate) fn stored_events(store: &Path) -> io::Result<Vec<Event>> {
    let journal = Journal::new();
    journal.merge(read(store)?, unix_ms());
    Ok(journal.select(|_| true).iter().map(|entry| entry.event()).collect())
}

/// Reads the records in the file. Lines that are torn or corrupt are skipped, because the peers still have those
/// events.
pub(crate) fn read(store: &Path) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    let file = File::open(store.join(NAME))?;
    for line in BufReader::new(file.take(2 * FILE_BYTES_MAX)).split(b'\n') {
        let line = serde_json::from_slice::<Line>(&line?).ok();
        if let Some(line) = line.filter(|line| line.version == VERSION) {
            records.push(Record {
                event: serde_json::to_string(&line.event)?,
                revision: line.revision,
                pending: line.pending,
                provisional: line.provisional,
            });
        }
    }
    Ok(records)
}

/// Writes every change of the journal to the file. After each attempt, successful or not, it publishes the journal's
/// sequence number in `tried`.
pub(crate) async fn persist(journal: Arc<Journal>, store: PathBuf, tried: watch::Sender<u64>) {
    let mut changes = journal.changes();
    let mut writer = Writer { store, written: None };
    let mut has_failed = false;
    loop {
        let sequence = *changes.borrow_and_update();
        let journal = journal.clone();
        let work = tokio::task::spawn_blocking(move || {
            // Merging nothing drops the events that have become too old.
            journal.merge(Vec::new(), unix_ms());
            (writer.write(&journal), writer)
        });
        let (result, returned) = work.await.expect("a panic of the writer restarts this task");
        writer = returned;
        tried.send_replace(sequence);
        if let Err(error) = &result
            && !has_failed
        {
            let file = writer.store.join(NAME);
            tracing::warn!(%error, file = %file.display(), "cannot store the event history; it is kept in memory and on the peers");
        }
        has_failed = result.is_err();
        let is_current = writer.written.is_some();
        let _ = tokio::time::timeout(if is_current { EXPIRE_EVERY } else { RETRY_AFTER }, changes.changed()).await;
    }
}

struct Writer {
    store: PathBuf,
    /// `None` means that the file must be rewritten, because its last line may be torn.
    written: Option<Written>,
}

/// What the file contains after the last successful write.
struct Written {
    /// The last change of the journal that is in the file.
    sequence: u64,
    bytes: u64,
    /// The time of the oldest event in the file.
    oldest_ms: Option<u64>,
}

impl Writer {
    fn write(&mut self, journal: &Journal) -> io::Result<()> {
        // Every early return leaves `None` behind, so the next call rewrites the file.
        let written = self.written.take();
        // Write nothing until the store exists: the daemon refuses to create one in a directory that has other files.
        if !self.store.join("identity").exists() {
            return Ok(());
        }
        let (_, oldest_ms) = journal.extent();
        // Expired events stay in the file for at most a day.
        let has_expired = |written: &Written| {
            let times = written.oldest_ms.zip(oldest_ms);
            times.is_some_and(|(stored, kept)| kept.saturating_sub(stored) > 24 * 3600 * 1000)
        };
        let written = written.filter(|written| written.bytes < FILE_BYTES_MAX && !has_expired(written));
        let (entries, cursor, _) = journal.read(written.as_ref().map_or(0, |written| written.sequence), usize::MAX);
        let path = self.store.join(NAME);
        let bytes = match &written {
            Some(written) if entries.is_empty() => written.bytes,
            Some(_) => append(&path, &entries)?,
            None => replace(&path, &entries)?,
        };
        self.written = Some(Written {
            sequence: cursor.sequence,
            bytes,
            oldest_ms: written.and_then(|written| written.oldest_ms).or(oldest_ms),
        });
        Ok(())
    }
}

/// Replaces the file atomically, and returns its new length.
fn replace(path: &Path, entries: &[Arc<Entry>]) -> io::Result<u64> {
    let lines = lines(entries)?;
    holdfast_config::atomic_file::write(path, &lines, 0o600).map(|()| lines.len() as u64)
}

/// Appends the entries and syncs them. Returns the new length of the file.
fn append(path: &Path, entries: &[Arc<Entry>]) -> io::Result<u64> {
    let mut file = OpenOptions::new().append(true).open(path)?;
    file.write_all(&lines(entries)?)?;
    file.sync_data()?;
    Ok(file.metadata()?.len())
}

fn lines(entries: &[Arc<Entry>]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    for entry in entries {
        let line = Line {
            version: VERSION,
            revision: entry.record.revision,
            pending: entry.record.pending.clone(),
            provisional: entry.record.provisional,
            event: entry.event(),
        };
        serde_json::to_writer(&mut out, &line)?;
        out.push(b'\n');
    }
    Ok(out)
}

/// Returns the stored records. A store without the file has none.
pub(crate) fn load(store: &Path) -> Vec<Record> {
    read(store).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            let file = store.join(NAME);
            tracing::warn!(%error, file = %file.display(), "cannot read the event history; it is restored from the peers");
        }
        Vec::new()
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::journal::tests::{record, records};
    use super::*;

    fn writer(store: &Path) -> Writer {
        Writer {
            store: store.to_owned(),
            written: None,
        }
    }

    #[test]
    fn version_1_is_read_and_a_torn_line_is_skipped() {
        let store = tempfile::tempdir().unwrap();
        let line = r#"{"version":1,"revision":2,"pending":["webhook"],"provisional":false,"event":{"id":"a","time":"","unix_ms":7,"cluster":"pbx","kind":"command","severity":"info","node":"n1","recorded_by":"n1","message":"m","user":"root"}}"#;
        fs::write(store.path().join(NAME), format!("\0\0\n{line}\n{}", &line[..50])).unwrap();
        let [found] = &read(store.path()).unwrap()[..] else {
            panic!()
        };
        assert_eq!((found.revision, &found.pending[..]), (2, &["webhook".to_owned()][..]));
        assert!(found.event.contains(r#""user":"root""#));
    }

    #[test]
    fn the_file_follows_the_journal_and_recovers_from_a_failed_write() {
        let store = tempfile::tempdir().unwrap();
        let (journal, mut writer) = (Journal::new(), writer(store.path()));
        let stored = || {
            let again = Journal::new();
            again.merge(load(store.path()), 9);
            records(&again)
        };
        journal.merge(vec![record("a", 1, "one")], 9);
        writer.write(&journal).unwrap();
        assert_eq!(fs::read_dir(store.path()).unwrap().count(), 0, "this is no store yet");

        fs::write(store.path().join("identity"), "").unwrap();
        writer.write(&journal).unwrap();
        journal.settle("a", "webhook");
        writer.write(&journal).unwrap();
        assert_eq!(stored(), records(&journal));

        fs::remove_file(store.path().join(NAME)).unwrap();
        journal.merge(vec![record("b", 2, "two")], 9);
        writer.write(&journal).unwrap_err();
        writer.write(&journal).unwrap();
        assert_eq!((stored().len(), stored()), (2, records(&journal)));
    }

    #[test]
    fn the_file_is_bounded() {
        let store = tempfile::tempdir().unwrap();
        fs::write(store.path().join("identity"), "").unwrap();
        let (journal, mut writer, text) = (Journal::new(), writer(store.path()), "x".repeat(2000));
        for batch in 0..12 {
            let numbers = batch * 500..(batch + 1) * 500;
            journal.merge(numbers.map(|at| record(&at.to_string(), at, &text)).collect(), 9);
            writer.write(&journal).unwrap();
            assert!(fs::metadata(store.path().join(NAME)).unwrap().len() < FILE_BYTES_MAX + (2 << 20));
        }
    }
}
