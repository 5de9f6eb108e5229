//! The call recorder and the log writer, which run as PBX units. Each appends to files on the mount, and records every
//! acknowledged write in a file outside the mount.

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

/// The size of 200 ms of audio, in bytes.
const RECORDING_CHUNK: usize = 3200;
const RECORDING_EVERY: Duration = Duration::from_millis(200);
/// The number of chunks in a call of three minutes. The next call then begins.
const CALL_CHUNKS: u64 = 900;
const LOG_CHUNK: usize = 96;
const LOG_EVERY: Duration = Duration::from_millis(20);

/// Writes a sequence of files, one at a time, by appending a chunk at regular intervals.
struct Appender {
    directory: PathBuf,
    name: String,
    chunk: usize,
    every: Duration,
    /// The delay before the first chunk, so that the calls do not all write at the same moment.
    delay: Duration,
    /// The number of chunks in the first file and in each later file. With `None`, a single file grows without limit.
    chunks: Option<(u64, u64)>,
}

/// Records `calls` simultaneous calls. Returns at the first error, which ends all calls.
pub fn recorder(directory: &Path, acks: &Path, calls: u32) -> Result<()> {
    // Each call needs a descriptor, and the usual soft limit is about a thousand. If the limit cannot be raised, the
    // failed open is reported later.
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let all = Rlimit {
        current: maximum,
        maximum,
    };
    let _ = setrlimit(Resource::Nofile, all);
    let line = |line: u32| Appender {
        directory: directory.to_owned(),
        name: format!("line-{line:04}"),
        chunk: RECORDING_CHUNK,
        every: RECORDING_EVERY,
        delay: RECORDING_EVERY * line / calls,
        // The first calls have different lengths, so that calls end at evenly spread times.
        chunks: Some((1 + CALL_CHUNKS * u64::from(line) / u64::from(calls), CALL_CHUNKS)),
    };
    run_all(directory, acks, (0..calls).map(line).collect())
}

/// Imitates the PBX's log file with small, frequent appends.
pub fn logger(directory: &Path, acks: &Path) -> Result<()> {
    let appender = Appender {
        directory: directory.to_owned(),
        name: "pbx.log".to_owned(),
        chunk: LOG_CHUNK,
        every: LOG_EVERY,
        delay: Duration::ZERO,
        chunks: None,
    };
    run_all(directory, acks, vec![appender])
}

fn run_all(directory: &Path, acks: &Path, appenders: Vec<Appender>) -> Result<()> {
    fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    let notes = OpenOptions::new().create(true).append(true).open(acks);
    let notes = Arc::new(notes.with_context(|| format!("opening {}", acks.display()))?);
    let (ended, wait) = std::sync::mpsc::channel();
    for appender in appenders {
        let (notes, ended) = (Arc::clone(&notes), ended.clone());
        // The send fails only if another appender has already failed.
        thread::spawn(move || drop(ended.send(appender.run(&notes))));
    }
    drop(ended);
    wait.recv().context("nothing to write")?
}

impl Appender {
    /// Writes new files, whose names include the start time. Continuing the files of a former active node would write
    /// any lost bytes again with the same content, and so hide the loss.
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
        let (path, pattern) = (self.directory.join(name), Pattern::of(name));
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
            // Each record is one short line in one write, so the records of even a thousand threads do not interleave.
            (&mut &*notes)
                .write_all(format!("{name} {end} {took}\n").as_bytes())
                .context("recording the acknowledged writes")?;
            pause(next.left());
        }
        Ok(())
    }
}

/// The acknowledged writes that the units of one or more nodes have recorded.
#[derive(Default)]
pub struct Noted {
    /// The acknowledged length of each file, by name.
    pub ends: BTreeMap<String, u64>,
    /// How long each acknowledged `write` took, µs.
    pub micros: Vec<u32>,
}

impl Noted {
    /// Adds the records in the file `acks`, if it exists. An incomplete last line counts as not acknowledged.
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

/// Checks that the whole file matches its pattern and has at least `acknowledged` bytes. Returns its length.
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
