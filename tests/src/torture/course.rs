//! Runs workers of all kinds in parallel, either on a cluster under faults or in a directory of any file system.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum as _;
use rustix::fs::{XattrFlags, lsetxattr};

use super::work::Kind;
use crate::clock::{Deadline, pause};
use crate::faults::Faults;
use crate::lab::Lab;
use crate::process::wait_child;
use crate::workload::verify;

const BACK_LIMIT: Duration = Duration::from_secs(60);
const UP_TO_DATE_LIMIT: Duration = Duration::from_secs(120);
/// The time limit for a worker to exit. It first finishes its current operation, which may wait for a failover.
const END_LIMIT: Duration = Duration::from_secs(180);
/// The largest number of workers. The shared file has record slots for this many.
const MOST_WORKERS: u64 = 64;

pub struct Course {
    /// The program that has the hidden subcommand `work`.
    pub program: PathBuf,
    pub seed: u64,
    /// The class of the test directory on a cluster. It is one of `CLASSES`.
    pub class: &'static str,
    pub workers: u64,
    pub length: Duration,
}

pub const CLASSES: [&str; 6] = ["default", "recordings", "durable", "database", "logs", "prompts"];
/// The classes in which a failover may undo the most recent unsynced operations.
const SEQUENCED: [&str; 3] = ["database", "logs", "prompts"];

#[derive(Debug, Default, Clone, Copy)]
pub struct Figures {
    pub operations: u64,
    /// The number of operations whose outcome is unknown because of a fault.
    pub open: u64,
    pub faults: u64,
}

impl Course {
    /// Runs the workers in a directory without faults, where every result must match the model. This tests the model
    /// itself.
    ///
    /// # Errors
    /// Fails if a worker finds a mismatch. The error lists that worker's last operations.
    pub fn on_directory(&self, directory: &Path) -> Result<Figures> {
        let workers = self.start(&[directory.to_owned()])?;
        let end = Deadline::after(self.length);
        while !end.passed() && workers.all_run() {
            pause(Duration::from_millis(100).min(end.left()));
        }
        workers.finish()
    }

    /// Runs the workers on a cluster under random faults.
    ///
    /// # Errors
    /// Fails if a worker finds a mismatch, the cluster does not recover, or its replicas differ.
    pub fn on_lab(&self, lab: &Lab, say: impl Fn(&str)) -> Result<Figures> {
        let roots: Vec<PathBuf> = lab.nodes().iter().map(|node| node.mnt()).collect();
        let active = lab.wait_ready(BACK_LIMIT)?;
        let directory = lab.node(&active).mnt().join(self.directory());
        fs::create_dir(&directory).context("creating the workers' directory")?;
        lsetxattr(&directory, "holdfast.class", self.class.as_bytes(), XattrFlags::empty())
            .context("setting its class")?;
        sync_directory(&directory)?;
        let workers = self.start(&roots)?;
        let count = self.strike(lab, &workers, say);
        // Report a worker's error first, because it may be the cause of an unhealthy lab.
        let figures = workers.finish()?;
        let count = count?;
        lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        verify::replicas(lab).into_result()?;
        let figures = Figures {
            faults: count,
            ..figures
        };
        // Only operations that a fault interrupted may have an unknown outcome, so there must be few of them.
        ensure!(
            figures.open < figures.operations / 5 && figures.open <= 10 * (count + 1),
            "too many operations have an unknown outcome: {figures:?}"
        );
        Ok(figures)
    }

    /// Injects faults until the time is up or a worker exits. Returns the number of faults.
    fn strike(&self, lab: &Lab, workers: &Workers, say: impl Fn(&str)) -> Result<u64> {
        let mut faults = Faults::new(lab, self.seed);
        let mut count = 0;
        let end = Deadline::after(self.length);
        while !end.passed() && workers.all_run() {
            lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
            let active = lab.wait_active(BACK_LIMIT)?;
            faults.pause(500, 4000);
            let (injected, story) = faults.round(&active)?;
            count += injected.len() as u64;
            say(&story);
        }
        lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        Ok(count)
    }

