//! The lab's state file, `DIR/lab.json`. It is written before anything else is created, so that a half-created lab can
//! still be taken down.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::names::LabId;
use crate::process::ProcessId;

const VERSION: u32 = 1;
pub const FILE: &str = "lab.json";
pub const LOCK: &str = "lab.lock";

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct State {
    pub version: u32,
    pub id: LabId,
    pub dir: PathBuf,
    pub phase: Phase,
    /// True if the lab created its directory, and therefore removes it when it is taken down.
    pub made_dir: bool,
    /// The directory that contains `holdfast` and `vip-agent`.
    pub binaries: PathBuf,
    pub agent: bool,
    /// Environment variables for the daemons.
    pub environment: Vec<(String, String)>,
    /// The process, usually a test, that the lab should not outlive. With `None`, the lab runs until `down`.
    pub owner: Option<ProcessId>,
    /// The current network cuts, in the order in which they were made.
    pub cuts: Vec<String>,
    pub daemons: Vec<Daemon>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The lab is being created, or the process that was creating it died.
    Making,
    Up,
    /// The lab was taken down, and its files were kept.
    Kept,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Daemon {
    pub node: String,
    pub name: String,
    pub id: ProcessId,
}

impl State {
    pub fn new(dir: &Path, binaries: PathBuf) -> Self {
        Self {
            version: VERSION,
            id: LabId::of(dir),
            dir: dir.to_owned(),
            phase: Phase::Making,
            made_dir: false,
            binaries,
            agent: true,
            environment: Vec::new(),
            owner: None,
            cuts: Vec::new(),
            daemons: Vec::new(),
        }
    }

    /// Reads the state file. Returns `None` if there is no lab at `dir`.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        let file = dir.join(FILE);
        let text = match fs::read_to_string(&file) {
            Ok(text) => text,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(error).with_context(|| format!("reading {}", file.display())),
        };
        let state: Self =
            serde_json::from_str(&text).with_context(|| format!("{} is not a lab's state file", file.display()))?;
        ensure!(
            state.version == VERSION,
            "{} has version {}; expected {VERSION}",
            file.display(),
            state.version
        );
        ensure!(
            state.dir == dir,
            "{} belongs to the lab at {}; a lab's directory cannot be moved or copied",
            file.display(),
            state.dir.display()
        );
        Ok(Some(state))
    }

    /// Replaces the state file atomically, so a crash leaves either the old or the new state.
    pub fn save(&self) -> Result<()> {
        let write = || -> io::Result<()> {
            let (file, fresh) = (self.dir.join(FILE), self.dir.join("lab.json.new"));
            let mut out = File::create(&fresh)?;
            out.write_all(&serde_json::to_vec_pretty(self)?)?;
            out.sync_all()?;
            fs::rename(fresh, file)
        };
        write().with_context(|| format!("writing the lab's state in {}", self.dir.display()))
    }

    /// Loads, changes and saves the state under an exclusive lock.
    pub fn update(dir: &Path, change: impl FnOnce(&mut Self)) -> Result<Self> {
        let _lock = lock(dir)?;
        let mut state = Self::load(dir)?.with_context(|| no_lab(dir))?;
        change(&mut state);
        state.save()?;
        Ok(state)
    }
}

/// Takes the lock that protects changes to the state file. It is held only briefly, until the returned file is dropped.
fn lock(dir: &Path) -> Result<File> {
    let path = dir.join(LOCK);
    let file = File::create(&path).with_context(|| format!("opening {}", path.display()))?;
    flock(&file, FlockOperation::LockExclusive).with_context(|| format!("locking {}", path.display()))?;
    Ok(file)
}

pub fn no_lab(dir: &Path) -> String {
    format!(
        "there is no lab at {0}; create one with `holdfast-lab up --dir {0}`",
        dir.display()
    )
}
