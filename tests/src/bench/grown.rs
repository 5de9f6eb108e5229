//! Measures the start of a PBX on a "grown" site, which has a large database and many recordings. The PBX recovers its
//! database and sets the permissions of every file.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::Result;

use super::database::Server;
use super::figures::Figure;
use super::files::{drop_caches, set_class};
use super::report::{HOLDFAST, LOCAL, Report};
use super::requests::counted;
use crate::clock::{now, wait_for};
use crate::lab::{Lab, LabOptions};
use crate::process::run_ok;

pub(super) const PERMISSIONS_ROW: &str = "chown -R and chmod -R, per unchanged file";
pub(super) const RECOVERY_ROW: &str = "PostgreSQL, 750 MB: first commit after a crash";
pub(super) const PROFILE_RECOVERY_ROW: &str = "the same as the Kamailio profile starts it";
/// The rows of the recovery, with PostgreSQL's settings for each.
const RECOVERIES: [(&str, &str); 2] = [
    (RECOVERY_ROW, ""),
    (
        PROFILE_RECOVERY_ROW,
        "-c max_wal_size=64MB -c recovery_init_sync_method=syncfs -c recovery_prefetch=off",
    ),
];
pub(super) const BENCH_FILES: usize = 30_000;
const SITE_FILES: usize = 300_000;
const FILES_PER_DIRECTORY: usize = 500;
const WRITERS: usize = 32;
const LIMIT: Duration = Duration::from_secs(1200);

/// Creates the recordings. The files are empty, because a starting PBX does not read them.
fn fill(dir: &Path, files: usize) -> Result<()> {
    let writer = |first: usize| {
        for day in (first..files / FILES_PER_DIRECTORY).step_by(WRITERS) {
            let day = dir.join(day.to_string());
            fs::create_dir(&day)?;
            (0..FILES_PER_DIRECTORY)
                .try_for_each(|call| File::create_new(day.join(format!("{call}.wav"))).map(drop))?;
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let all = Vec::from_iter((0..WRITERS).map(|first| scope.spawn(move || writer(first))));
        all.into_iter().try_for_each(|it| it.join().expect("it does not panic"))
    })
}

fn sweep(dir: &Path, files: usize) -> Result<Figure> {
    let began = now();
    for [program, value] in [["chown", "0:0"], ["chmod", "u+rw"]] {
        run_ok(Command::new(program).args(["-R", value]).arg(dir), LIMIT)?;
    }
    Ok(Figure::less(
        PERMISSIONS_ROW,
        "µs",
        began.elapsed().as_secs_f64() * 1e6 / files as f64,
    ))
}

pub(super) fn permissions(dir: &Path, files: usize) -> Result<Vec<Figure>> {
    fill(dir, files)?;
    Ok(vec![sweep(dir, files)?])
}

/// Starts the database below `top` with cold caches.
fn recover((row, settings): (&'static str, &str), top: &Path) -> Result<Figure> {
    drop_caches()?;
    let recovery = Server::new(&top.join("database"))?.recover(settings, row == PROFILE_RECOVERY_ROW)?;
    Ok(Figure::less(row, "s", recovery.as_secs_f64()))
}

/// Measures each recovery in place. `report` does so after a failover.
pub(super) fn recoveries(top: &Path) -> Result<Vec<Figure>> {
    let dir = top.join("database");
    fs::create_dir(&dir)?;
    Server::new(&dir)?.create_grown()?;
    let mut figures = Vec::new();
    for recovery @ (_, settings) in RECOVERIES {
        Server::new(&dir)?.crash_after_load(settings)?;
        figures.extend(counted(top, || Ok((recover(recovery, top)?, 1.0)))?);
    }
    Ok(figures)
}

/// Measures the start of a grown site in a new lab in `dir`, and prints the table.
pub fn report(dir: &Path, runs: u32) -> Result<()> {
    let options = LabOptions {
        dir: Some(dir.to_owned()),
        log_mib: 1024,
        ..LabOptions::default()
    };
    let lab = Lab::up(options.set("recordings.keep_ctime", true))?;
    print!("\n{}", start_after_crash(&lab, runs, &|text| println!("{text}"))?);
    lab.down(false)
}

/// Starts the site with cold caches, alternately on the local disk after a crash and on Holdfast after a failover.
/// Returns the table of results.
fn start_after_crash(lab: &Lab, runs: u32, progress: &dyn Fn(&str)) -> Result<String> {
    progress(&format!(
        "creating a site with {SITE_FILES} recordings and a database of 750 MB"
    ));
    let local = tempfile::tempdir_in("/var/tmp")?;
    run_ok(Command::new("chmod").arg("755").arg(local.path()), LIMIT)?;
    let mut active = lab.node(&lab.wait_active(LIMIT)?);
    for class in ["database", "recordings"] {
        fs::create_dir(local.path().join(class))?;
        fs::create_dir_all(active.mnt().join(class))?;
        set_class(&active.mnt().join(class), class)?;
    }
    Server::new(&local.path().join("database"))?.create_grown()?;
    run_ok(
        Command::new("cp")
            .arg("-a")
            .arg(local.path().join("database"))
            .arg(active.mnt()),
        LIMIT,
    )?;
    fill(&local.path().join("recordings"), SITE_FILES)?;
    fill(&active.mnt().join("recordings"), SITE_FILES)?;
    let mut report = Report::default();
    for run in 1..=runs {
        let mut add = |place, figure: Figure| {
            progress(&format!(
                "run {run}: {place}: {}: {:.1} {}",
                figure.row, figure.value, figure.unit
            ));
            report.add(place, figure);
        };
        for recovery @ (_, settings) in RECOVERIES {
            lab.wait_all_up_to_date(LIMIT)?;
            Server::new(&local.path().join("database"))?.crash_after_load(settings)?;
            add(LOCAL, recover(recovery, local.path())?);

            Server::new(&active.mnt().join("database"))?.crash_after_load(settings)?;
            let (failed, began) = (active, now());
            failed.kill()?;
            active = wait_for("the failover", LIMIT, || {
                let others = lab.others(failed.name());
                Ok(others.into_iter().find(|node| node.mnt().join("database").exists()))
            })?;
            let mounted_s = began.elapsed().as_secs_f64();
            add(
                HOLDFAST,
                Figure::less("failover until the mount serves", "s", mounted_s),
            );
            add(HOLDFAST, recover(recovery, &active.mnt())?);
            failed.start()?;
        }
        lab.wait_all_up_to_date(LIMIT)?;
        for (place, top) in [(LOCAL, local.path()), (HOLDFAST, &active.mnt())] {
            drop_caches()?;
            add(place, sweep(&top.join("recordings"), SITE_FILES)?);
        }
    }
    Ok(report.table())
}
