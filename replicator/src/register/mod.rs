//! The register holds the state that the nodes share outside the log, because it must work while no node is active: the
//! operator's orders, the [`configuration`] on which the cluster has decided, and the [`turns`] of jobs.
//!
//! It is a map from keys to values. A value is called an *order* (`Order`), whatever it holds, and has a revision. Each
//! node stores a *copy* of the whole map (`Orders`). Copies are merged by key, and the higher revision wins. The rules
//! are:
//!
//! 1. A write is acknowledged when a quorum has stored it, so a read from a quorum finds it.
//! 2. A writer first reserves its revision on a quorum. It then outranks every earlier write, even one that failed and
//!    survives on a single node. No clock takes part.
//! 3. A key that only one node writes at a time needs no reservation. See [`record`].
//! 4. A node reads the register from a quorum before it starts the units of the PBX.
//! 5. Each node merges the copy in its peers' status, so a node that was away catches up.
//! 6. A node that serves alone is its own quorum, as it is for the log.
//! 7. Orders stay within their [`history`], which is the identity of the file system.
//!
//! See docs/internals/adr/0039-the-register.md.

pub mod configuration;
pub mod history;
pub mod keys;
pub mod turns;

use crate::node::AgentFacts;
use crate::node::lineage::Lineage;
use futures::FutureExt as _;
use futures::future::select_all;
use holdfast_health::placement;
use holdfast_health::status::{Key, Record, orders};
use holdfast_proto::control::{AgentReport, LeaseFacts, NodeStatus, Order, Orders};
use std::sync::Arc;

const QUORUM: usize = 2;
/// How long a new active node tries to read the register from a peer. A firewall that blocks only the control port must
/// not keep the PBX down for longer than this.
const READ_BEFORE_START_MS: u64 = 3000;
const RETRY_MS: u64 = 50;
const OTHER_HISTORY: &str = "it has different data";

/// One node's copy, disk, clock and connections. The daemon and the simulator implement it.
pub trait Environment {
    fn own_name(&self) -> String;
    fn peer_names(&self) -> Vec<String>;
    /// Returns CLOCK_BOOTTIME in milliseconds.
    fn now_ms(&self) -> u64;
    /// The wall time, which is only shown to the operator.
    fn unix_ms(&self) -> u64;
    fn pause(&self, ms: u64) -> impl Future<Output = ()>;
    /// Returns this node's copy of the register.
    fn copy(&self) -> Orders;
    /// Merges into the copy, which is then written to the disk in the background.
    fn merge(&self, orders: &Orders);
    /// Waits until these orders, or newer ones, are on this node's disk. Returns false if that takes too long.
    fn is_stored(&self, orders: &Orders) -> impl Future<Output = bool>;
    /// Runs [`accept`] on a peer, within a deadline. The error describes the peer's failure, such as "it is
    /// unreachable".
    fn send(&self, peer: &str, orders: Orders) -> impl Future<Output = Result<Orders, String>>;
    /// Returns the highest [`stop_in_force`] that a connected peer has sent on the replication stream.
    fn stop_of_peers(&self) -> u64;
    /// Returns true while this node needs no quorum, after `holdfast recover --alone`.
    fn is_alone(&self) -> bool {
        false
    }
    /// Returns the lineage of this node's store, which knows its history. Without one, orders belong to no history.
    fn lineage(&self) -> Option<Arc<Lineage>> {
        None
    }
    /// Returns true if this peer's store conflicts with this node's. Such a peer is sent no orders.
    fn is_foreign(&self, _peer: &str) -> bool {
        false
    }
    /// Runs [`history::assign`] on the copy, which is then written to the disk in the background.
    fn assign_history(&self, _history: u64, _keeps_orders: bool) {}
}

/// Why the register could not be read or written. Each string names a node that did not take part, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("there is no quorum ({}). Nothing was changed", .0.join("; "))]
    NoQuorum(Vec<String>),
    #[error("no quorum has stored the change ({}). It may still take effect; repeat the command when a second node is back", .0.join("; "))]
    Unconfirmed(Vec<String>),
}

/// Stores what a writer sends, and returns the whole copy.
pub async fn accept(node: &impl Environment, sent: &Orders) -> Result<Orders, String> {
    if !history::take(node, sent) {
        return Err(OTHER_HISTORY.into());
    }
    // Answer only when the orders are on disk, because the writer counts this answer toward its quorum.
    if !node.is_stored(sent).await {
        return Err("it cannot write to its store".into());
    }
    history::stamp(node, node.copy()).ok_or_else(|| OTHER_HISTORY.into())
}

