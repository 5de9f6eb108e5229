//! The recorder and the log writer, as units of the PBX: each appends to files on the mount and notes, outside of it,
//! what a successful write has promised.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::pattern::Pattern;
use crate::clock::{Deadline, now, pause, unix_ms};

/// 200 ms of sound.
const RECORDING_CHUNK: usize = 3200;
const RECORDING_EVERY: Duration = Duration::from_millis(200);
/// Three minutes; then the next call begins.
const CALL_CHUNKS: u64 = 900;
const LOG_CHUNK: usize = 96;
const LOG_EVERY: Duration = Duration::from_millis(20);

/// Files that grow one after the other, piece by piece.
struct Appender {
    folder: PathBuf,
    name: String,
    chunk: usize,
    every: Duration,
    /// Before the first chunk, so that the calls don't all write at the same moment.
    delay: Duration,
    /// After so many chunks, the first time and later, comes the next file; never if there is none.
    chunks: Option<(u64, u64)>,
}

/// So many calls under way at any time; returns at the first error, which ends them all.
pub fn recorder(folder: &Path, acks: &Path, calls: u32) -> Result<()> {
    // A file each, and a shell's own limit is about one thousand. What can't be opened is said then.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let all = Rlimit {
        current: maximum,
        maximum,
    };
    let _ = setrlimit(Resource::Nofile, all);
    let line = |line: u32| Appender {
        folder: folder.to_owned(),
        name: format!("line-{line:04}"),
        chunk: RECORDING_CHUNK,
        every: RECORDING_EVERY,
        delay: RECORDING_EVERY * line / calls,
        // Some end at any time.
        chunks: Some((1 + CALL_CHUNKS * u64::from(line) / u64::from(calls), CALL_CHUNKS)),
    };
    run_all(folder, acks, (0..calls).map(line).collect())
}

/// The PBX's log: small appends, often.
pub fn logger(folder: &Path, acks: &Path) -> Result<()> {
    let appender = Appender {
        folder: folder.to_owned(),
        name: "pbx.log".to_owned(),
        chunk: LOG_CHUNK,
        every: LOG_EVERY,
        delay: Duration::ZERO,
        chunks: None,
    };
    run_all(folder, acks, vec![appender])
}

fn run_all(folder: &Path, acks: &Path, appenders: Vec<Appender>) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("creating {}", folder.display()))?;
    let notes = OpenOptions::new().create(true).append(true).open(acks);
    let notes = Arc::new(notes.with_context(|| format!("opening {}", acks.display()))?);
    let (ended, wait) = std::sync::mpsc::channel();
    for appender in appenders {
        let (notes, ended) = (Arc::clone(&notes), ended.clone());
        // The receiver is gone only when another one has failed already.
        thread::spawn(move || drop(ended.send(appender.run(&notes))));
    }
    drop(ended);
    wait.recv().context("nothing to write")?
}

impl Appender {
    /// In files of its own: whoever went on where a former node had ended would write again, the same, what was lost of it.
    fn run(&self, notes: &File) -> Result<()> {
        let began = unix_ms();
        pause(self.delay);
        let Some((first, later)) = self.chunks else {
            return self.fill(&format!("{began}-{}", self.name), u64::MAX, notes);
        };
        let lengths = std::iter::once(first).chain(std::iter::repeat(later));
        for (number, chunks) in lengths.enumerate() {
            let name = format!("{began}-{}-call-{number}.wav", self.name);
            self.fill(&name, chunks * self.chunk as u64, notes)?;
        }
        Ok(())
    }

    /// Appends to the file until it has `full` bytes.
    fn fill(&self, name: &str, full: u64, notes: &File) -> Result<()> {
        let (path, pattern) = (self.folder.join(name), Pattern::of(name));
        let file = OpenOptions::new().create_new(true).append(true).open(&path);
        let file = file.with_context(|| format!("creating {}", path.display()))?;
        let mut end = 0;
        while end < full {
            let next = Deadline::after(self.every);
            let chunk = pattern.bytes(end, self.chunk);
            let began = now();
            let written = (&file)
                .write(&chunk)
                .with_context(|| format!("appending to {}", path.display()))?;
            let took = began.elapsed().as_micros();
            ensure!(written > 0, "a write to {} wrote nothing", path.display());
            end += written as u64;
            // One short line in one write: also a thousand threads don't mix their notes.
            (&mut &*notes)
                .write_all(format!("{name} {end} {took}\n").as_bytes())
                .context("recording the acknowledged writes")?;
            pause(next.left());
        }
        Ok(())
    }
}

/// What the units of one or more nodes have noted.
#[derive(Default)]
pub struct Noted {
    /// The last acknowledged end of each file.
    pub ends: BTreeMap<String, u64>,
    /// How long each acknowledged `write` took, µs.
    pub micros: Vec<u32>,
}

impl Noted {
    /// A torn last line counts as not acknowledged.
    pub fn read(&mut self, acks: &Path) -> Result<()> {
        if !acks.exists() {
            return Ok(());
        }
        let text = fs::read_to_string(acks).with_context(|| format!("reading {}", acks.display()))?;
        let whole = text.rfind('\n').map_or("", |last| &text[..last]);
        for line in whole.lines() {
            let odd = || format!("invalid line in {}: {line}", acks.display());
            let mut words = line.split(' ');
            let (Some(name), Some(end), Some(micros)) = (words.next(), words.next(), words.next()) else {
                bail!(odd());
            };
            let end: u64 = end.parse().with_context(odd)?;
            self.micros.push(micros.parse().with_context(odd)?);
            match self.ends.get_mut(name) {
                Some(known) => *known = end.max(*known),
                None => drop(self.ends.insert(name.to_owned(), end)),
            }
        }
        Ok(())
    }
}

/// Compares a file with what belongs into it, up to its end, which must not lie before `acknowledged`.
pub fn verify(path: &Path, name: &str, acknowledged: u64) -> Result<u64> {
    let file = File::open(path).with_context(|| format!("opening {}", path.display()))?;
    let (pattern, mut buffer, mut at) = (Pattern::of(name), vec![0; 1 << 20], 0);
    loop {
        let length = file
            .read_at(&mut buffer, at)
            .with_context(|| format!("reading {} at {at}", path.display()))?;
        if length == 0 {
            break;
        }
        if let Some(wrong) = pattern.first_difference(at, &buffer[..length]) {
            anyhow::bail!("{name} is wrong at byte {wrong} ({acknowledged} bytes were acknowledged)");
        }
        at += length as u64;
    }
    ensure!(
        at >= acknowledged,
        "{name} has {at} bytes; {acknowledged} were acknowledged"
    );
    Ok(at)
}
