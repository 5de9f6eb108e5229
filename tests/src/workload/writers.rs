//! The PBX units that write files: call recorders, a log writer, and a writer of synced records and settings. Each unit
//! notes what the file system has acknowledged, in a file outside the mount (see `ledger::Note`).

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::ledger::{Note, RECORDINGS};
use super::pattern::{Pattern, version};
use crate::clock::{Deadline, now, pause, unix_ms};

const LOG: &str = "log";
pub const RECORDS: &str = "records";
/// The name of the settings file in the directory `RECORDS`.
pub const SETTING: &str = "setting";
pub const SETTING_BYTES: usize = 64 << 10;
const SETTING_EVERY: Duration = Duration::from_millis(50);
const SHORT_CALLS: u32 = 20;

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum Load {
    /// Records CALLS simultaneous calls of three minutes.
    Recorder { calls: u32 },
    /// Records calls of a few seconds, so that many recordings are closed.
    Calls,
    /// Writes a log file with small, frequent appends.
    Logger,
    /// Appends records and replaces a settings file, with a sync after each change.
    Records,
}

/// The work of one thread, which is given the mount and the file of notes.
type Job = Box<dyn FnOnce(&Path, &File) -> Result<()> + Send>;

impl Load {
    /// Writes to the mount at `root` until the first error, which ends the unit.
    pub fn run(self, root: &Path, notes: &Path) -> Result<()> {
        // Each call needs a descriptor, and the usual soft limit is about a thousand. If the limit cannot be raised,
        // the failed open is reported later.
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        let all = Rlimit {
            current: maximum,
            maximum,
        };
        let _ = setrlimit(Resource::Nofile, all);
        let (directory, jobs): (&str, Vec<Job>) = match self {
            Self::Recorder { calls } => (RECORDINGS, (0..calls).map(|line| long_calls(line, calls)).collect()),
            Self::Calls => (RECORDINGS, (0..SHORT_CALLS).map(short_calls).collect()),
            Self::Logger => (LOG, vec![log()]),
            Self::Records => (RECORDS, vec![records(), Box::new(replace_setting)]),
        };
        fs::create_dir_all(root.join(directory)).with_context(|| format!("creating {directory}"))?;
        let file = File::options().create(true).append(true).open(notes);
        let notes = Arc::new(file.with_context(|| format!("opening {}", notes.display()))?);
        let (ended, wait) = std::sync::mpsc::channel();
        for job in jobs {
            let (root, notes, ended) = (root.to_owned(), Arc::clone(&notes), ended.clone());
            // Sending fails only if another job has already failed.
            thread::spawn(move || drop(ended.send(job(&root, &notes))));
        }
        drop(ended);
        wait.recv().context("nothing to write")?
    }
}

/// Records the calls of one phone line, with 200 ms of audio in each chunk.
fn long_calls(line: u32, lines: u32) -> Job {
    const CALL_CHUNKS: u64 = 900;
    // The first calls have different lengths, so that calls end at evenly spread times.
    let first = 1 + CALL_CHUNKS * u64::from(line) / u64::from(lines);
    let writer = Writer {
        is_append_only: true,
        ..Writer::of_calls(line, lines, 3200, Duration::from_millis(200))
    };
    writer.job(move |number| if number == 0 { first } else { CALL_CHUNKS })
}

fn short_calls(line: u32) -> Job {
    Writer::of_calls(line, SHORT_CALLS, 6400, Duration::from_millis(80)).job(|_| rand::random_range(1..40))
}

fn log() -> Job {
    let writer = Writer {
        directory: LOG,
        suffix: "pbx.log".to_owned(),
        chunk: 96,
        every: Duration::from_millis(20),
        is_append_only: true,
        ..Writer::default()
    };
    writer.job(|_| u64::MAX)
}

fn records() -> Job {
    let writer = Writer {
        directory: RECORDS,
        suffix: "records".to_owned(),
        chunk: 512,
        every: Duration::from_millis(5),
        is_synced: true,
        ..Writer::default()
    };
    // Each file has 1 MiB.
    writer.job(|_| 2048)
}