/// Runs [`accept`] on a node, which may be this one, and merges the copy that it returns.
async fn send_to(node: &impl Environment, name: &str, sent: &Orders) -> Result<Orders, String> {
    let sent = history::stamp(node, sent.clone()).ok_or("this node's store is obsolete")?;
    let theirs = if name == node.own_name() {
        accept(node, &sent).await?
    } else if node.is_foreign(name) {
        return Err(OTHER_HISTORY.into());
    } else {
        node.send(name, sent).await?
    };
    if !history::take(node, &theirs) {
        return Err(OTHER_HISTORY.into());
    }
    Ok(theirs)
}

/// Sends `sent` to all nodes and merges their copies, until `wanted` nodes have stored it or all have answered. Returns
/// the failures so far: as `Ok` if a quorum has stored it, and as `Err` if not.
async fn exchange(node: &impl Environment, sent: &Orders, wanted: usize) -> Result<Vec<String>, Vec<String>> {
    let ask = |name: String| async move {
        let theirs = send_to(node, &name, sent)
            .await
            .map_err(|why| format!("{name}: {why}"))?;
        covers(&theirs, sent)
            .then_some(())
            .ok_or_else(|| format!("{name}: it has not stored the orders"))
    };
    if node.is_alone() {
        return ask(node.own_name()).await.map(|()| Vec::new()).map_err(|why| vec![why]);
    }
    let names = std::iter::once(node.own_name()).chain(node.peer_names());
    let mut in_flight: Vec<_> = names.map(|name| Box::pin(ask(name))).collect();
    let mut stored = 0;
    let mut failures = Vec::new();
    while stored < wanted && !in_flight.is_empty() {
        let (answer, _, rest) = select_all(in_flight).await;
        in_flight = rest;
        match answer {
            Ok(()) => stored += 1,
            Err(why) => failures.push(why),
        }
    }
    failures.sort();
    if stored >= QUORUM { Ok(failures) } else { Err(failures) }
}

/// Returns true if the copy has each of these values, or a newer one.
fn covers(copy: &Orders, sent: &Orders) -> bool {
    let decided = |orders: &Orders| orders.configuration.as_ref().map(|order| order.revision);
    decided(copy) >= decided(sent)
        && sent
            .by_key
            .iter()
            .all(|(key, order)| revision(copy, key) >= order.revision)
}

/// Returns the revision of a key, or 0. It takes the key as text, so that it also works for the keys of a newer
/// release.
fn revision(copy: &Orders, key: &str) -> u64 {
    copy.by_key.get(key).map_or(0, |order| order.revision)
}

/// Brings this node's copy up to date with every acknowledged write.
pub async fn read(node: &impl Environment) -> Result<(), WriteError> {
    exchange(node, &Orders::default(), QUORUM)
        .await
        .map(drop)
        .map_err(WriteError::NoQuorum)
}

fn highest_revision(copy: &Orders) -> u64 {
    let all = copy.by_key.values().chain(&copy.configuration);
    all.map(|order| order.revision).max().unwrap_or(0)
}

/// Reads the register and reserves a revision. Returns an order with that revision, for [`write()`].
pub async fn reserve(node: &impl Environment) -> Result<Order, WriteError> {
    // Read first, so that the new revision is higher than every one that a quorum has stored.
    read(node).await?;
    let highest = highest_revision(&node.copy());
    // Skip one revision, which `stop_without_quorum` may use on a node that is cut off.
    let reserved = order(node, highest.saturating_add(2), true, String::new());
    exchange(node, &single(&Key::Reserved.to_string(), reserved.clone()), QUORUM)
        .await
        .map_err(WriteError::NoQuorum)?;
    Ok(reserved)
}

/// Writes orders with a reserved revision. Returns the nodes that will learn of them later, each with the reason.
pub async fn write(node: &impl Environment, changes: &Orders) -> Result<Vec<String>, WriteError> {
    exchange(node, changes, usize::MAX)
        .await
        .map_err(WriteError::Unconfirmed)
}

/// Stops the PBX of a node that has no quorum. Only that node obeys it, until the next `holdfast pbx start` or `stop`.
pub fn stop_without_quorum(node: &impl Environment) -> Orders {
    let copy = node.copy();
    // This revision is higher than that of every order that this node knows, and lower than the next one that a quorum
    // reserves.
    let next = highest_revision(&copy).saturating_add(1);
    let stop = order(node, next, true, Key::Stop.revision(&copy).to_string());
    let change = single(&Key::LocalStop(&node.own_name()).to_string(), stop);
    node.merge(&change);
    change
}

