//! Turns write-behind for recordings on or off, and measures how much acknowledged audio a failover loses with and
//! without it.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::figures::Figure;
use super::files::set_class;
use crate::clock::{now, pause, wait_for};
use crate::lab::{Lab, LabOptions, Node, net, options::merge};
use crate::process::run_ok;
use crate::workload::{ledger::Found, pattern::Pattern};

pub(super) const SYNCHRONOUS_PREFIX: &str = "audio lost without write-behind";
const CALLS: u32 = 50;
const PACKET_EVERY: Duration = Duration::from_millis(20);
const PACKET_BYTES: usize = 320;
const BYTES_PER_MS: f64 = 16.0;
const LIMIT: Duration = Duration::from_secs(60);

/// Changes a key of `[recordings]` on all nodes. This fails, and changes nothing, on a build that lacks it.
pub(super) fn set(active: &Node, key: &str, is_on: bool) -> Result<()> {
    let mut config: toml::Table = fs::read_to_string(active.files().config())?.parse()?;
    merge(
        &mut config,
        &LabOptions::default().set(&format!("recordings.{key}"), is_on).settings,
    );
    let file = active.dir().join("changed.toml");
    fs::write(&file, config.to_string())?;
    run_ok(active.command("holdfast")?.args(["config", "apply"]).arg(file), LIMIT).map(drop)
}

/// Measures the lost audio when the active node dies and when it is cut off, each with and without write-behind.
pub(super) fn lost_audio(lab: &Lab) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (is_on, prefix) in [(false, SYNCHRONOUS_PREFIX), (true, "audio lost with write-behind")] {
        set(lab.node(&lab.wait_ready(LIMIT)?), "write_behind", is_on)?;
        for (dies, fault) in [(true, "node dies"), (false, "node is cut off")] {
            let lost = lost_ms(lab, dies)?;
            let mean = lost.iter().sum::<f64>() / f64::from(CALLS);
            for (which, ms) in [
                ("mean", mean),
                ("worst recording", lost.into_iter().fold(0.0, f64::max)),
            ] {
                figures.push(Figure::less(format!("{prefix}: {fault}, {which}").leak(), "ms", ms));
            }
        }
    }
    Ok(figures)
}

/// Records calls through one failover. Returns, for each recording, the milliseconds of acknowledged audio that are
/// missing on the new active node.
fn lost_ms(lab: &Lab, dies: bool) -> Result<Vec<f64>> {
    let old = lab.node(&lab.wait_ready(LIMIT)?);
    let dir = old.mnt().join("calls");
    fs::create_dir(&dir)?;
    set_class(&dir, "recordings")?;
    let (dir, stop) = (&dir, &AtomicBool::new(false));
    let acknowledged: Vec<u64> = std::thread::scope(|scope| {
        let start = |call| scope.spawn(move || record(call, dir, stop));
        let writers: Vec<_> = (0..CALLS).map(start).collect();
        let have_begun =
            || (0..CALLS).all(|call| fs::metadata(dir.join(call.to_string())).is_ok_and(|file| file.len() > 0));
        let begun = wait_for("the first writes", LIMIT, || Ok(have_begun().then_some(())));
        pause(Duration::from_millis(rand::random_range(500..1000)));
        let were_writing = writers.iter().all(|writer| !writer.is_finished());
        let outcome = fail_over(lab, old, dies);
        stop.store(true, Ordering::Relaxed);
        ensure!(were_writing, "a write to a recording failed before the fault");
        begun.and(outcome)?;
        writers
            .into_iter()
            .map(|writer| writer.join().expect("a writer does not panic"))
            .collect()
    })?;
    old.start()?;
    lab.wait_all_up_to_date(LIMIT)?;
    let dir = lab.node(&lab.wait_ready(LIMIT)?).mnt().join("calls");
    let mut lost = Vec::new();
    for (call, acknowledged) in acknowledged.into_iter().enumerate() {
        ensure!(acknowledged > 0, "no write to recording {call} was acknowledged");
        let found = Found::read(&dir.join(call.to_string()))?;
        ensure!(found.wrong.is_none(), "recording {call} is corrupt: {found:?}");
        lost.push(acknowledged.saturating_sub(found.length) as f64 / BYTES_PER_MS);
    }
    fs::remove_dir_all(dir)?;
    Ok(lost)
}

/// Disconnects the active node until another one has taken over.
fn fail_over(lab: &Lab, old: &Node, dies: bool) -> Result<()> {
    if dies {
        // Freeze the daemon first. Cutting the link and killing the node take many milliseconds, during which the
        // daemon would still acknowledge writes, unlike a dead machine.
        old.signal_daemon("holdfast", Signal::STOP)?;
        net::cut(lab.id(), old.name()).and(old.kill())?;
    } else {
        net::cut(lab.id(), old.name())?;
    }
    let taken_over = lab.wait_active_other_than(old.name(), LIMIT);
    taken_over.and(if dies {
        lab.reboot_network(old.name())
    } else {
        lab.heal()
    })
}

/// Writes at the pace of a call until a write fails or `stop` is set. Returns the number of acknowledged bytes.
fn record(call: u32, dir: &Path, stop: &AtomicBool) -> Result<u64> {
    // The commands that cause the fault must not inherit the file: closing it would wait for the failed node.
    // SAFETY: this thread shares no descriptor with another thread.
    unsafe { unshare_unsafe(UnshareFlags::FILES) }?;
    let mut file = File::options()
        .create_new(true)
        .append(true)
        .open(dir.join(call.to_string()))?;
    let (pattern, began) = (Pattern::of(&call.to_string()), now());
    let (mut due, mut end) = (PACKET_EVERY * call / CALLS, 0);
    while !stop.load(Ordering::Relaxed) {
        pause(due.saturating_sub(began.elapsed()));
        due += PACKET_EVERY;
        let Ok(written) = file.write(&pattern.bytes(end, PACKET_BYTES)) else {
            break;
        };
        end += written as u64;
    }
    Ok(end)
}
