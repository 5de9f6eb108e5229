//! This node's copy of the operator's standing orders.
//!
//! Orders do not go through the replicated log, because `undrain` and `clear` must work while no node is active. Each one
//! is a register with a revision. A command reads a quorum, raises the revision and writes to a quorum (`service`). A node
//! that missed it learns it from the status of a peer, which it asks for every second.

mod file;
mod keys;
mod service;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::Order;
use holdfast_proto::control::Orders;
use holdfast_replicator::clock::unix_ms;
use tokio::sync::watch;

use super::shared::Shared;
pub use keys::*;
pub(crate) use service::OperatorService;

const RETRY_WRITE: Duration = Duration::from_secs(5);

pub(crate) struct OrderBook {
    store: PathBuf,
    /// What this node obeys. It does so even if its disk takes nothing.
    current: watch::Sender<Orders>,
    /// What is on its disk.
    stored: watch::Sender<Orders>,
}

impl OrderBook {
    pub(crate) fn open(store: PathBuf) -> Self {
        let orders = file::read(&store).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the operator's orders from the store; taking them from the peers");
            Orders::default()
        });
        Self {
            store,
            current: watch::Sender::new(orders.clone()),
            stored: watch::Sender::new(orders),
        }
    }

    pub(crate) fn current(&self) -> Orders {
        self.current.borrow().clone()
    }

    pub(crate) fn is_on(&self, key: &str) -> bool {
        in_force(&self.current.borrow(), key).is_some()
    }

    /// Whether `holdfast clear` has acknowledged an event that happened at this time.
    pub(crate) fn is_cleared(&self, unix_ms: u64) -> bool {
        in_force(&self.current.borrow(), CLEAR).is_some_and(|clear| unix_ms <= clear.unix_ms)
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Orders> {
        self.current.subscribe()
    }

    pub(crate) fn merge(&self, theirs: &Orders) {
        self.current.send_if_modified(|own| {
            let before = own.clone();
            let is_changed = merge(own, theirs);
            for (key, order) in own
                .by_key
                .iter()
                .filter(|(key, order)| before.by_key.get(*key) != Some(order) && is_command(key))
            {
                tracing::info!(order = key, on = order.on, given_on = order.node, "operator's order");
            }
            is_changed
        });
    }

    /// Sets a value without waiting for a quorum. The peers learn it from this node's status.
    pub(crate) fn set_value(&self, key: String, value: String, node: &str) {
        self.current.send_if_modified(|own| {
            let order = own.by_key.entry(key).or_default();
            let is_changed = order.value != value;
            if is_changed {
                *order = Order {
                    revision: order.revision.saturating_add(1),
                    node: node.to_owned(),
                    on: !value.is_empty(),
                    unix_ms: unix_ms(),
                    value,
                };
            }
            is_changed
        });
    }

    pub(crate) fn value(&self, key: &str) -> Option<String> {
        in_force(&self.current.borrow(), key).map(|order| order.value.clone())
    }

    /// Waits until these orders, or newer ones, are on this node's disk. Returns false if that takes too long.
    async fn is_stored(&self, wanted: &Orders, within: Duration) -> bool {
        let mut stored = self.stored.subscribe();
        let covered = stored.wait_for(|stored| !merge(&mut stored.clone(), wanted));
        tokio::time::timeout(within, covered).await.is_ok()
    }
}

/// Passes each change on to the replicator.
pub(crate) async fn obey(shared: Arc<Shared>) {
    let mut changes = shared.orders.changes();
    loop {
        shared.tell_agent_facts();
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Writes each change to the disk.
pub(crate) async fn persist(shared: Arc<Shared>) {
    let book = &shared.orders;
    let mut changes = book.changes();
    loop {
        let orders = changes.borrow_and_update().clone();
        if orders != *book.stored.borrow() {
            let (store, copy) = (book.store.clone(), orders.clone());
            let written = tokio::task::spawn_blocking(move || file::write(&store, &copy)).await;
            if let Err(error) = written.unwrap_or_else(|panic| Err(panic.into())) {
                tracing::error!(%error, "cannot write the operator's orders to the store; trying again");
                tokio::time::sleep(RETRY_WRITE).await;
                continue;
            }
            book.stored.send_replace(orders);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