/// Updates the copy after a change of the node's view; call it at each change. An empty store can get its history
/// through the log, without any message of the register, and must then stop obeying the orders of another history.
pub fn follow_view(node: &impl Environment, does_peer_lead: bool) {
    history::settle(node);
    // End the effect of `stop_without_quorum` when another node leads, or a later failover would find the PBX stopped.
    let name = node.own_name();
    if does_peer_lead && Key::LocalStop(&name).in_force(&node.copy()).is_some() {
        record(node, &Key::LocalStop(&name).to_string(), false, String::new());
    }
}

/// Changes a key in this node's copy, and returns the change. It spreads with the status, or at once by [`write()`].
pub fn record(node: &impl Environment, key: &str, on: bool, value: String) -> Orders {
    let next = revision(&node.copy(), key).saturating_add(1);
    let change = single(key, order(node, next, on, value));
    node.merge(&change);
    change
}

fn order(node: &impl Environment, revision: u64, on: bool, value: String) -> Order {
    Order {
        revision,
        node: node.own_name(),
        on,
        unix_ms: node.unix_ms(),
        value,
    }
}

fn single(key: &str, order: Order) -> Orders {
    Orders {
        by_key: [(key.to_owned(), order)].into(),
        ..Orders::default()
    }
}

/// Returns the revision of `holdfast pbx stop` if that is in force, and otherwise 0.
pub fn stop_in_force(copy: &Orders) -> u64 {
    Key::Stop.in_force(copy).map_or(0, |order| order.revision)
}

/// Waits until a newly active node may start the units of the PBX. Returns true if it has read the register from a
/// quorum.
///
/// If no peer answers in time, the node follows its own copy. It keeps waiting, however, while the replication stream
/// shows that it has missed a `holdfast pbx stop`.
pub async fn read_before_start(node: &impl Environment) -> bool {
    history::settle(node);
    if node.is_alone() {
        return true;
    }
    let read_peer = |peer: String| async move {
        while !fetch(node, &peer).await {
            node.pause(RETRY_MS).await;
        }
        true
    };
    let give_up = async {
        node.pause(READ_BEFORE_START_MS).await;
        while node.stop_of_peers() > Key::Stop.revision(&node.copy()) {
            tracing::warn!(
                "the PBX stays stopped: a peer knows of a `holdfast pbx stop`, and its control port does not answer"
            );
            node.pause(READ_BEFORE_START_MS).await;
        }
        false
    };
    // This node and any one peer are a quorum, so the first read that succeeds is enough.
    let reads = node
        .peer_names()
        .into_iter()
        .map(|peer| Box::pin(read_peer(peer)).left_future());
    let outcomes: Vec<_> = reads.chain([Box::pin(give_up).right_future()]).collect();
    select_all(outcomes).await.0
}

/// Merges one peer's whole copy. Returns false if it does not answer.
pub async fn fetch(node: &impl Environment, peer: &str) -> bool {
    send_to(node, peer, &Orders::default()).await.is_ok()
}

/// Returns the copy that [`publish`] puts into this node's status.
pub fn for_peers(node: &impl Environment) -> Orders {
    history::settle(node);
    history::stamp(node, node.copy()).unwrap_or_default()
}

/// Puts a copy into a node's status. The configuration is left out, because it may hold secrets and more users can read
/// the status.
pub fn publish(copy: Orders, status: &mut NodeStatus) {
    status.configuration_id = Some(configuration::id(&copy));
    status.orders = Some(Orders {
        configuration: None,
        summary: None,
        ..copy
    });
}

/// Merges the copy in a peer's status. Returns true if the peer has another configuration, which the caller must then
/// get with [`fetch`].
pub fn hear(node: &impl Environment, status: &NodeStatus) -> bool {
    if let Some(theirs) = &status.orders
        && !theirs.by_key.is_empty()
    {
        // A copy that has no history yet belongs to that of its node's store.
        let history = if theirs.history != 0 {
            theirs.history
        } else {
            status.history
        };
        let theirs = Orders {
            history,
            alone: theirs.alone || status.alone,
            summary: status.summary.clone(),
            ..theirs.clone()
        };
        if !history::take(node, &theirs) {
            return false;
        }
    }
    status.configuration_id() != 0 && status.configuration_id() != configuration::id(&node.copy())
}

