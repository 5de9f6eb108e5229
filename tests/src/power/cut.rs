//! Plans and performs one power cut. A seed determines which nodes lose power, what happens to their disk caches, and
//! how long the cut lasts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::clock::{now, pause};
use crate::lab::Lab;
use crate::lab::disk::{Cache, Disk};
use crate::signals::before_cleaning_up;

/// A delay longer than the time for which two nodes wait for the third after an unclean shutdown
/// (`timers.forgetful_wait_ms`, 10 s by default).
const LATE: Duration = Duration::from_secs(12);

#[derive(Debug, Clone)]
pub struct Cut {
    /// The nodes in the order in which they lose power, a few milliseconds apart.
    pub nodes: Vec<String>,
    pub caches: Vec<Cache>,
    /// The node that was active before the cut.
    pub active: String,
    pub off: Duration,
    /// If several nodes lose power, the last one returns this much later than the others.
    pub late: Duration,
}

/// The times at which the stages of a cut happened.
pub struct Struck {
    pub began: Instant,
    /// When the nodes' network links and disks had been cut.
    pub silent: Instant,
    /// When the nodes' processes had exited too. This can be seconds later if a process is blocked in its own mount and
    /// `holdfast-guard`, which would abort that mount, was killed with it.
    pub gone: Instant,
}

impl Cut {
    /// Chooses a random cut. Half of the cuts of a single node hit the active node.
    pub fn draw(random: &mut StdRng, names: &[String], active: &str) -> Self {
        let count = [1, 1, 2, 2, 3][random.random_range(0..5)];
        Self::of(count, random, names, active)
    }

    pub fn of(count: usize, random: &mut StdRng, names: &[String], active: &str) -> Self {
        let mut left = names.to_vec();
        let mut nodes = Vec::new();
        if random.random_bool(0.25) {
            nodes.push(active.to_owned());
            left.retain(|name| name != active);
        }
        while nodes.len() < count {
            nodes.push(left.remove(random.random_range(0..left.len())));
        }
        let caches = nodes.iter().map(|_| Cache::ALL[random.random_range(0..3)]).collect();
        // The upper limits are far below, near and above the active node's grace period.
        let longest = [300, 2000, 5000][random.random_range(0..3)];
        let off = Duration::from_millis(random.random_range(50..=longest));
        let late = match random.random_range(0..20) {
            _ if count == 1 => Duration::ZERO,
            0 => LATE,
            1..8 => Duration::from_millis(random.random_range(0..3000)),
            _ => Duration::ZERO,
        };
        Self {
            nodes,
            caches,
            active: active.to_owned(),
            off,
            late,
        }
    }

    /// Returns true if a quorum keeps running during the cut.
    pub fn leaves_a_quorum(&self) -> bool {
        self.nodes.len() < 2
    }

    pub fn told(&self) -> String {
        let node = |(name, cache): (&String, &Cache)| {
            let role = if *name == self.active { ", active" } else { "" };
            format!("{name}{role} (cache {})", cache.name())
        };
        let nodes: Vec<String> = self.nodes.iter().zip(&self.caches).map(node).collect();
        let mut told = format!("{} off for {:.1} s", nodes.join(" + "), self.off.as_secs_f64());
        if !self.late.is_zero() {
            let last = self.nodes.last().map_or("", String::as_str);
            told += &format!(", {last} {:.1} s longer", self.late.as_secs_f64());
        }
        told
    }

    /// Cuts the power in three steps. The network goes first, so that no message leaves a dying node. The disks go
    /// next, in the middle of any I/O. The processes are killed last, when they can no longer affect anything.
    pub fn strike(&self, lab: &Lab, random: &mut StdRng) -> Result<Struck> {
        let _step = before_cleaning_up()?;
        let began = now();
        lab.cut_together(&self.nodes)?;
        for (name, cache) in self.nodes.iter().zip(&self.caches) {
            Disk::of(lab.find(name)?.files())
                .cut(*cache, random)
                .with_context(|| format!("cutting the power of {name}"))?;
        }
        let silent = now();
        for name in &self.nodes {
            lab.find(name)?.kill()?;
        }
        let gone = now();
        Ok(Struck { began, silent, gone })
    }

    /// Restores the power, to the last node only after the delay `late`. Returns the time at which restoring began.
    pub fn end(&self, lab: &Lab) -> Result<Instant> {
        let (last, others) = self.nodes.split_last().context("a cut of no node")?;
        let began = now();
        let together = if self.late.is_zero() { &self.nodes[..] } else { others };
        boot(lab, together)?;
        if !self.late.is_zero() {
            pause(self.late);
            boot(lab, std::slice::from_ref(last))?;
        }
        Ok(began)
    }
}

/// Restores all networks and disks before it starts any daemon, to imitate machines that boot at the same time.
fn boot(lab: &Lab, names: &[String]) -> Result<()> {
    let _step = before_cleaning_up()?;
    for name in names {
        lab.reboot_network(name)?;
        Disk::of(lab.find(name)?.files())
            .restore()
            .with_context(|| format!("reattaching the disk of {name}"))?;
    }
    names.iter().try_for_each(|name| lab.find(name)?.start().map(drop))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::Cut;

    #[test]
    fn a_seed_draws_the_same_cuts_and_every_kind_of_them() {
        let names: Vec<String> = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let drawn = |seed| {
            let mut random = StdRng::seed_from_u64(seed);
            let cuts: Vec<Cut> = (0..100).map(|_| Cut::draw(&mut random, &names, "n2")).collect();
            cuts
        };
        let told = |cuts: &[Cut]| cuts.iter().map(Cut::told).collect::<Vec<_>>();
        assert_eq!(told(&drawn(1)), told(&drawn(1)));
        for count in 1..=3 {
            assert!(drawn(1).iter().any(|cut| cut.nodes.len() == count));
        }
        let active_alone = |cut: &Cut| cut.nodes == ["n2"];
        assert!(drawn(1).iter().any(active_alone));
    }
}
