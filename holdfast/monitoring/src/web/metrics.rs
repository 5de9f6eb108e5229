//! The Prometheus metrics. Every node reports the whole cluster as it sees it, so scraping one node is enough to see a
//! dead peer.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_fuse_mount::traffic::{self, BOUNDS_US, Latencies};
use holdfast_health::status::view::{Cluster, Node, phases};
use holdfast_proto::UnitState;
use holdfast_proto::control::NodeStatus;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::monitor::{Monitor, Snapshot};
use crate::targets::{self, Target};

pub(super) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const ROLES: [&str; 12] = [
    "starting",
    "catching-up",
    "standby",
    "candidate",
    "promoting",
    "active",
    "suspended",
    "handover",
    "lost",
    "halted",
    "down",
    "removed",
];

pub(super) fn render(monitor: Arc<Monitor>, web_certificate: Option<Vec<u8>>) -> String {
    let cluster = monitor.cluster.clone();
    let mut registry = Registry::with_prefix_and_labels("holdfast", [("cluster".into(), cluster.into())].into_iter());
    registry.register_collector(Box::new(Scrape {
        monitor,
        web_certificate,
    }));
    encode(&registry)
}

/// Writes the classic text format, which `promtool` and most other scrapers expect.
fn encode(registry: &Registry) -> String {
    let mut encoded = String::new();
    prometheus_text::encode(&mut encoded, registry).expect("writing to a String cannot fail");
    encoded
}

/// Produces all metrics of one request from the monitor's current state.
struct Scrape {
    monitor: Arc<Monitor>,
    web_certificate: Option<Vec<u8>>,
}

impl fmt::Debug for Scrape {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Scrape")
    }
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let out = &mut MetricWriter(encoder);
        let snapshot = self.monitor.snapshot();
        let help =
            "1 if the daemon produced a status in the last five seconds. If 0, the cluster's metrics are absent.";
        out.gauge("status_up", help, [sample([], snapshot.is_some())])?;
        if let Some(snapshot) = snapshot {
            let cluster = Cluster::of(&snapshot.status);
            health(out, &snapshot, &cluster)?;
            nodes(out, &cluster)?;
            maintenance(out, &cluster)?;
            snapshots(out, &cluster)?;
            units(out, &cluster)?;
            recordings(out, &cluster)?;
            last_failover(out, &cluster)?;
        }
        self.process(out)?;
        self.counters(out)?;
        requests(out)
    }
}

