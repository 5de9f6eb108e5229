//! The workload of the power test, which runs as PBX units. It records calls and closes each when it ends, appends
//! records and syncs each one, and repeatedly replaces a settings file. Each unit notes what the file system has
//! acknowledged, in a file outside the mount (see `ledger::Note`).
//!
//! The names of recordings and record files are never reused, because they contain the unit's start time. A file's
//! contents are derived from its name (`demo::pattern`).

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::os::fd::IntoRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;
use rand::RngExt as _;
use toml::Table;

use super::ledger::Note;
use crate::clock::{Deadline, pause, unix_ms};
use crate::demo::pattern::Pattern;
use crate::demo::service;

/// The directory for recordings, relative to the mount. `holdfast init` gives this path the class `recordings`.
pub const RECORDINGS: &str = "pbx/recordings";
pub const RECORDS: &str = "records";
/// The name of the settings file in the directory `RECORDS`.
pub const SETTING: &str = "setting";
/// The names of the units, which also name their files of notes.
pub const UNITS: [&str; 2] = ["calls", "records"];

const CALLS: usize = 20;
const CALL_CHUNK: usize = 6400;
const CALL_EVERY: Duration = Duration::from_millis(80);
/// The range for the number of chunks in one call.
const CALL_CHUNKS: std::ops::Range<u64> = 1..40;
const RECORD: usize = 512;
/// The size at which a file of records ends and the next one begins.
const RECORDS_BYTES: u64 = 1 << 20;
const RECORD_EVERY: Duration = Duration::from_millis(5);
const SETTING_BYTES: usize = 64 << 10;
const SETTING_EVERY: Duration = Duration::from_millis(50);

/// The commands that vip-agent runs for the workload, in addition to those of `demo::service::Service`.
#[derive(Debug, Subcommand)]
pub enum Load {
    /// Records calls below the mount at ROOT.
    Calls {
        root: PathBuf,
        notes: PathBuf,
        pid_file: PathBuf,
    },
    /// Appends records and replaces a settings file, with a sync after each change.
    Records {
        root: PathBuf,
        notes: PathBuf,
        pid_file: PathBuf,
    },
}

/// Returns the `[[unit]]` tables. `program` must have `Load` as its subcommand `load`, and `demo::service::Service` as
/// `unit`.
pub fn units(program: &Path) -> Result<String> {
    let ours = |name: &str| -> Table {
        let notes = format!("{{dir}}/{name}.notes");
        service::unit(program, name, &["load", name, "{mnt}", &notes])
    };
    service::tables([service::database(program)?].into_iter().chain(UNITS.map(ours)))
}

impl Load {
    /// Runs the workload until the first error, which ends the unit.
    pub fn run(self) -> Result<()> {
        match self {
            Self::Calls { root, notes, pid_file } => {
                service::note(&pid_file)?;
                let directory = make(&root, RECORDINGS)?;
                let call = move |notes: &Notes, worker: usize| record_calls(&directory, notes, worker);
                all_at_once(&notes, (0..CALLS).map(|_| call.clone()).collect())
            }
            Self::Records { root, notes, pid_file } => {
                service::note(&pid_file)?;
                let directory = make(&root, RECORDS)?;
                let settings = directory.clone();
                let notes = Notes::open(&notes)?;
                let (ended, wait) = std::sync::mpsc::channel();
                let (other, other_ended) = (notes.clone(), ended.clone());
                thread::spawn(move || drop(ended.send(append_records(&directory, &notes))));
                thread::spawn(move || drop(other_ended.send(replace_setting(&settings, &other))));
                wait.recv().context("nothing to write")?
            }
        }
    }
}

fn make(root: &Path, directory: &str) -> Result<PathBuf> {
    let path = root.join(directory);
    fs::create_dir_all(&path).with_context(|| format!("creating {}", path.display()))?;
    Ok(path)
}

/// The file in which all threads of a unit note what was acknowledged.
#[derive(Clone)]
struct Notes(Arc<File>);

impl Notes {
    fn open(path: &Path) -> Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path);
        Ok(Self(Arc::new(
            file.with_context(|| format!("opening {}", path.display()))?,
        )))
    }

    /// Appends a note in a single short write, so that lines from different threads do not interleave.
    fn add(&self, note: &Note) -> Result<()> {
        (&mut &*self.0)
            .write_all(format!("{}\n", note.line()).as_bytes())
            .context("recording the acknowledged writes")
    }
}

