//! The workload's unit definitions for vip-agent, and the commands that the agent runs for those units.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Subcommand;
use rustix::process::Signal;
use toml::{Table, Value};

use super::postgresql;
use super::writers::Load;
use crate::process::ProcessId;

/// The commands that vip-agent runs. A start command stays in the foreground. If it is given a pid file, it records its
/// process there.
#[derive(Debug, Subcommand)]
pub enum Service {
    /// Runs PostgreSQL with its data in DATA.
    Postgresql { data: PathBuf, pid_file: PathBuf },
    /// Writes files to the mount at ROOT, and notes the acknowledgements in NOTES.
    Write {
        #[arg(long)]
        root: PathBuf,
        #[arg(long)]
        notes: PathBuf,
        #[arg(long)]
        pid_file: PathBuf,
        #[command(subcommand)]
        load: Load,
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
            Self::Write {
                root,
                notes,
                pid_file,
                load,
            } => {
                note(&pid_file)?;
                load.run(&root, &notes)?;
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
fn note(pid_file: &Path) -> Result<()> {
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

/// Returns the `[[unit]]` tables for PostgreSQL, a recorder of `calls` calls and a log writer.
pub fn units(program: &Path, calls: u32) -> Result<String> {
    tables([
        database(program)?,
        writer(program, "recorder", &calls.to_string()),
        writer(program, "logger", ""),
    ])
}

/// Returns the unit that runs the `Load` with this name and these arguments.
pub fn writer(program: &Path, name: &str, arguments: &str) -> Table {
    unit(program, name, &format!("{} {arguments}", write_command(name)))
}

/// Returns the subcommand of `Service` that starts the `Load` with this name. The notes go to the node's directory,
/// outside the mount.
pub fn write_command(name: &str) -> String {
    format!("write --root {{mnt}} --notes {{dir}}/{name}.notes --pid-file {{dir}}/{name}.pid {name}")
}

/// Returns the words that run a subcommand of `Service`. `program` must offer those below its subcommand `unit`.
pub fn command(program: &Path, subcommand: &str) -> Value {
    let program = program.to_string_lossy();
    words([&*program, "unit"].into_iter().chain(subcommand.split_whitespace()))
}

/// Formats the units as TOML `[[unit]]` tables.
pub fn tables(units: impl IntoIterator<Item = Table>) -> Result<String> {
    let all = Value::Array(units.into_iter().map(Value::Table).collect());
    Ok(toml::to_string(&Table::from_iter([("unit".to_owned(), all)]))?)
}

/// Returns the PostgreSQL unit.
pub fn database(program: &Path) -> Result<Table> {
    let pg_isready = postgresql::programs()?
        .join("pg_isready")
        .to_string_lossy()
        .into_owned();
    let mut database = unit(
        program,
        "postgresql",
        "postgresql {mnt}/postgresql/data {dir}/postgresql.pid",
    );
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

/// Returns a unit that is started by a subcommand of `Service`, which must write the pid file `{dir}/NAME.pid`.
fn unit(program: &Path, name: &str, start: &str) -> Table {
    let with_pid_file = |verb: &str| command(program, &format!("{verb} {{dir}}/{name}.pid"));
    Table::from_iter([
        ("name".to_owned(), Value::from(name)),
        ("start".to_owned(), command(program, start)),
        ("stop".to_owned(), with_pid_file("stop")),
        ("status".to_owned(), with_pid_file("status")),
    ])
}

fn words<'a>(words: impl IntoIterator<Item = &'a str>) -> Value {
    Value::Array(words.into_iter().map(Value::from).collect())
}
