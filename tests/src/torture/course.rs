//! Workers of all kinds at once, on a cluster under faults or on a folder of any file system.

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
use crate::lab::{CheckVerdict, Lab};
use crate::process::wait_child;

const BACK_LIMIT: Duration = Duration::from_secs(60);
const UP_TO_DATE_LIMIT: Duration = Duration::from_secs(120);
/// A worker ends with its operation, after a failover at the latest.
const END_LIMIT: Duration = Duration::from_secs(180);
/// Each has a place of its own in what they share.
const MOST_WORKERS: u64 = 64;

pub struct Course {
    /// The program that has the hidden command `work`.
    pub program: PathBuf,
    pub seed: u64,
    /// Of the directory on a cluster; one of `CLASSES`.
    pub class: &'static str,
    pub workers: u64,
    pub length: Duration,
}

pub const CLASSES: [&str; 6] = ["default", "recordings", "durable", "database", "logs", "prompts"];
/// Those in which a failover may undo what wasn't synced, from the last on.
const SEQUENCED: [&str; 3] = ["database", "logs", "prompts"];

#[derive(Debug, Default, Clone, Copy)]
pub struct Figures {
    pub operations: u64,
    /// Operations whose outcome a fault left open.
    pub open: u64,
    pub faults: u64,
}

impl Course {
    /// On a folder that must behave as the model does, without excuse: how the model itself is tested.
    ///
    /// # Errors
    /// What was wrong, with the last operations of the worker that saw it.
    pub fn on_folder(&self, folder: &Path) -> Result<Figures> {
        let workers = self.start(&[folder.to_owned()])?;
        let end = Deadline::after(self.length);
        while !end.passed() && workers.all_run() {
            pause(Duration::from_millis(100).min(end.left()));
        }
        workers.finish()
    }

    /// On a cluster, under random faults.
    ///
    /// # Errors
    /// As of `on_folder`, or the cluster doesn't come back, or its replicas differ.
    pub fn on_lab(&self, lab: &Lab, say: impl Fn(&str)) -> Result<Figures> {
        let roots: Vec<PathBuf> = lab.nodes().iter().map(|node| node.mnt()).collect();
        let active = lab.wait_ready(BACK_LIMIT)?;
        let folder = lab.node(&active).mnt().join(self.folder());
        fs::create_dir(&folder).context("creating the workers' directory")?;
        lsetxattr(&folder, "holdfast.class", self.class.as_bytes(), XattrFlags::empty())
            .context("setting its class")?;
        sync_folder(&folder)?;
        let workers = self.start(&roots)?;
        let count = self.strike(lab, &workers, say);
        // What a worker has found comes first: that the lab is unwell may follow from it.
        let figures = workers.finish()?;
        let count = count?;
        lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        let checked = lab.check()?;
        ensure!(
            checked.verdict == CheckVerdict::Same,
            "`holdfast check`: {}",
            checked.said
        );
        let figures = Figures {
            faults: count,
            ..figures
        };
        // Most operations end as they should; only what a fault met may not.
        ensure!(
            figures.open < figures.operations / 5 && figures.open <= 10 * (count + 1),
            "too many operations have an unknown outcome: {figures:?}"
        );
        Ok(figures)
    }

    /// Faults until the time is over or a worker ends; returns how many.
    fn strike(&self, lab: &Lab, workers: &Workers, say: impl Fn(&str)) -> Result<u64> {
        let mut faults = Faults::new(lab, self.seed);
        let mut count = 0;
        let end = Deadline::after(self.length);
        while !end.passed() && workers.all_run() {
            lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
            let active = lab.wait_active(BACK_LIMIT)?;
            faults.pause(500, 4000);
            let acts = faults.round(&active)?;
            count += acts.len() as u64;
            let told: Vec<String> = acts.iter().map(|act| act.told(&active)).collect();
            say(&told.join(", then "));
        }
        lab.wait_all_up_to_date(UP_TO_DATE_LIMIT)?;
        Ok(count)
    }

    /// Below the mount's root. Several courses can follow each other on one lab.
    fn folder(&self) -> String {
        format!("torture-{}", self.seed)
    }

    fn start(&self, roots: &[PathBuf]) -> Result<Workers> {
        ensure!(
            self.workers <= MOST_WORKERS,
            "at most {MOST_WORKERS} workers share a file"
        );
        let own = self.folder();
        let sequenced = roots.len() > 1 && SEQUENCED.contains(&self.class);
        let mut workers = Workers(Vec::new());
        for number in 0..self.workers {
            // Half of them alone, on bytes most of the time: that is where most of the code is.
            let (kind, folder) = match number % 6 {
                0 | 2 => (Kind::Data, format!("{own}/{number}")),
                4 => (Kind::Names, format!("{own}/{number}")),
                // Nobody can tell how much of the others' work a failover has undone.
                1 | 3 if sequenced => (Kind::Data, format!("{own}/{number}")),
                _ if sequenced => (Kind::Names, format!("{own}/{number}")),
                _ => (Kind::Shared, format!("{own}/shared")),
            };
            let folder_there = existing(roots, &own)?.join(&folder);
            fs::create_dir_all(&folder_there).context("creating a worker's directory")?;
            sync_folder(&folder_there)?;
            let kind = kind.to_possible_value().expect("no kind is hidden");
            let mut command = Command::new(&self.program);
            command.args(["work", kind.get_name(), "--folder", &folder]);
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

/// A failover mustn't undo what the workers stand on.
fn sync_folder(folder: &Path) -> Result<()> {
    let synced = fs::File::open(folder).and_then(|folder| folder.sync_all());
    synced.context("syncing a directory")
}

/// The root that can be written to: before any fault.
fn existing<'a>(roots: &'a [PathBuf], folder: &str) -> Result<&'a PathBuf> {
    match roots {
        [one] => Ok(one),
        several => several
            .iter()
            .find(|root| root.join(folder).is_dir())
            .context("no node is active"),
    }
}

/// Killed when dropped.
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

/// What a worker says at its end; one that doesn't end is killed.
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
            // One that hangs in a system call ends with the mount.
            drop(child.kill());
            drop(wait_child(child, Duration::from_secs(1)));
            crate::process::collect(child.id().cast_signed());
        }
    }
}