fn all_at_once<W>(notes: &Path, workers: Vec<W>) -> Result<()>
where
    W: FnOnce(&Notes, usize) -> Result<()> + Send + 'static,
{
    let notes = Notes::open(notes)?;
    let (ended, wait) = std::sync::mpsc::channel();
    for (number, worker) in workers.into_iter().enumerate() {
        let (notes, ended) = (notes.clone(), ended.clone());
        // Sending fails only if another worker has already failed.
        thread::spawn(move || drop(ended.send(worker(&notes, number))));
    }
    drop(ended);
    wait.recv().context("nothing to write")?
}

fn record_calls(directory: &Path, notes: &Notes, line: usize) -> Result<()> {
    let began = unix_ms();
    // Stagger the phone lines so that they do not all write at the same moment.
    pause(CALL_EVERY * u32::try_from(line)? / u32::try_from(CALLS)?);
    for number in 0_u64.. {
        let name = format!("{began}-{line:02}-{number}.wav");
        let (path, pattern) = (directory.join(&name), Pattern::of(&name));
        let name = format!("{RECORDINGS}/{name}");
        let mut file = File::create_new(&path).with_context(|| format!("creating {}", path.display()))?;
        let mut end = 0;
        notes.add(&Note::Received(name.clone(), end))?;
        for _chunk in 0..rand::rng().random_range(CALL_CHUNKS) {
            let next = Deadline::after(CALL_EVERY);
            let written = file
                .write(&pattern.bytes(end, CALL_CHUNK))
                .with_context(|| format!("appending to {}", path.display()))?;
            ensure!(written > 0, "a write to {} wrote nothing", path.display());
            end += written as u64;
            notes.add(&Note::Received(name.clone(), end))?;
            pause(next.left());
        }
        close(file).with_context(|| format!("closing {}", path.display()))?;
        notes.add(&Note::Sealed(name, end))?;
    }
    Ok(())
}

/// Closes the file and returns the result. Dropping a `File` would discard an error from `close`.
fn close(file: File) -> std::io::Result<()> {
    // SAFETY: `into_raw_fd` gives up ownership of the descriptor, so nothing else uses or closes it.
    match unsafe { libc::close(file.into_raw_fd()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

fn append_records(directory: &Path, notes: &Notes) -> Result<()> {
    let began = unix_ms();
    for number in 0_u64.. {
        let name = format!("{began}-{number}");
        let (path, pattern) = (directory.join(&name), Pattern::of(&name));
        let mut file = File::create_new(&path).with_context(|| format!("creating {}", path.display()))?;
        let mut end = 0;
        while end < RECORDS_BYTES {
            let next = Deadline::after(RECORD_EVERY);
            file.write_all(&pattern.bytes(end, RECORD))
                .and_then(|()| file.sync_data())
                .with_context(|| format!("appending to {}", path.display()))?;
            end += RECORD as u64;
            notes.add(&Note::Durable(format!("{RECORDS}/{name}"), end))?;
            pause(next.left());
        }
    }
    Ok(())
}

/// Replaces the settings file repeatedly in the crash-safe way: write a new file, sync it, rename it over the old one,
/// and sync the directory.
fn replace_setting(directory: &Path, notes: &Notes) -> Result<()> {
    let (fresh, target) = (directory.join("setting.new"), directory.join(SETTING));
    let replace = |number: u64| -> std::io::Result<()> {
        let mut file = File::create(&fresh)?;
        file.write_all(&setting(number))?;
        file.sync_all()?;
        fs::rename(&fresh, &target)?;
        File::open(directory)?.sync_all()
    };
    // The numbers follow the clock, so they keep increasing on another node after a failover.
    let mut number = 0;
    loop {
        let next = Deadline::after(SETTING_EVERY);
        number = unix_ms().max(number + 1);
        replace(number).with_context(|| format!("replacing {}", target.display()))?;
        notes.add(&Note::Setting(number))?;
        pause(next.left());
    }
}

fn setting(number: u64) -> Vec<u8> {
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.extend(Pattern::of(&format!("{SETTING}-{number}")).bytes(0, SETTING_BYTES));
    bytes
}

/// Returns the number of the setting if `bytes` is exactly one complete setting.
pub fn setting_in(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (bytes == setting(number)).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::{setting, setting_in};

    #[test]
    fn a_mixture_of_two_settings_is_none() {
        assert_eq!(setting_in(&setting(7)), Some(7));
        let mut mixed = setting(7);
        mixed[40_000..].copy_from_slice(&setting(8)[40_000..]);
        assert_eq!(setting_in(&mixed), None);
        assert_eq!(setting_in(&setting(7)[..50_000]), None);
    }
}
