//! Runs the same workloads alternately on two builds, and compares their throughput and processor time.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::figures::{Better, Figure};
use super::run::{Load, prepared};
use super::usage::cluster_seconds;
use crate::lab::{Lab, LabOptions};

const LOG_MIB: u64 = 256;
/// The default workloads. The first result of each is a rate or a time per operation, which gives its throughput.
const LOADS: [Load; 4] = [Load::Append, Load::Overwrite, Load::Record, Load::Files];

#[derive(Debug, Args)]
pub struct Builds {
    /// The directory with the other build's `holdfast` and `vip-agent`.
    #[arg(long, value_name = "DIR")]
    other: PathBuf,
    /// Run only these workloads.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Load>,
    /// The number of runs of each workload on each build. The table shows the medians of the per-round ratios.
    #[arg(long, default_value_t = 10)]
    rounds: u32,
    /// The duration of each timed workload.
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// The throughput ratio to print as the target. Missing it fails nothing.
    #[arg(long, value_name = "RATIO")]
    target: Option<f64>,
}

struct Measured {
    figure: Figure,
    /// Processor time of the three daemons divided by the throughput. Only ratios of this value are meaningful.
    work: f64,
}

impl Measured {
    /// Returns this throughput as a multiple of the throughput of `other`.
    fn faster_than(&self, other: &Self) -> f64 {
        match self.figure.better {
            Better::More => self.figure.value / other.figure.value,
            Better::Less => other.figure.value / self.figure.value,
        }
    }
}

impl Builds {
    pub fn run(&self, dir: &Path) -> Result<String> {
        let length = Duration::from_secs(self.seconds);
        ensure!(
            !self.only.contains(&Load::WriteBehind),
            "`builds` cannot measure write-behind; use `holdfast-bench --against DIR`"
        );
        let (own, other) = (dir.join("lab"), dir.join("other"));
        let one = up(own, None)?;
        let two = up(other, Some(self.other.clone()))?;
        let mut table =
            "| work | throughput relative to the other build | processor time relative to the other build | target \
             |\n|---|---|---|---|\n"
                .to_owned();
        let loads = if self.only.is_empty() { &LOADS[..] } else { &self.only };
        for load in loads.iter().copied() {
            let (mut throughput, mut work) = (Vec::new(), Vec::new());
            let mut row = "";
            for round in 0..self.rounds {
                // The builds take turns at running first, because the preceding run can affect a result.
                let (this, that) = if round % 2 == 0 {
                    let this = measure(&one, load, length)?;
                    (this, measure(&two, load, length)?)
                } else {
                    let that = measure(&two, load, length)?;
                    (measure(&one, load, length)?, that)
                };
                let ratios = (this.faster_than(&that), this.work / that.work);
                println!(
                    "  {load:?} {}: {:.3}, processor time {:.3}",
                    round + 1,
                    ratios.0,
                    ratios.1
                );
                throughput.push(ratios.0);
                work.push(ratios.1);
                row = this.figure.row;
            }
            let (throughput, work) = (spread(&mut throughput), spread(&mut work));
            let target = self
                .target
                .map_or_else(|| "–".to_owned(), |ratio| format!("throughput at least {ratio}"));
            table += &format!("| {row} | {throughput} | {work} | {target} |\n");
        }
        one.down(false)?;
        two.down(false)?;
        Ok(table)
    }
}

fn up(dir: PathBuf, binaries: Option<PathBuf>) -> Result<Lab> {
    let lab = Lab::up(LabOptions {
        dir: Some(dir),
        log_mib: LOG_MIB,
        agent: false,
        binaries,
        ..LabOptions::default()
    })?;
    lab.wait_active(Duration::from_secs(30))?;
    Ok(lab)
}

fn measure(lab: &Lab, load: Load, length: Duration) -> Result<Measured> {
    let active = lab.wait_active(Duration::from_secs(30))?;
    let dir = prepared(load, &lab.node(&active).mnt(), true)?;
    let before = cluster_seconds(lab)?;
    let figures = load.run(&dir, length, 1)?;
    fs::remove_dir_all(&dir).with_context(|| format!("removing {}", dir.display()))?;
    // The processor time must include applying all acknowledged writes on every node.
    lab.wait_all_up_to_date(Duration::from_secs(60))?;
    let spent = cluster_seconds(lab)? - before;
    let figure = figures.into_iter().next().context("a workload returned no result")?;
    let times = match figure.better {
        Better::More => figure.value,
        Better::Less => 1.0 / figure.value,
    };
    Ok(Measured {
        work: spent / times,
        figure,
    })
}

/// Formats the median, the minimum and the maximum.
fn spread(ratios: &mut [f64]) -> String {
    ratios.sort_by(f64::total_cmp);
    let (low, high) = ((ratios.len() - 1) / 2, ratios.len() / 2);
    let median = f64::midpoint(ratios[low], ratios[high]);
    format!("{median:.3} ({:.3} to {:.3})", ratios[0], ratios[ratios.len() - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spread_has_the_median() {
        assert_eq!(spread(&mut [1.0, 0.5, 0.9, 1.1]), "0.950 (0.500 to 1.100)");
    }

    #[test]
    fn less_time_is_faster() {
        let measured = |figure| Measured { figure, work: 1.0 };
        let (fast, slow) = (
            measured(Figure::less("a", "µs", 50.0)),
            measured(Figure::less("a", "µs", 100.0)),
        );
        assert_eq!(fast.faster_than(&slow), 2.0);
        let (fast, slow) = (
            measured(Figure::more("a", "MB/s", 8.0)),
            measured(Figure::more("a", "MB/s", 4.0)),
        );
        assert_eq!(fast.faster_than(&slow), 2.0);
    }
}
