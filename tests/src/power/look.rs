//! Reads and verifies the workload's files on a mount. This runs as a separate process, which can be abandoned if the
//! mount hangs, and which leaves no file open in the program that cuts the power.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::load::{RECORDINGS, RECORDS, SETTING, setting_in};
use crate::demo::pattern::Pattern;

/// The files that were found, by their paths relative to the mount.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Seen {
    pub files: BTreeMap<String, Found>,
    /// The version number in the settings file, which the workload keeps replacing. It is `None` if that file is
    /// missing or not intact.
    pub setting: Option<u64>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Found {
    pub length: u64,
    /// The offset of the first byte that differs from the expected contents.
    pub wrong: Option<u64>,
}

/// Reads all files of the workload, and prints the result as one line of JSON.
pub fn look(root: &Path) -> Result<()> {
    let mut seen = Seen::default();
    for directory in [RECORDINGS, RECORDS] {
        let path = root.join(directory);
        for entry in fs::read_dir(&path).with_context(|| format!("reading {}", path.display()))? {
            let name = entry
                .with_context(|| format!("reading {}", path.display()))?
                .file_name();
            let name = name.to_string_lossy();
            if !name.starts_with(SETTING) {
                let found = found(&path.join(&*name), &name)?;
                seen.files.insert(format!("{directory}/{name}"), found);
            }
        }
    }
    seen.setting = match fs::read(root.join(RECORDS).join(SETTING)) {
        Ok(bytes) => setting_in(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).context("reading the setting"),
    };
    println!("{}", serde_json::to_string(&seen)?);
    Ok(())
}

fn found(path: &Path, name: &str) -> Result<Found> {
    let file = File::open(path).with_context(|| format!("opening {}", path.display()))?;
    let (pattern, mut buffer, mut at) = (Pattern::of(name), vec![0; 256 << 10], 0);
    let mut wrong = None;
    loop {
        let length = file
            .read_at(&mut buffer, at)
            .with_context(|| format!("reading {} at {at}", path.display()))?;
        if length == 0 {
            return Ok(Found { length: at, wrong });
        }
        wrong = wrong.or_else(|| pattern.first_difference(at, &buffer[..length]));
        at += length as u64;
    }
}

/// Removes the files that are listed on standard input, one per line, and syncs their directories.
pub fn remove(root: &Path) -> Result<()> {
    for name in io::stdin().lines() {
        let path = root.join(name.context("reading names")?);
        fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
    }
    for directory in [RECORDINGS, RECORDS] {
        let path = root.join(directory);
        File::open(&path)
            .and_then(|directory| directory.sync_all())
            .with_context(|| format!("syncing {}", path.display()))?;
    }
    Ok(())
}
