//! Reads and verifies the workload's files on a mount. This runs as a separate process, which can be abandoned if the
//! mount hangs, and which leaves no file open in the program that cuts the power.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process::run_ok;
use crate::workload::ledger::{Found, RECORDINGS, Seen};
use crate::workload::pattern::version_in;
use crate::workload::writers::{RECORDS, SETTING, SETTING_BYTES};

/// The time limit for reading or removing the files of the workload.
pub(super) const LOOK_LIMIT: Duration = Duration::from_secs(120);

/// Runs `look` as a subcommand of `program`, and returns its result.
pub(super) fn look_with(program: &Path, root: &Path) -> Result<Seen> {
    let said = run_ok(Command::new(program).arg("look").arg(root), LOOK_LIMIT)?;
    serde_json::from_str(&said).context("parsing the list of files")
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
                let found = Found::read(&path.join(&*name))?;
                seen.files.insert(format!("{directory}/{name}"), found);
            }
        }
    }
    seen.setting = match fs::read(root.join(RECORDS).join(SETTING)) {
        Ok(bytes) => version_in(&bytes, SETTING_BYTES),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).context("reading the setting"),
    };
    println!("{}", serde_json::to_string(&seen)?);
    Ok(())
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