/// Adds the orders to the facts that are sent to vip-agent. `facts.node` must name this node.
/// `is_restoring` is the one order that the register does not have.
pub fn with_orders(mut facts: LeaseFacts, copy: &Orders, is_restoring: bool) -> LeaseFacts {
    let others = placement::Orders {
        is_restoring,
        ..placement::Orders::default()
    };
    let intent = placement_orders(copy, &facts.node, others).intent();
    facts.pbx_stopped = intent.forbids_starts();
    facts.maintenance = intent.suspends_supervision();
    facts.stop_revision = stop_revision(copy, &facts.node);
    facts.restart_revision = Key::Restart.revision(copy);
    facts.clear_revision = Key::Clear.revision(copy);
    facts.records = Default::default();
    facts.part_restarts = Default::default();
    for (key, order) in Key::all(copy) {
        match key {
            Key::Record(name) => {
                facts.records.insert(name.to_owned(), order.value.clone());
            }
            Key::RestartPart(part) => {
                facts.part_restarts.insert(part.to_owned(), order.revision);
            }
            _ => {}
        }
    }
    facts
}

/// Returns a number that rises with each stop and start that concerns this node.
pub fn stop_revision(copy: &Orders, node: &str) -> u64 {
    Key::Stop.revision(copy) + Key::LocalStop(node).revision(copy)
}

/// Adds the orders to the facts from which the node decides where the PBX runs.
pub fn with_placement_orders(mut facts: AgentFacts, copy: &Orders, node: &str) -> AgentFacts {
    facts.orders = placement_orders(copy, node, facts.orders);
    facts.stop_order = stop_in_force(copy);
    facts
}

fn placement_orders(copy: &Orders, node: &str, others: placement::Orders) -> placement::Orders {
    let given = |key: Key<'_>| key.in_force(copy).map(|order| order.revision);
    placement::Orders {
        drain: given(Key::Drain(node)),
        stop: orders::stop_on(copy, node).map(|order| order.revision),
        maintenance: given(Key::Maintenance),
        is_waiting: orders::waiting(copy).is_some(),
        ..others
    }
}

/// Returns the keys and values that a report of vip-agent changes. The agent of a standby may change only its own
/// record.
pub fn records(report: &AgentReport, node: &str, is_active: bool) -> impl Iterator<Item = (String, String)> + use<> {
    let own = Record::Agent(node).to_string();
    let allowed = report
        .records
        .clone()
        .into_iter()
        .filter(move |(key, _)| is_active || *key == own);
    allowed.map(|(key, value)| (Key::Record(&key).to_string(), value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    /// A node that exchanges no message of the register.
    struct Standby {
        copy: RefCell<Orders>,
        lineage: Arc<Lineage>,
    }

    impl Environment for Standby {
        fn own_name(&self) -> String {
            "n1".to_owned()
        }
        fn peer_names(&self) -> Vec<String> {
            Vec::new()
        }
        fn now_ms(&self) -> u64 {
            0
        }
        fn unix_ms(&self) -> u64 {
            0
        }
        async fn pause(&self, _ms: u64) {}
        fn copy(&self) -> Orders {
            self.copy.borrow().clone()
        }
        fn merge(&self, _orders: &Orders) {
            unreachable!("no order is given");
        }
        async fn is_stored(&self, _orders: &Orders) -> bool {
            true
        }
        async fn send(&self, _peer: &str, _orders: Orders) -> Result<Orders, String> {
            Err("it is unreachable".to_owned())
        }
        fn stop_of_peers(&self) -> u64 {
            0
        }
        fn lineage(&self) -> Option<Arc<Lineage>> {
            Some(self.lineage.clone())
        }
        fn assign_history(&self, history: u64, keeps_orders: bool) {
            history::assign(&mut self.copy.borrow_mut(), history, keeps_orders);
        }
    }

    #[test]
    fn an_empty_store_drops_the_orders_of_another_history_as_soon_as_it_gets_its_own() {
        let node = Standby {
            copy: RefCell::default(),
            lineage: Arc::new(Lineage::new(0, Vec::new())),
        };
        let maintenance = single(&Key::Maintenance.to_string(), order(&node, 1, true, String::new()));
        *node.copy.borrow_mut() = Orders {
            history: 5,
            ..maintenance
        };
        follow_view(&node, true);
        assert!(Key::Maintenance.in_force(&node.copy()).is_some());

        node.lineage.record_history(6);
        follow_view(&node, true);
        assert!(Key::Maintenance.in_force(&node.copy()).is_none());
        assert_eq!(node.copy().history, 6);
    }
}
