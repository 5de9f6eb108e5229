//! Reports how long an outage the replicated log covers. A node that is down for longer cannot catch up from the log,
//! and needs a resync.

use holdfast_health::status::view::Cluster;
use holdfast_health::status::words::duration;

use super::finding::{Check, Finding};
use super::node::Node;

const LOG: Check = Check("log");

pub(super) fn check(node: &Node) -> Option<Finding> {
    let cluster = Cluster::of(node.status.as_ref().ok()?);
    Some(judge(cluster.active()?.status.log_lasts_s))
}

fn judge(lasts_s: u64) -> Finding {
    if lasts_s == 0 {
        let summary =
            "It is not known yet how long an outage the log covers, because the active node has just started.";
        return LOG.skipped(summary, "Run doctor again after a busy hour.");
    }
    LOG.ok(format!(
        "At the rate of writes in the busiest recent hour, the log covers an outage of about {}. A node that is away for \
         longer needs a resync. `store.log_mib` sets the log's size.",
        duration(lasts_s)
    ))
}
