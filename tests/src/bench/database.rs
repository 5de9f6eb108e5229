//! Measures PostgreSQL with `pgbench`.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::figures::Figure;
use super::requests::counted;
use super::usage::with_idle_share;
use crate::clock::{now, wait_for};
use crate::process::run_ok;
use crate::workload::postgresql::{AS_POSTGRES, postgres_ids, programs};

const SCALE: &str = "10";
const GROWN_SETTINGS: &str = "-c shared_buffers=1GB";
const LIMIT: Duration = Duration::from_secs(180);

/// A PostgreSQL server. Dropping this value stops the server as a crash would.
pub(super) struct Server {
    bin: PathBuf,
    data: PathBuf,
    /// The directory for the server's socket and log file, on the local disk.
    aside: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        // The command fails if the server is not running, which is harmless.
        let _ = self.control(&["-m", "immediate", "stop"]);
    }
}

impl Server {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let (user, group) = postgres_ids()?;
        let aside = tempfile::Builder::new()
            .prefix("holdfast-bench-pg-")
            .tempdir_in("/var/tmp")?;
        for directory in [dir, aside.path()] {
            chown(directory, Some(user), Some(group))
                .with_context(|| format!("changing the owner of {} to postgres", directory.display()))?;
        }
        Ok(Self {
            bin: programs()?,
            data: dir.join("data"),
            aside,
        })
    }

    fn create(&self) -> Result<Figure> {
        let (data, began) = (self.data.to_string_lossy(), now());
        self.run(
            "initdb",
            &["-D", &data, "-A", "trust", "-U", "bench", "--no-locale", "-E", "UTF8"],
        )?;
        Ok(Figure::less("initdb", "s", began.elapsed().as_secs_f64()))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.aside.path().join("log")).unwrap_or_default()
    }

    fn start(&self, settings: &str) -> Result<()> {
        let aside = self.aside.path().display();
        let (log, options) = (
            format!("{aside}/log"),
            format!("-c listen_addresses='' -k {aside} {settings}"),
        );
        self.control(&["-l", &log, "-o", &options, "start"])
            .map(drop)
            .with_context(|| self.log())
    }

    fn query(&self, sql: &str) -> Result<String> {
        self.client("psql", &["-Atc", sql, "postgres"])
    }

    pub(super) fn create_grown(self) -> Result<()> {
        self.create()?;
        self.start(GROWN_SETTINGS)?;
        self.client("pgbench", &["-q", "-i", "-s", "50", "postgres"])?;
        self.control(&["stop"]).map(drop)
    }

    /// The same number of transactions precedes every crash, so each recovery with these settings has about the same work.
    pub(super) fn crash_after_load(self, settings: &str) -> Result<()> {
        self.start(&format!("{GROWN_SETTINGS} {settings}"))?;
        self.client("pgbench", &["-n", "-c", "8", "-t", "2000", "postgres"])
            .map(drop)
    }

    /// Returns the time from the start to the first commit. With `promotes`, the server starts as the Kamailio profile's does.
    pub(super) fn recover(self, settings: &str, promotes: bool) -> Result<Duration> {
        let began = now();
        let mut settings = format!("{GROWN_SETTINGS} {settings}");
        if promotes {
            fs::write(self.data.join("standby.signal"), "")?;
            let promote = format!(
                "{} promote --no-wait --pgdata=.; exit 1",
                self.bin.join("pg_ctl").display()
            );
            settings += &format!(" -c hot_standby=off -c 'restore_command={promote}'");
        }
        self.start(&settings)?;
        // `pg_ctl` does not wait for a promotion.
        let commit = || Ok(self.query("INSERT INTO pgbench_history DEFAULT VALUES").ok());
        wait_for("the first commit", LIMIT, commit).with_context(|| self.log())?;
        Ok(began.elapsed())
    }

    fn run(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let [setpriv, options @ ..] = AS_POSTGRES;
        let mut command = Command::new(setpriv);
        command.args(options).arg(self.bin.join(program)).args(arguments);
        command.current_dir(self.aside.path()).env("LC_ALL", "C.UTF-8");
        run_ok(&mut command, LIMIT)
    }

    fn control(&self, arguments: &[&str]) -> Result<String> {
        let data = self.data.to_string_lossy();
        self.run("pg_ctl", &[&["-D", &*data, "-w", "-t", "120"], arguments].concat())
    }

    /// Runs a client program with the arguments that connect it to this server.
    fn client(&self, program: &str, arguments: &[&str]) -> Result<String> {
        let socket = self.aside.path().to_string_lossy();
        self.run(program, &[&["-h", &*socket, "-U", "bench"], arguments].concat())
    }

    fn measure(&self, length: Duration) -> Result<Vec<Figure>> {
        let mut figures = Vec::new();
        let mut idle_shares = Vec::new();
        figures.extend(counted(&self.data, || {
            let (row, began) = ("pgbench -i -s 10", now());
            let fill = || self.client("pgbench", &["-q", "-i", "-s", SCALE, "postgres"]);
            idle_shares.push(with_idle_share(row, fill)?.1);
            Ok((Figure::less(row, "s", began.elapsed().as_secs_f64()), 1.0))
        })?);
        let seconds = length.as_secs().max(1).to_string();
        for (clients, threads, row) in [("1", "1", "pgbench, 1 client"), ("8", "2", "pgbench, 8 clients")] {
            let arguments = ["-n", "-c", clients, "-j", threads, "-T", &seconds, "postgres"];
            figures.extend(counted(&self.data, || {
                let (said, idle) = with_idle_share(row, || self.client("pgbench", &arguments))?;
                idle_shares.push(idle);
                let rate = said
                    .lines()
                    .find_map(|line| line.strip_prefix("tps = ")?.split_whitespace().next());
                let rate: f64 = rate.with_context(|| format!("pgbench gave no rate: {said}"))?.parse()?;
                Ok((Figure::more(row, "TPS", rate), rate * length.as_secs().max(1) as f64))
            })?);
        }
        figures.extend(idle_shares);
        Ok(figures)
    }
}

pub fn postgresql(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let server = Server::new(dir)?;
    let mut figures = vec![server.create()?];
    server.start("")?;
    figures.extend(server.measure(length).with_context(|| server.log())?);
    Ok(figures)
}

/// Measures PostgreSQL's own quorum replication. Its two standbys stream over a Unix socket without TLS, which gives it
/// an advantage over Holdfast.
pub(super) fn with_own_replication(dir: &Path, length: Duration) -> Result<Vec<Figure>> {
    let (primary, mut standbys) = (Server::new(dir)?, [Server::new(dir)?, Server::new(dir)?]);
    primary.create()?;
    primary.start("-c synchronous_standby_names='ANY 1 (*)'")?;
    for (number, standby) in standbys.iter_mut().enumerate() {
        standby.data = dir.join(format!("standby-{number}"));
        primary.client(
            "pg_basebackup",
            &["-c", "fast", "-R", "-D", &standby.data.to_string_lossy()],
        )?;
        standby.start("")?;
    }
    wait_for("both standbys of PostgreSQL", LIMIT, || {
        let count = primary.query("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")?;
        Ok((count.trim() == "2").then_some(()))
    })?;
    primary.measure(length).with_context(|| primary.log())
}
