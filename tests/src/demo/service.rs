//! The demo's unit definitions for vip-agent, and the commands that the agent runs for those units.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Subcommand;
use rustix::process::Signal;
use toml::{Table, Value};

use super::postgresql;
use super::unit::{logger, recorder};
use crate::process::ProcessId;

/// The commands that vip-agent runs. A start command stays in the foreground. If it is given a pid file, it records its
/// process there.
#[derive(Debug, Subcommand)]
pub enum Service {
    /// Runs PostgreSQL with its data in DATA.
    Postgresql { data: PathBuf, pid_file: PathBuf },
    /// Records CALLS simultaneous synthetic calls into FOLDER.
    Recorder {
        calls: u32,
        directory: PathBuf,
        acks: PathBuf,
        pid_file: PathBuf,
    },
    /// Writes a log file in FOLDER.
    Logger {
        directory: PathBuf,
        acks: PathBuf,
        pid_file: PathBuf,
    },
    /// Relays TCP connections on ADDRESS to the PostgreSQL of the Kamailio profile.
    Relay { address: Ipv4Addr },
    /// Asks a unit to stop. With --fast, sends SIGINT, so that PostgreSQL disconnects its clients instead of waiting
    /// for them.
    Stop {
        pid_file: PathBuf,
        #[arg(long)]
        fast: bool,
    },
    /// Exits with code 0 if the unit is running.
    Status { pid_file: PathBuf },
}

impl Service {
    /// Runs the command. Only `Status` can return false, which means that the unit is not running.
    pub fn run(self) -> Result<bool> {
        match self {
            Self::Postgresql { data, pid_file } => {
                note(&pid_file)?;
                postgresql::serve(&data)?;
            }
            Self::Recorder {
                calls,
                directory,
                acks,
                pid_file,
            } => {
                note(&pid_file)?;
                recorder(&directory, &acks, calls)?;
            }
            Self::Logger {
                directory,
                acks,
                pid_file,
            } => {
                note(&pid_file)?;
                logger(&directory, &acks)?;
            }
            Self::Relay { address } => super::relay::serve(address)?,
            Self::Stop { pid_file, fast } => {
                if let Some(process) = noted(&pid_file)? {
                    process.signal(if fast { Signal::INT } else { Signal::TERM })?;
                }
            }
            Self::Status { pid_file } => return Ok(noted(&pid_file)?.is_some_and(ProcessId::alive)),
        }
        Ok(true)
    }
}

/// Records the calling process in its pid file.
pub fn note(pid_file: &Path) -> Result<()> {
    let own = ProcessId::own().context("reading /proc/self/stat")?;
    fs::write(pid_file, serde_json::to_vec(&own)?).with_context(|| format!("writing {}", pid_file.display()))
}

/// Pauses a unit with SIGSTOP. The unit does no more work, but vip-agent still considers it running.
pub fn hold(pid_file: &Path) -> Result<()> {
    let unit = noted(pid_file)?.with_context(|| format!("{} contains no process id", pid_file.display()))?;
    unit.signal(Signal::STOP).map(drop)
}

fn noted(pid_file: &Path) -> Result<Option<ProcessId>> {
    match fs::read(pid_file) {
        Ok(text) => Ok(Some(
            serde_json::from_slice(&text).with_context(|| format!("reading {}", pid_file.display()))?,
        )),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("reading {}", pid_file.display())),
    }
}

/// Returns the `[[unit]]` tables for the lab. `demo` is the path of this program. The units record their acknowledged
/// writes in the node's directory, outside the mount.
pub fn units(demo: &Path, calls: u32) -> Result<String> {
    let calls = calls.to_string();
    let recorder = [
        "unit",
        "recorder",
        &calls,
        "{mnt}/pbx/recordings",
        "{dir}/recorder.acks",
    ];
    let logger = ["unit", "logger", "{mnt}/log", "{dir}/logger.acks"];
    tables([
        database(demo)?,
        unit(demo, "recorder", &recorder),
        unit(demo, "logger", &logger),
    ])
}

/// Formats the units as TOML `[[unit]]` tables.
pub fn tables(units: impl IntoIterator<Item = Table>) -> Result<String> {
    let all = Value::Array(units.into_iter().map(Value::Table).collect());
    Ok(toml::to_string(&Table::from_iter([("unit".to_owned(), all)]))?)
}

/// Returns the PostgreSQL unit. `program` must offer `Service` as its subcommand `unit`.
pub fn database(program: &Path) -> Result<Table> {
    let pg_isready = postgresql::programs()?
        .join("pg_isready")
        .to_string_lossy()
        .into_owned();
    let mut database = unit(program, "postgresql", &["unit", "postgresql", "{mnt}/postgresql/data"]);
    let probe = [
        pg_isready.as_str(),
        "-q",
        "-h",
        "127.0.0.1",
        "-t",
        "1",
        "-U",
        "postgres",
    ];
    database.insert("health_command".into(), words(probe));
    database.insert("health_every_ms".into(), Value::Integer(250));
    // The timeout is long because the first start creates the database.
    database.insert("start_timeout_ms".into(), Value::Integer(120_000));
    database.insert("health_failures".into(), Value::Integer(8));
    if let Some(Value::Array(stop)) = database.get_mut("stop") {
        stop.push(Value::from("--fast"));
    }
    Ok(database)
}

/// Returns a unit whose start command is `program` with the arguments `start` and the path of the pid file. `program`
/// must offer `Service` as its subcommand `unit`.
pub fn unit(program: &Path, name: &str, start: &[&str]) -> Table {
    let (program, pid_file) = (program.to_string_lossy(), format!("{{dir}}/{name}.pid"));
    let start = [&*program]
        .into_iter()
        .chain(start.iter().copied())
        .chain([pid_file.as_str()]);
    Table::from_iter([
        ("name".to_owned(), Value::from(name)),
        ("start".to_owned(), words(start)),
        ("stop".to_owned(), words([&program, "unit", "stop", &pid_file])),
        ("status".to_owned(), words([&program, "unit", "status", &pid_file])),
    ])
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Value {
    Value::Array(words.into_iter().map(Value::from).collect())
}
