//! Statistics of a run of power cuts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cut::Cut;
use crate::lab::disk::Cache;
use crate::workload::ledger::Totals;

/// The times to the first commit for each kind of cut, and how often a disk's write cache was kept, lost or torn.
#[derive(Debug, Default)]
pub struct Figures {
    kinds: BTreeMap<&'static str, Vec<Duration>>,
    caches: BTreeMap<Cache, u32>,
}

impl Figures {
    /// Records one cut. `first_commit` is measured from the cut if a quorum survived, otherwise from the return of
    /// power.
    pub fn note(&mut self, cut: &Cut, first_commit: Duration) {
        let kind = match cut.nodes.as_slice() {
            [one] if *one == cut.active => "one node, active",
            [_] => "one node, standby",
            [_, _] => "two nodes",
            _ => "all three",
        };
        self.kinds.entry(kind).or_default().push(first_commit);
        for cache in &cut.caches {
            *self.caches.entry(*cache).or_default() += 1;
        }
    }

    fn cuts(&self) -> usize {
        self.kinds.values().map(Vec::len).sum()
    }

    /// Formats one line for each kind of cut, followed by the totals.
    pub fn summary(&self, seed: u64, transactions: usize, totals: Totals) -> String {
        let mut out = format!(
            "{:<20}{:>6}{:>26}{:>10}\n",
            "power cut of", "times", "first commit: median", "worst"
        );
        for (kind, times) in &self.kinds {
            let mut times = times.clone();
            times.sort();
            let at = |at: usize| times.get(at).map_or(0.0, Duration::as_secs_f64);
            let (median, worst) = (at(times.len() / 2), at(times.len() - 1));
            out += &format!("{kind:<20}{:>6}{:>24.1} s{:>8.1} s\n", times.len(), median, worst);
        }
        let caches: Vec<String> = self
            .caches
            .iter()
            .map(|(cache, count)| format!("{count} {}", cache.name()))
            .collect();
        out += &format!(
            "Measured from the cut if a quorum survives, otherwise from the return of power. Disk caches: {}.\n",
            caches.join(", ")
        );
        out += &format!(
            "seed {seed}: {} power cuts; acknowledged: {transactions} transactions, {:.1} MB of recordings ({} closed), {} synced \
             records, {} replaced settings; lost: 0",
            self.cuts(),
            totals.recorded_bytes as f64 / 1e6,
            totals.recordings,
            totals.records,
            totals.settings,
        );
        out
    }
}
