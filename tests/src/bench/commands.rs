//! Times the operator's commands on a small site and on one of ten times the size.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, Result};

use super::figures::Figure;
use super::{files, usage};
use crate::clock::{now, pause};
use crate::lab::{Lab, Node};
use crate::process::run_ok;

/// The numbers of recordings.
pub(super) const SIZES: [usize; 2] = [1500, 15_000];
const LIMIT: Duration = Duration::from_secs(600);
/// The commands run in this order, in the mount. `$source` has the site's files.
const COMMANDS: [&str; 13] = [
    "holdfast import $source --into calls",
    "holdfast import $source --into calls --final",
    "holdfast status",
    "holdfast why",
    "holdfast events",
    "holdfast config diff",
    "holdfast recordings list",
    "holdfast recordings verify calls",
    "holdfast check",
    "holdfast scrub",
    "holdfast snapshot run -- tar -cf /dev/zero .",
    "holdfast recordings purge --yes calls",
    "holdfast switchover",
];

/// Creates recordings of uneven sizes with long names. Half of them are in one directory.
fn fill(source: &Path, count: usize) -> Result<()> {
    let audio = files::noise(40_000);
    for number in 0..count {
        let directory = source.join(if number % 2 == 0 {
            "all".to_owned()
        } else {
            format!("2026/{}", number % 365)
        });
        fs::create_dir_all(&directory)?;
        let name = format!(
            "in-4930{:07}-Büro {}-{number}.ulaw",
            number * 7919 % 9_999_991,
            number % 40
        );
        let mut file = File::create(directory.join(name))?;
        file.write_all(&audio[..number * 7919 % audio.len()])?;
        // An import takes a file that has just been written for one that is still changing.
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1_750_000_000 + 60 * number as u64))?;
    }
    Ok(())
}

pub(super) fn time(lab: &Lab, active: &Node, count: usize) -> Result<Vec<Figure>> {
    let source = tempfile::tempdir_in(lab.dir())?;
    fill(source.path(), count)?;
    fs::create_dir(active.mnt().join("calls"))?;
    files::set_class(&active.mnt().join("calls"), "recordings")?;
    let mut figures = Vec::new();
    for command in COMMANDS {
        // The daemons finish the work of the previous command first.
        for _ in 0..120 {
            let used = usage::cluster_seconds(lab)?;
            pause(Duration::from_secs(1));
            if usage::cluster_seconds(lab)? - used < 0.2 {
                break;
            }
        }
        let mut shell = active.command("sh")?;
        shell
            .args(["-c", command])
            .env("source", source.path())
            .current_dir(active.mnt());
        let began = now();
        run_ok(&mut shell, LIMIT).context(command)?;
        let row = format!("{command}, {count} recordings").leak();
        figures.push(Figure::less(row, "s", began.elapsed().as_secs_f64()));
    }
    for peak in usage::peak_memory(lab, active)? {
        figures.push(Figure::less(
            format!("{}, {count} recordings", peak.row).leak(),
            peak.unit,
            peak.value,
        ));
    }
    Ok(figures)
}