/// Writes a sequence of files, one at a time, by adding a chunk at regular intervals.
#[derive(Default)]
struct Writer {
    directory: &'static str,
    /// The end of each file's name.
    suffix: String,
    chunk: usize,
    every: Duration,
    /// The delay before the first chunk, so that the calls do not all write at the same moment.
    delay: Duration,
    /// Whether the files are opened with `O_APPEND`.
    is_append_only: bool,
    /// Whether each chunk is synced.
    is_synced: bool,
}

impl Writer {
    fn of_calls(line: u32, lines: u32, chunk: usize, every: Duration) -> Self {
        Self {
            directory: RECORDINGS,
            suffix: format!("line-{line:04}.wav"),
            chunk,
            every,
            delay: every * line / lines,
            ..Self::default()
        }
    }

    /// `chunks` gives the number of chunks in the file with a given number.
    ///
    /// The files are always new, since their names begin with the start time. Continuing the files of a former active
    /// node would write any lost bytes again with the same content, and so hide the loss.
    fn job(self, chunks: impl Fn(u64) -> u64 + Send + 'static) -> Job {
        Box::new(move |root: &Path, notes: &File| {
            let began = unix_ms();
            pause(self.delay);
            (0..).try_for_each(|number| {
                let name = format!("{began}-{number}-{}", self.suffix);
                self.fill(root, &name, chunks(number), notes)
                    .with_context(|| format!("writing {}/{name}", self.directory))
            })
        })
    }

    fn fill(&self, root: &Path, name: &str, chunks: u64, notes: &File) -> Result<()> {
        let (path, pattern) = (format!("{}/{name}", self.directory), Pattern::of(name));
        let mut options = File::options();
        options.create_new(true).write(true).append(self.is_append_only);
        let mut file = options.open(root.join(&path)).context("creating the file")?;
        if !self.is_synced {
            note(notes, &Note::Created(path.clone()))?;
        }
        let mut end = 0;
        for _ in 0..chunks {
            let next = Deadline::after(self.every);
            let chunk = pattern.bytes(end, self.chunk);
            let began = now();
            let written = file.write(&chunk)?;
            let micros = u32::try_from(began.elapsed().as_micros())?;
            ensure!(written > 0, "a write wrote nothing");
            end += written as u64;
            if self.is_synced {
                file.sync_data().context("syncing the file")?;
                note(notes, &Note::Durable(path.clone(), end))?;
            } else {
                note(notes, &Note::Received(path.clone(), end, micros))?;
            }
            pause(next.left());
        }
        close(file).context("closing the file")?;
        if self.directory == RECORDINGS {
            note(notes, &Note::Sealed(path, end))?;
        }
        Ok(())
    }
}

/// Appends a note in a single short write, so that the lines of even a thousand threads do not interleave.
fn note(mut notes: &File, note: &Note) -> Result<()> {
    let line = note.line() + "\n";
    notes.write_all(line.as_bytes()).context("noting an acknowledgement")
}

/// Closes the file and returns the result. Dropping a `File` would discard an error from `close`.
pub fn close(file: File) -> std::io::Result<()> {
    // SAFETY: `into_raw_fd` gives up ownership of the descriptor, so nothing else uses or closes it.
    match unsafe { libc::close(file.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// Replaces the settings file repeatedly in the crash-safe way: write a new file, sync it, rename it over the old one,
/// and sync the directory.
fn replace_setting(root: &Path, notes: &File) -> Result<()> {
    let directory = root.join(RECORDS);
    let (fresh, target) = (directory.join("setting.new"), directory.join(SETTING));
    let replace = |number: u64| -> std::io::Result<()> {
        let mut file = File::create(&fresh)?;
        file.write_all(&version(number, SETTING_BYTES))?;
        file.sync_all()?;
        fs::rename(&fresh, &target)?;
        File::open(&directory)?.sync_all()
    };
    // The numbers follow the clock, so they keep increasing on another node after a failover.
    let mut number = 0;
    loop {
        let next = Deadline::after(SETTING_EVERY);
        number = unix_ms().max(number + 1);
        replace(number).with_context(|| format!("replacing {}", target.display()))?;
        note(notes, &Note::Setting(number))?;
        pause(next.left());
    }
}
