//! Lets a job that all nodes start at about the same time run on only one of them.
//!
//! A node reserves the snapshot's name, which its status shows, and then reads its peers' status. It goes ahead only if
//! neither has that name reserved, so of two nodes that reach each other at most one does. The others keep trying until
//! a success is recorded, and so one of them takes over after a failure. Outcomes are stored and spread like the
//! operator's orders.

use super::registry::Reservation;
use crate::orders::{self, SNAPSHOT_PREFIX};
use crate::peers::Peers;
use crate::shared::Shared;
use holdfast_proto::control::{NodeStatusRequest, Order, Orders};
use holdfast_replicator::clock::unix_ms;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// A success on another node this shortly before the request counts, because the nodes' timers do not fire together.
const SAME_ROUND_MS: u64 = 5 * 60 * 1000;
/// The active node waits this long before each attempt, so that a standby comes first.
const ACTIVE_WAITS: Duration = Duration::from_secs(5);
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) why: String,
    pub(crate) unix_ms: u64,
}

pub(super) enum Turn<'a> {
    Mine(Reservation<'a>),
    DoneBy(String),
}

fn key(name: &str) -> String {
    format!("{SNAPSHOT_PREFIX}{name}")
}

/// The rest of such a key is the job's name. docs/formats.md describes the value.
fn failure_prefix(shared: &Shared) -> String {
    format!("snapshot-failed/{}/", shared.node().name)
}

pub(crate) fn last_success(shared: &Shared, name: &str) -> Option<Order> {
    shared.orders.current().by_key.remove(&key(name))
}

fn revision(shared: &Shared, name: &str) -> u64 {
    orders::revision(&shared.orders.current(), &key(name))
}

/// Returns the peer that has the name reserved, and learns of the peers' successes.
async fn running_on(shared: &Shared, peers: &Peers, name: &str) -> Option<String> {
    let ask = |mut client: crate::peers::Control| async move {
        let answer = timeout(ANSWER_WITHIN, client.get_node_status(NodeStatusRequest {})).await;
        Some(answer.ok()?.ok()?.into_inner())
    };
    let mut found = None;
    let answers = futures::future::join_all(peers.clients().into_iter().map(ask)).await;
    for status in answers.into_iter().flatten() {
        if shared.is_of_another_history(&status) {
            continue;
        }
        status.orders.iter().for_each(|orders| shared.orders.merge(orders));
        if status.snapshots.iter().any(|it| it.name == name && it.temporary) {
            found = Some(status.name);
        }
    }
    found
}

/// `waiting` receives what the request waits for. The function may be cancelled.
pub(super) async fn wait_for_turn<'a>(
    shared: &'a Shared,
    peers: &Peers,
    name: &str,
    waiting: &watch::Sender<String>,
) -> Result<Turn<'a>, Status> {
    let (began_unix_ms, revision_before) = (unix_ms(), revision(shared, name));
    loop {
        if shared.is_active() {
            sleep(ACTIVE_WAITS).await;
        }
        let reservation = shared.snapshots.reserve(name, true)?;
        let rival = running_on(shared, peers, name).await;
        // A node that is asked again after its own success begins a new round.
        if let Some(success) = last_success(shared, name).filter(|it| it.node != shared.node().name) {
            let is_recent = success.unix_ms.abs_diff(began_unix_ms) < SAME_ROUND_MS;
            let is_new = success.revision > revision_before && success.unix_ms > began_unix_ms;
            if is_recent || is_new {
                return Ok(Turn::DoneBy(success.node));
            }
        }
        let Some(rival) = rival else {
            return Ok(Turn::Mine(reservation));
        };
        drop(reservation);
        waiting.send_replace(format!(
            "{name} is running on {rival}; this node takes over if it fails"
        ));
        // Two nodes that have withdrawn for each other must not meet again.
        sleep(Duration::from_millis(rand::random_range(300..1500))).await;
    }
}

/// Call it before the reservation is dropped, or a waiting node would run the job again.
pub(crate) fn record(shared: &Shared, name: &str, outcome: Result<(), String>) {
    let (revision, unix_ms) = (revision(shared, name), unix_ms());
    match outcome {
        Ok(()) => {
            let success = Order {
                value: String::new(),
                revision: revision.saturating_add(1),
                node: shared.node().name.clone(),
                on: true,
                unix_ms,
            };
            let by_key = [(key(name), success)].into();
            shared.orders.merge(&Orders { by_key });
        }
        Err(why) => {
            let key = failure_prefix(shared) + name;
            crate::backup::set_failure(shared, key, &format!("{revision} {why}"));
        }
    }
}

/// Returns the jobs that failed on this node, unless they have since succeeded on any node or were cleared.
pub(crate) fn unresolved_failures(shared: &Shared) -> BTreeMap<String, Failure> {
    let prefix = failure_prefix(shared);
    let unresolved = |(key, Order { value, unix_ms, .. }): (String, Order)| {
        let (name, (after, why)) = (
            key.strip_prefix(&prefix)?,
            shared.orders.unless_cleared(&value)?.split_once(' ')?,
        );
        let is_open = after.parse() == Ok(revision(shared, name));
        let why = why.to_owned();
        is_open.then(|| (name.to_owned(), Failure { why, unix_ms }))
    };
    shared
        .orders
        .current()
        .by_key
        .into_iter()
        .filter_map(unresolved)
        .collect()
}
