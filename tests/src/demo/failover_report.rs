//! Measures the failover table of docs/benchmarks.md. A lab without units measures the time until a node holds the VIP
//! and has accepted a synced write. A lab with the Kamailio profile measures the silence in real calls.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;

use super::site::{self, Site, count_audible};
use crate::clock::{Deadline, now, pause, wait_for};
use crate::containers;
use crate::faults::{Fault, media_server};
use crate::lab::program::{say, with_lab};
use crate::lab::{Lab, LabOptions, Node, cluster_status};
use crate::phones::Call;
use crate::workload::FAILOVER_LIMIT;
use crate::workload::sampler::has_address;

const OUTAGE: Duration = Duration::from_millis(1300);
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// The undisturbed time before a fault. A random time is added, so that faults are not aligned with the heartbeats.
const STEADY: Duration = Duration::from_secs(1);
/// The profile ignores failed health checks of a new rtpengine for a grace period, so a hang is injected only after
/// this time.
const MEDIA_SERVER_GRACE: Duration = Duration::from_millis(10_500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Row {
    Cut,
    Crash,
    Switchover,
    Outage,
    Hang,
    Containers,
    /// The start of a site with 300,000 recordings and a database of 750 MB.
    Grown,
}

impl Row {
    /// Returns the row's name and two targets in seconds: for the time until a node holds the VIP and accepts a synced
    /// write, and for the silence in calls.
    fn describe(self) -> (&'static str, Option<f64>, f64) {
        match self {
            Self::Cut => ("Link cut", Some(1.25), 1.6),
            Self::Crash => ("Daemon crashes, machine lives", Some(0.5), 1.0),
            Self::Switchover => ("Planned switchover", Some(0.25), 0.7),
            Self::Outage => ("Nodes lose each other for 1.3 s", Some(0.3), 1.6),
            Self::Hang => ("Media server hangs", None, 8.0),
            Self::Containers => ("17 containers", None, 0.0),
            Self::Grown => ("A grown site", None, 0.0),
        }
    }

    /// Returns the fault for this run, or `None` if the row has a measurement of its own.
    fn fault(self, run: u32) -> Option<Fault> {
        match self {
            Self::Cut => Some(Fault::Cut),
            Self::Crash => Some(Fault::KillDaemon("holdfast")),
            Self::Switchover => Some(Fault::Switchover),
            // The runs alternate between links that lose their carrier and a switch that drops the frames.
            Self::Outage => Some(Fault::Outage {
                is_silent: run.is_multiple_of(2),
                length: OUTAGE,
            }),
            Self::Hang => Some(Fault::HungMediaServer),
            Self::Containers | Self::Grown => None,
        }
    }

    fn moves_role(self) -> bool {
        !matches!(self, Self::Outage | Self::Hang)
    }
}

pub struct Report {
    pub rows: Vec<Row>,
    pub runs: u32,
    /// With no calls, the silence is not measured.
    pub calls: usize,
}

type Samples = BTreeMap<Row, Vec<Duration>>;

impl Report {
    /// Prints the table. A missed target is marked there; only a failed recovery is an error. `Row::Grown` has its own
    /// table, which `bench::grown::report` prints.
    pub fn run(&self, dir: &Path) -> Result<bool> {
        let began = now();
        let progress = |text: &str| say(began, text);
        let (mut service, mut silence) = (Samples::new(), Samples::new());
        let (faults, mut stack) = (Vec::from_iter(self.faults()), String::new());
        let has_calls = self.calls > 0 && !faults.is_empty();
        if has_calls {
            super::preflight()?;
        }
        if faults.iter().any(|row| *row != Row::Hang) {
            with_lab(dir, LabOptions::default(), |lab| {
                service = self.measure_service(lab, &progress)?;
                Ok(true)
            })?;
        }
        if has_calls {
            progress(&format!("starting the Kamailio profile and {} calls", self.calls));
            with_lab(dir, site::lab_options(), |lab| {
                silence = self.measure_silence(lab, &progress)?;
                Ok(true)
            })?;
        }
        if self.rows.contains(&Row::Containers) && containers::compose_program().is_none() {
            stack = format!("skipped: the 17 containers, because {}\n", containers::NO_COMPOSE);
        } else if self.rows.contains(&Row::Containers) {
            with_lab(
                dir,
                LabOptions::default().env("PATH", &containers::engine::path()),
                |lab| {
                    let (agent, bare) = super::container_start::measure(lab, self.runs, &progress)?;
                    stack = stack_table(median(&agent), median(&bare));
                    Ok(true)
                },
            )?;
        }
        if !faults.is_empty() {
            print!("\n{}", table(&faults, &service, &silence));
        }
        print!("\n{stack}");
        Ok(true)
    }

    fn faults(&self) -> impl Iterator<Item = Row> {
        self.rows
            .iter()
            .copied()
            .filter(|row| !matches!(row, Row::Containers | Row::Grown))
    }

    fn each_run(&self) -> impl Iterator<Item = (u32, Row, Fault)> {
        (1..=self.runs).flat_map(move |run| {
            self.rows
                .iter()
                .filter_map(move |row| Some((run, *row, row.fault(run)?)))
        })
    }

    fn measure_service(&self, lab: &Lab, progress: &dyn Fn(&str)) -> Result<Samples> {
        let mut samples = Samples::new();
        for (run, row, fault) in self.each_run().filter(|(_, row, _)| *row != Row::Hang) {
            let active = lab.node(&wait_redundant(lab)?);
            steady(if row == Row::Outage { 3 * STEADY } else { STEADY });
            let candidates = if row.moves_role() {
                lab.others(active.name())
            } else {
                vec![active]
            };
            let began = now();
            let took = fault.inject_and(lab, active, || {
                // The recovery from an outage is measured from its end.
                let counts_from = if row == Row::Outage { now() } else { began };
                Ok(first_service(lab, &candidates).context(row.describe().0)? - counts_from)
            })?;
            fault.undo(lab, active)?;
            progress(&format!(
                "run {run}: {}: VIP and synced write after {took:.3?}",
                row.describe().0
            ));
            samples.entry(row).or_default().push(took);
        }
        Ok(samples)
    }

    fn measure_silence(&self, lab: &Lab, progress: &dyn Fn(&str)) -> Result<Samples> {
        let site = Site::new(lab)?;
        let calls = site.start_calls(self.calls)?;
        let (mut samples, mut media_server_started) = (Samples::new(), now());
        for (run, row, fault) in self.each_run() {
            let name = row.describe().0;
            let active = lab.node(&site.wait_redundant()?);
            let grace_left = MEDIA_SERVER_GRACE.saturating_sub(media_server_started.elapsed());
            steady(if row == Row::Hang {
                grace_left.max(STEADY)
            } else {
                STEADY
            });
            let media_server = media_server(active)?;
            let began = now();
            let longest = fault.inject_and(lab, active, || {
                if row == Row::Outage {
                    pause(STEADY);
                    ensure!(media_server.alive(), "{name}: the PBX was killed");
                } else {
                    // Until the old process is out of service, audio may still come from it.
                    wait_for("the old media server to be out of service", FAILOVER_LIMIT, || {
                        Ok((row == Row::Cut || !media_server.alive()).then_some(()))
                    })?;
                    pause(Duration::from_millis(100));
                }
                longest_silence(&calls, began).context(name)
            })?;
            if row != Row::Outage {
                media_server_started = now();
            }
            fault.undo(lab, active)?;
            progress(&format!("run {run}: {name}: silence of {longest:.3?}"));
            samples.entry(row).or_default().push(longest);
        }
        Ok(samples)
    }
}

fn steady(least: Duration) {
    pause(least + Duration::from_millis(rand::random_range(0..100)));
}

/// Waits until both standbys could take over, and returns the active node's name.
fn wait_redundant(lab: &Lab) -> Result<String> {
    wait_for("two ready standbys", FAILOVER_LIMIT, || {
        let active = lab.wait_active(FAILOVER_LIMIT)?;
        Ok(cluster_status::is_redundant(&lab.status()?, &active).then_some(active))
    })
}

/// Returns the earliest time at which one of these nodes held the VIP and had completed a synced write.
fn first_service(lab: &Lab, candidates: &[&Node]) -> Result<Instant> {
    let (deadline, is_served, vip) = (Deadline::after(FAILOVER_LIMIT), AtomicBool::new(false), lab.vip());
    let write = |node: &Node| {
        let mut file = File::create(node.mnt().join("failover-report"))?;
        file.write_all(b"served").and_then(|()| file.sync_all())
    };
    let watch = |node: &Node| {
        node.netns().enter_thread()?;
        while !is_served.load(Ordering::Relaxed) && !deadline.passed() {
            if has_address(vip) && write(node).is_ok() {
                is_served.store(true, Ordering::Relaxed);
                return Ok(Some(now()));
            }
            pause(LOOK_EVERY);
        }
        anyhow::Ok(None)
    };
    let moments = thread::scope(|scope| {
        let threads: Vec<_> = candidates.iter().map(|node| scope.spawn(|| watch(node))).collect();
        let ended = threads
            .into_iter()
            .map(|thread| thread.join().expect("it does not panic"));
        ended.collect::<Result<Vec<_>>>()
    })?;
    let first = moments.into_iter().flatten().min();
    first.context("the expected node did not hold the VIP and accept a synced write")
}

/// Waits until all calls have audio again, and returns the longest silence in any of them.
fn longest_silence(calls: &[Call], since: Instant) -> Result<Duration> {
    wait_for("audio in all calls", FAILOVER_LIMIT, || {
        Ok((count_audible(calls) == calls.len()).then_some(()))
    })?;
    let ended = now();
    let silences = calls.iter().map(|call| call.longest_silence(since, ended));
    silences.max().context("there are no calls")
}

fn table(rows: &[Row], service: &Samples, silence: &Samples) -> String {
    let mut text = String::from(
        "| Fault | VIP and synced write, median | Worst | Target | Silence in calls, median | Worst | Target |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let (name, service_target, silence_target) = row.describe();
        let service = cells(service.get(row), service_target);
        let silence = cells(silence.get(row), Some(silence_target));
        let _ = writeln!(text, "| {name} | {service} | {silence} |");
    }
    text
}

fn stack_table(agent: f64, bare: f64) -> String {
    const TARGET: f64 = 1.3;
    let (name, ratio) = (Row::Containers.describe().0, agent / bare);
    let missed = if ratio > TARGET { ", missed" } else { "" };
    format!(
        "| Stack | From the mount to the call manager, median | Bare Engine API calls | Ratio | Target |\n\
         |---|---|---|---|---|\n\
         | {name} | {agent:.2} s | {bare:.2} s | {ratio:.2} | {TARGET}{missed} |\n"
    )
}

/// Returns the median in seconds. `samples` must not be empty.
fn median(samples: &[Duration]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort();
    (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]).as_secs_f64() / 2.0
}

/// Returns the table cells for the median, the worst sample and the target. The target applies to the median.
fn cells(samples: Option<&Vec<Duration>>, target: Option<f64>) -> String {
    let samples = samples.map_or(&[][..], Vec::as_slice);
    let (Some(worst), Some(target)) = (samples.iter().max().map(Duration::as_secs_f64), target) else {
        return " | | ".into();
    };
    let median = median(samples);
    let missed = if median > target { ", missed" } else { "" };
    format!("{median:.2} s | {worst:.2} s | {target} s{missed}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_compared_with_the_target() {
        let samples = [900, 100, 300, 200].map(Duration::from_millis).to_vec();
        assert_eq!(cells(Some(&samples), Some(0.3)), "0.25 s | 0.90 s | 0.3 s");
        assert_eq!(cells(Some(&samples), Some(0.2)), "0.25 s | 0.90 s | 0.2 s, missed");
        assert_eq!(cells(None, Some(0.2)), " | | ");
    }
}
