//! The last ten minutes of the cluster's latency and throughput, for the plots of the web page.
//!
//! Only the active node has traffic. The nodes exchange their counters, so a standby shows the same plots, and the
//! plots continue through a failover.

use std::collections::{BTreeMap, VecDeque};

use holdfast_fuse_mount::traffic::{self, BOUNDS_US};
use holdfast_health::status::view::Cluster;
use holdfast_proto::events::Traffic;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;
use serde::Serialize;

const STEP_MS: u64 = 2000;
const POINTS_MAX: usize = 300;

/// Reads the counters of this node's mount.
pub(crate) fn own() -> Traffic {
    Traffic {
        at_ms: boottime_ms(),
        written_bytes: traffic::written_bytes(),
        read_bytes: traffic::read_bytes(),
        writes: traffic::WRITES.counts(),
        fsyncs: traffic::FSYNCS.counts(),
    }
}

/// One step of the plots. A latency is `None` if there was no such request, and all figures are if they are unknown.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub(crate) struct Point {
    unix_ms: u64,
    written_bytes_per_s: Option<u64>,
    read_bytes_per_s: Option<u64>,
    write_p50_us: Option<u64>,
    write_p99_us: Option<u64>,
    fsync_p50_us: Option<u64>,
    fsync_p99_us: Option<u64>,
}

#[derive(Default)]
pub(crate) struct History(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each node's counters at the last point, and its latest ones.
    nodes: BTreeMap<String, (Traffic, Traffic)>,
    points: VecDeque<Point>,
    next_ms: u64,
}

impl History {
    /// Stores a node's latest counters. The first ones from a node also become its baseline.
    pub(super) fn update(&self, node: &str, latest: Traffic) {
        let nodes = &mut self.0.lock().nodes;
        let before = nodes.remove(node).map_or_else(|| latest.clone(), |(before, _)| before);
        nodes.insert(node.to_owned(), (before, latest));
    }

    /// Adds a point if one is due.
    pub(super) fn advance(&self, cluster: &Cluster<'_>, now_ms: u64, unix_ms: u64) {
        if now_ms < self.0.lock().next_ms {
            return;
        }
        self.update(&cluster.status.asked, own());
        let state = &mut *self.0.lock();
        state.next_ms = now_ms + STEP_MS;
        let has_reported = |name| (state.nodes.get(name)).is_some_and(|(before, latest)| latest.at_ms > before.at_ms);
        // Without an active node, only the reports of all nodes show that there was no traffic.
        let is_known = match cluster.active() {
            Some(active) => has_reported(active.name),
            None => cluster.nodes.iter().all(|node| node.removed || has_reported(node.name)),
        };
        state.points.push_back(match is_known {
            true => point(state.nodes.values(), unix_ms),
            false => Point {
                unix_ms,
                ..Point::default()
            },
        });
        if state.points.len() > POINTS_MAX {
            state.points.pop_front();
        }
        for (before, latest) in state.nodes.values_mut() {
            before.clone_from(latest);
        }
    }

    /// Returns the newest `limit` points, oldest first.
    pub(crate) fn points(&self, limit: usize) -> Vec<Point> {
        let points = &self.0.lock().points;
        points
            .iter()
            .skip(points.len().saturating_sub(limit))
            .cloned()
            .collect()
    }
}

/// Computes one point from the increase of each node's counters, summed over the nodes.
fn point<'a>(nodes: impl Iterator<Item = &'a (Traffic, Traffic)>, unix_ms: u64) -> Point {
    let mut writes = [0; BOUNDS_US.len() + 1];
    let mut fsyncs = [0; BOUNDS_US.len() + 1];
    let mut written = 0u64;
    let mut read = 0u64;
    // The counters of a restarted daemon are lower than before, and count as no traffic.
    for (before, latest) in nodes.filter(|(before, latest)| latest.at_ms > before.at_ms) {
        let rate = |before: u64, now: u64| now.saturating_sub(before).saturating_mul(1000);
        let elapsed_ms = latest.at_ms - before.at_ms;
        written = written.saturating_add(rate(before.written_bytes, latest.written_bytes) / elapsed_ms);
        read = read.saturating_add(rate(before.read_bytes, latest.read_bytes) / elapsed_ms);
        add_increase(&mut writes, &before.writes, &latest.writes);
        add_increase(&mut fsyncs, &before.fsyncs, &latest.fsyncs);
    }
    Point {
        unix_ms,
        written_bytes_per_s: Some(written),
        read_bytes_per_s: Some(read),
        write_p50_us: quantile_us(&writes, 0.5),
        write_p99_us: quantile_us(&writes, 0.99),
        fsync_p50_us: quantile_us(&fsyncs, 0.5),
        fsync_p99_us: quantile_us(&fsyncs, 0.99),
    }
}

fn add_increase(sums: &mut [u64], before: &[u64], now: &[u64]) {
    for (sum, (before, now)) in sums.iter_mut().zip(before.iter().zip(now)) {
        *sum = sum.saturating_add(now.saturating_sub(*before));
    }
}

/// Estimates a quantile from the counts of a histogram's buckets, or returns `None` if all are zero. It interpolates
/// within a bucket, as Prometheus does.
fn quantile_us(counts: &[u64], quantile: f64) -> Option<u64> {
    let mut rank = quantile * counts.iter().map(|count| *count as f64).sum::<f64>();
    let mut lower = 0;
    for (index, count) in counts.iter().map(|count| *count as f64).enumerate() {
        let upper = BOUNDS_US.get(index).copied().unwrap_or(lower);
        if count > 0.0 && rank <= count {
            return Some(lower + ((upper - lower) as f64 * rank / count) as u64);
        }
        rank -= count;
        lower = upper;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_has_the_rates_and_quantiles_of_the_interval_and_ignores_a_restart() {
        let traffic = |at_ms, written_bytes, writes: &[u64]| Traffic {
            at_ms,
            written_bytes,
            writes: writes.to_vec(),
            ..Traffic::default()
        };
        let active = (traffic(1000, 500, &[7, 0, 0]), traffic(3000, 4500, &[7, 98, 2]));
        let restarted = (traffic(1000, 9000, &[50]), traffic(3000, 0, &[0]));
        let expected = Point {
            written_bytes_per_s: Some(2000),
            read_bytes_per_s: Some(0),
            write_p50_us: Some(75),
            write_p99_us: Some(175),
            ..Point::default()
        };
        assert_eq!(point([active, restarted].iter(), 0), expected);
    }
}