    /// Returns the test directory, relative to the mount. Its name contains the seed, so several runs can use one lab.
    fn directory(&self) -> String {
        format!("torture-{}", self.seed)
    }

    fn start(&self, roots: &[PathBuf]) -> Result<Workers> {
        ensure!(
            self.workers <= MOST_WORKERS,
            "at most {MOST_WORKERS} workers share a file"
        );
        let own = self.directory();
        let sequenced = roots.len() > 1 && SEQUENCED.contains(&self.class);
        let mut workers = Workers(Vec::new());
        for number in 0..self.workers {
            // At least half of the workers use private directories. Most of those test file data, which involves the
            // most code.
            let (kind, directory) = match number % 6 {
                0 | 2 => (Kind::Data, format!("{own}/{number}")),
                4 => (Kind::Names, format!("{own}/{number}")),
                // The classes in `SEQUENCED` get no shared workers: a worker cannot tell how much of the others' work a
                // failover has undone.
                1 | 3 if sequenced => (Kind::Data, format!("{own}/{number}")),
                _ if sequenced => (Kind::Names, format!("{own}/{number}")),
                _ => (Kind::Shared, format!("{own}/shared")),
            };
            let directory_there = existing(roots, &own)?.join(&directory);
            fs::create_dir_all(&directory_there).context("creating a worker's directory")?;
            sync_directory(&directory_there)?;
            let kind = kind.to_possible_value().expect("no kind is hidden");
            let mut command = Command::new(&self.program);
            command.args(["work", kind.get_name(), "--directory", &directory]);
            command.args(["--seed", &(self.seed * 1000 + number).to_string()]);
            command.args(sequenced.then_some("--sequenced"));
            command
                .args(roots)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped());
            let child = command
                .spawn()
                .with_context(|| format!("starting {}", self.program.display()))?;
            workers.0.push(child);
        }
        Ok(workers)
    }
}

/// Syncs a directory, so that a failover cannot undo the creation of the directories that the workers use.
fn sync_directory(directory: &Path) -> Result<()> {
    let synced = fs::File::open(directory).and_then(|directory| directory.sync_all());
    synced.context("syncing a directory")
}

/// Returns the root that contains `directory`, which on a cluster is the active node's mount. Call this before any
/// fault.
fn existing<'a>(roots: &'a [PathBuf], directory: &str) -> Result<&'a PathBuf> {
    match roots {
        [one] => Ok(one),
        several => several
            .iter()
            .find(|root| root.join(directory).is_dir())
            .context("no node is active"),
    }
}

/// The worker processes. Dropping this value kills them.
struct Workers(Vec<Child>);

impl Workers {
    fn all_run(&self) -> bool {
        self.0
            .iter()
            .all(|child| crate::process::ProcessInfo::read(child.id().cast_signed()).is_some())
    }

    fn finish(mut self) -> Result<Figures> {
        let mut figures = Figures::default();
        for child in &mut self.0 {
            drop(child.stdin.take());
        }
        let mut findings = Vec::new();
        for child in std::mem::take(&mut self.0) {
            match result(child) {
                Ok((operations, open)) => {
                    figures.operations += operations;
                    figures.open += open;
                }
                Err(finding) => findings.push(format!("{finding:#}")),
            }
        }
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        Ok(figures)
    }
}

/// Waits for a worker and returns its counts of all operations and of those with an unknown outcome. Kills the worker
/// if it does not exit in time.
fn result(mut child: Child) -> Result<(u64, u64)> {
    if !wait_child(&mut child, END_LIMIT)? {
        drop(child.kill());
        bail!("a worker hangs");
    }
    let output = child.wait_with_output().context("reading a worker's output")?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    let said = String::from_utf8_lossy(&output.stdout);
    let mut numbers = said.split_whitespace().map(str::parse::<u64>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(operations)), Some(Ok(open))) => Ok((operations, open)),
        _ => bail!("unexpected output from a worker: {said:?}"),
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // A worker that hangs in a system call exits only when the mount ends.
            drop(child.kill());
            drop(wait_child(child, Duration::from_secs(1)));
            crate::process::collect(child.id().cast_signed());
        }
    }
}