type Labels = Vec<(&'static str, String)>;

fn labels<const N: usize>(pairs: [(&'static str, &str); N]) -> Labels {
    pairs.map(|(name, value)| (name, value.to_owned())).into()
}

fn sample<const N: usize>(pairs: [(&'static str, &str); N], value: impl Into<f64>) -> (Labels, f64) {
    (labels(pairs), value.into())
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

/// Writes whole metrics: the name, the help text, the type and the samples.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn gauge(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (Labels, f64)>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        samples
            .into_iter()
            .try_for_each(|(labels, value)| match labels.is_empty() {
                true => metric.encode_gauge(&value),
                false => metric.encode_family(&labels)?.encode_gauge(&value),
            })
    }

    fn counter(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (Labels, u64)>) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        samples
            .into_iter()
            .try_for_each(|(labels, value)| match labels.is_empty() {
                true => metric.encode_counter::<NoLabelSet, _, u64>(&value, None),
                false => metric
                    .encode_family(&labels)?
                    .encode_counter::<NoLabelSet, _, u64>(&value, None),
            })
    }

    fn histogram(&mut self, name: &str, help: &str, latencies: &Latencies) -> fmt::Result {
        let counts = latencies.counts();
        let bounds = BOUNDS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::MAX]);
        let buckets: Vec<_> = bounds.zip(counts.iter().copied()).collect();
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        metric.encode_histogram::<NoLabelSet>(latencies.sum().as_secs_f64(), counts.iter().sum(), &buckets, None)
    }

    /// Writes a gauge with one sample for each reachable node that has a value. The last known value of an unreachable
    /// node is left out.
    fn per_node(
        &mut self,
        cluster: &Cluster<'_>,
        name: &str,
        help: &str,
        value: fn(&NodeStatus) -> Option<f64>,
    ) -> fmt::Result {
        let reachable = cluster.nodes.iter().filter(|node| node.reachable);
        let samples = reachable.filter_map(|node| Some(sample([("node", node.name)], value(&node.status)?)));
        self.gauge(name, help, samples)
    }
}

fn health(out: &mut MetricWriter<'_>, snapshot: &Snapshot, cluster: &Cluster<'_>) -> fmt::Result {
    let assessment = &snapshot.assessment;
    out.gauge(
        "health",
        "The verdict on the cluster: 0 ok, 1 degraded, 2 critical.",
        [sample([], assessment.health as u8)],
    )?;
    let mut problems: Vec<_> = (assessment.problems.iter())
        .map(|problem| {
            let pairs = [
                ("id", problem.id()),
                ("severity", problem.severity.as_str()),
                ("node", problem.node.as_deref().unwrap_or_default()),
                ("subject", public_subject(&problem.subject)),
            ];
            labels(pairs)
        })
        .collect();
    // Prometheus refuses a scrape with a duplicate series.
    problems.sort();
    problems.dedup();
    let help = "1 for each problem that holdfast status reports.";
    out.gauge("problem", help, problems.into_iter().map(|labels| (labels, 1.0)))?;
    let ready = cluster.nodes.iter().filter(|node| node.could_take_over()).count();
    out.gauge(
        "standbys_ready",
        "The number of standbys that are ready.",
        [sample([], ready as f64)],
    )?;
    out.gauge("term", "The Raft term.", [sample([], snapshot.status.term as f64)])
}

/// Returns a problem's subject, unless that has a path. Every local user can read the metrics.
fn public_subject(subject: &str) -> &str {
    let has_path = subject.split_whitespace().any(|word| word.starts_with('/'));
    if has_path { "" } else { subject }
}

fn nodes(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    let members = || cluster.nodes.iter().filter(|node| !node.removed);
    let flag = |is_set: fn(&Node<'_>) -> bool| members().map(move |node| sample([("node", node.name)], is_set(node)));
    out.gauge(
        "node_reachable",
        "1 if the node answers the scraped node.",
        flag(|node| node.reachable),
    )?;
    out.gauge(
        "node_could_take_over",
        "1 if the node is a standby that is ready for a switchover.",
        flag(|node| node.could_take_over()),
    )?;
    out.gauge(
        "node_never_serves",
        "1 if the node has priority 0.",
        flag(|node| node.never_serves()),
    )?;
    out.gauge(
        "node_vip_held",
        "1 if the node holds the VIP.",
        flag(|node| node.holds_vip()),
    )?;
    out.gauge(
        "node_vip_gated",
        "1 if the node's kernel silences the VIP when the lease ends.",
        flag(|node| node.has_vip_gate()),
    )?;
    let roles =
        |node: &Node<'_>| ROLES.map(|role| sample([("node", node.name), ("role", role)], node.role_word() == role));
    out.gauge(
        "node_role",
        "1 for the node's current role.",
        cluster.nodes.iter().flat_map(roles),
    )?;
    out.per_node(
        cluster,
        "lag_bytes",
        "The part of the log that the node lacks.",
        |node| Some(node.lag_bytes as f64),
    )?;
    out.per_node(cluster, "lag_seconds", "How long the node has lagged.", |node| {
        Some(seconds(node.lag_ms))
    })?;
    out.per_node(
        cluster,
        "lease_remaining_seconds",
        "The rest of the node's lease; 0 without one.",
        |node| Some(seconds(node.lease_left_ms)),
    )?;
    out.per_node(
        cluster,
        "committed_index",
        "The last log entry known to be on two disks.",
        |node| Some(node.committed as f64),
    )?;
    out.per_node(
        cluster,
        "applied_index",
        "The last log entry applied to the node's files.",
        |node| Some(node.applied as f64),
    )?;
    out.per_node(
        cluster,
        "store_free_bytes",
        "Free space on the store's volume.",
        |node| (node.store_total_bytes > 0).then_some(node.store_free_bytes as f64),
    )?;
    out.per_node(cluster, "store_size_bytes", "The size of the store's volume.", |node| {
        (node.store_total_bytes > 0).then_some(node.store_total_bytes as f64)
    })?;
    out.per_node(
        cluster,
        "resident_memory_bytes",
        "The daemon's resident memory.",
        |node| Some(node.resident_bytes as f64),
    )
}

/// Writes the metrics of scrubs and resyncs.
fn maintenance(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    out.per_node(cluster, "scrub_running", "1 while a scrub runs.", |node| {
        Some(node.scrub.as_ref()?.running.into())
    })?;
    out.per_node(
        cluster,
        "scrub_last_finished_timestamp_seconds",
        "When the last scrub finished.",
        |node| {
            Some(node.scrub.as_ref()?.ended_unix_ms)
                .filter(|ms| *ms > 0)
                .map(seconds)
        },
    )?;
    out.per_node(
        cluster,
        "scrub_corrupt_blocks",
        "Corrupt blocks found by the current or last scrub.",
        |node| Some(node.scrub.as_ref()?.found as f64),
    )?;
    out.per_node(
        cluster,
        "scrub_repaired_blocks",
        "Blocks repaired by the current or last scrub.",
        |node| Some(node.scrub.as_ref()?.mended as f64),
    )?;
    out.per_node(
        cluster,
        "resync_running",
        "1 while the node is being resynced.",
        |node| Some(node.copy.is_some().into()),
    )?;
    out.per_node(
        cluster,
        "resync_progress_ratio",
        "The progress of the resync's current pass, from 0 to 1.",
        |node| Some(f64::from(node.copy.as_ref()?.permille) / 1000.0),
    )?;
    out.per_node(
        cluster,
        "resync_received_bytes",
        "The data received by the current resync.",
        |node| Some(node.copy.as_ref()?.bytes as f64),
    )
}

fn snapshots(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    out.per_node(cluster, "snapshots", "The node's readable snapshots.", |node| {
        Some(
            node.snapshots
                .iter()
                .filter(|snapshot| holdfast_health::status::snapshot::is_readable(snapshot))
                .count() as f64,
        )
    })?;
    let help = "Overwritten and deleted data that the node keeps for its snapshots.";
    out.per_node(cluster, "snapshot_held_bytes", help, |node| {
        Some(node.snapshots.iter().map(|snapshot| snapshot.held_bytes as f64).sum())
    })?;
    let successes = holdfast_health::status::snapshot::last_successes(cluster.status).into_iter();
    out.gauge(
        "backup_last_success_timestamp_seconds",
        "When holdfast snapshot run --once-per-cluster last succeeded with this name.",
        successes.map(|(name, success)| sample([("name", name)], seconds(success.unix_ms))),
    )
}

/// Writes the metrics of kept versions and of the archive. Only the active node knows these values.
fn recordings(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    let all = cluster.active().and_then(|node| node.status.recordings.as_ref());
    let archive = all.filter(|recordings| !recordings.archive_url.is_empty());
    let census = archive.and_then(|archive| archive.census);
    let gauges = [
        (
            "recordings_kept_versions",
            "The number of kept versions of recordings.",
            all.map(|recordings| recordings.kept_versions as f64),
        ),
        (
            "recordings_kept_bytes",
            "The space that kept versions count against their limit.",
            all.map(|recordings| recordings.kept_bytes as f64),
        ),
        (
            "archive_covered_files",
            "Recordings on the mount, all of which the archive should get.",
            census.map(|census| census.covered_files as f64),
        ),
        (
            "archive_archived_files",
            "Intact copies in the archive.",
            census.map(|census| census.archived_files as f64),
        ),
        (
            "archive_last_upload_timestamp_seconds",
            "When the last recording was archived, or 0.",
            census.map(|census| seconds(census.last_upload_unix_ms)),
        ),
        (
            "archive_backlog_files",
            "Finished recordings that are not archived yet.",
            archive.map(|archive| archive.backlog_files as f64),
        ),
        (
            "archive_backlog_bytes",
            "The size of the recordings that are not archived yet.",
            archive.map(|archive| archive.backlog_bytes as f64),
        ),
        (
            "archive_backlog_age_seconds",
            "How long the oldest of them has waited on the active node.",
            archive.map(|archive| seconds(archive.backlog_age_ms)),
        ),
    ];
    for (name, help, value) in gauges {
        out.gauge(name, help, value.map(|value| sample([], value)))?;
    }
    let counters = [
        (
            "archive_uploaded_files",
            "Recordings that the active node has uploaded.",
            archive.map(|archive| archive.uploaded_files),
        ),
        (
            "archive_uploaded_bytes",
            "The size of the recordings that the active node has uploaded.",
            archive.map(|archive| archive.uploaded_bytes),
        ),
        (
            "archive_failures",
            "Failed attempts of the active node to archive a recording.",
            archive.map(|archive| archive.failures),
        ),
    ];
    for (name, help, value) in counters {
        out.counter(name, help, value.map(|value| (labels([]), value)))?;
    }
    Ok(())
}

fn units(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    let mut samples = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        for unit in node.agent().iter().flat_map(|agent| &agent.units) {
            let of = |state| {
                sample(
                    [("node", node.name), ("unit", &unit.name), ("state", state)],
                    unit.state == state,
                )
            };
            samples.extend(UnitState::ALL.map(UnitState::name).map(of));
        }
    }
    let calls = cluster
        .calls()
        .and_then(|calls| calls.count)
        .map(|count| sample([], count as f64));
    out.gauge(
        "calls",
        "Calls in progress on the active node. Absent while the number is unknown.",
        calls,
    )?;
    out.gauge("unit_state", "1 for the unit's current state on the node.", samples)
}

fn last_failover(out: &mut MetricWriter<'_>, cluster: &Cluster<'_>) -> fmt::Result {
    let last = cluster.last_failover().map(|(_, failover)| failover);
    let began = last.map(|failover| sample([], seconds(failover.began_unix_ms)));
    out.gauge(
        "last_failover_timestamp_seconds",
        "When the last change of the active node began.",
        began,
    )?;
    let ended = last.into_iter().flat_map(phases);
    let ended = ended.filter_map(|(phase, ms)| Some(sample([("phase", phase)], seconds(ms?))));
    out.gauge(
        "last_failover_phase_seconds",
        "The time from that beginning to the end of each phase.",
        ended,
    )
}

fn requests(out: &mut MetricWriter<'_>) -> fmt::Result {
    out.histogram(
        "write_duration_seconds",
        "The latency of writes on this node's mount.",
        &traffic::WRITES,
    )?;
    out.histogram(
        "fsync_duration_seconds",
        "The latency of syncs on this node's mount.",
        &traffic::FSYNCS,
    )?;
    let failed = [("write", &traffic::WRITES), ("fsync", &traffic::FSYNCS)];
    let failed = failed.map(|(operation, latencies)| (labels([("operation", operation)]), latencies.failed()));
    out.counter(
        "request_errors",
        "Writes and syncs that failed on this node's mount.",
        failed,
    )?;
    out.counter(
        "written_bytes",
        "Data written to this node's mount.",
        [(labels([]), traffic::written_bytes())],
    )?;
    out.counter(
        "read_bytes",
        "Data read from this node's mount, except from the page cache.",
        [(labels([]), traffic::read_bytes())],
    )
}

impl Scrape {
    fn process(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let node = self.monitor.node.as_str();
        let build = sample(
            [
                ("node", node),
                ("version", env!("CARGO_PKG_VERSION")),
                ("commit", holdfast_config::version::commit()),
            ],
            1,
        );
        out.gauge("build_info", "The scraped node and its software version.", [build])?;
        let started = sample([], seconds(self.monitor.started_unix_ms));
        out.gauge("start_time_seconds", "When this node's daemon started.", [started])?;
        out.gauge(
            "active",
            "1 if this node is active and holds the lease.",
            [sample([], self.monitor.roles.is_active())],
        )?;
        let cluster = *self.monitor.certificate_end_unix_s.borrow();
        let web = self.web_certificate.as_ref().and_then(|der| {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            Some(certificate.validity().not_after.timestamp())
        });
        let ends = [("cluster", cluster), ("web", web)].into_iter();
        let ends = ends.filter_map(|(name, end)| Some(sample([("node", node), ("certificate", name)], end? as f64)));
        let help = "When this node's certificates expire. For the cluster, the earlier of the node's and the CA's.";
        out.gauge("certificate_expiry_timestamp_seconds", help, ends)
    }

    fn counters(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let counters = &self.monitor.counters;
        let one = |counter: &AtomicU64| [(labels([]), counter.load(Ordering::Relaxed))];
        out.counter(
            "failovers",
            "Unplanned changes of the active node, in the whole cluster.",
            one(&counters.failovers),
        )?;
        out.counter(
            "switchovers",
            "Planned changes of the active node, in the whole cluster.",
            one(&counters.switchovers),
        )?;
        out.counter(
            "unit_restarts",
            "Restarts of units, in the whole cluster.",
            one(&counters.unit_restarts),
        )?;
        out.counter(
            "repaired_blocks",
            "Blocks that this node repaired from its peers.",
            one(&counters.repaired_blocks),
        )?;
        let per_target = |counter: fn(&targets::Counters) -> &AtomicU64| {
            let count = |target: Target| counter(self.monitor.counters.of(target)).load(Ordering::Relaxed);
            Target::COUNTED.map(|target| (labels([("target", target.name())]), count(target)))
        };
        out.counter(
            "alerts_delivered",
            "Alerts that this node delivered.",
            per_target(|all| &all.delivered),
        )?;
        out.counter(
            "alert_attempts_failed",
            "Failed attempts to deliver an alert.",
            per_target(|all| &all.failed_attempts),
        )?;
        out.counter(
            "alerts_dropped",
            "Alerts dropped after their last attempt.",
            per_target(|all| &all.dropped),
        )
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::family::Family;

    use super::*;

    #[test]
    fn a_subject_names_a_unit_but_no_file() {
        assert_eq!(public_subject("pbx/calls"), "pbx/calls");
        assert_eq!(public_subject("/srv/holdfast/calls of alice"), "");
    }

    #[test]
    fn a_counter_is_described_with_its_suffix_and_a_file_name_cannot_end_its_label() {
        let family = Family::<Labels, Counter>::default();
        family.get_or_create(&labels([("subject", "a\"} 1\n\\")])).inc();
        let mut registry = Registry::default();
        registry.register("a", "Help", family);
        let expected = [
            "# HELP a_total Help.",
            "# TYPE a_total counter",
            r#"a_total{subject="a\"} 1\n\\"} 1"#,
        ];
        assert_eq!(Vec::from_iter(encode(&registry).lines()), expected);
    }
}
