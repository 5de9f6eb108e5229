//! This node's copy of the operator's standing orders.
//!
//! Orders do not go through the replicated log, because `undrain` and `clear` must work while no node is active. Each one
//! is a register with a revision. A command reads a quorum, raises the revision and writes to a quorum (`service`). A node
//! that missed it learns it from the status of a peer, which it asks for every second.

mod file;

mod promotion;
mod service;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::Order;
use holdfast_proto::control::Orders;
use holdfast_replicator::clock::{boottime_ms, unix_ms};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

use super::shared::Shared;
pub use holdfast_status::orders::*;
pub(crate) use promotion::confirm_at_promotion;
pub(crate) use service::OperatorService;

const RETRY_WRITE: Duration = Duration::from_secs(5);

pub(crate) struct OrderBook {
    store: PathBuf,
    /// What this node obeys. It does so even if its disk takes nothing.
    current: watch::Sender<Orders>,
    /// What is on its disk.
    stored: watch::Sender<Orders>,
    /// When this node learned of the last `holdfast clear`, on `CLOCK_BOOTTIME`.
    clear_heard_ms: AtomicU64,
    /// The last term in which this node has read the orders as the active node.
    confirmed_term: AtomicU64,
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
            clear_heard_ms: boottime_ms().into(),
            confirmed_term: AtomicU64::new(0),
        }
    }

    pub(crate) fn current(&self) -> Orders {
        self.current.borrow().clone()
    }

    pub(crate) fn is_on(&self, key: &str) -> bool {
        in_force(&self.current.borrow(), key).is_some()
    }

    /// Whether `holdfast clear` has acknowledged an event that happened at this time. The clock of the node that gave the
    /// command may have been ahead, so nothing counts that happened after this node learned of it.
    pub(crate) fn is_cleared(&self, event_unix_ms: u64) -> bool {
        let heard_unix_ms =
            unix_ms().saturating_sub(boottime_ms().saturating_sub(self.clear_heard_ms.load(Ordering::Relaxed)));
        in_force(&self.current.borrow(), CLEAR).is_some_and(|clear| event_unix_ms <= clear.unix_ms.min(heard_unix_ms))
    }

    /// Marks a failure that is about to be stored with the revision of the last `holdfast clear`.
    pub(crate) fn until_cleared(&self, text: &str) -> String {
        format!("{} {text}", revision(&self.current.borrow(), CLEAR))
    }

    /// Returns the text that was given to `until_cleared`, unless there has been a `holdfast clear` since.
    pub(crate) fn unless_cleared<'a>(&self, value: &'a str) -> Option<&'a str> {
        value.strip_prefix(&self.until_cleared(""))
    }

    pub(crate) fn is_confirmed_in(&self, term: u64) -> bool {
        self.confirmed_term.load(Ordering::Acquire) >= term
    }

    fn confirm_in(&self, term: u64) {
        self.current
            .send_modify(|_| self.confirmed_term.store(term, Ordering::Release));
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Orders> {
        self.current.subscribe()
    }

    pub(crate) fn merge(&self, theirs: &Orders) {
        self.current.send_if_modified(|own| {
            let before = own.clone();
            let is_changed = merge(own, theirs);
            if revision(own, CLEAR) != revision(&before, CLEAR) {
                self.clear_heard_ms.store(boottime_ms(), Ordering::Relaxed);
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clear_from_a_clock_that_is_ahead_hides_nothing_later() {
        let store = tempfile::tempdir().unwrap();
        let (book, now) = (OrderBook::open(store.path().into()), unix_ms());
        let earlier = book.until_cleared("earlier");
        let clear = Order {
            revision: 1,
            on: true,
            unix_ms: now + 8 * 3_600_000,
            ..Order::default()
        };
        book.merge(&Orders {
            by_key: [(CLEAR.into(), clear)].into(),
        });
        assert!(book.is_cleared(now - 1000) && !book.is_cleared(now + 3_600_000));
        assert_eq!(book.unless_cleared(&earlier), None);
        assert_eq!(book.unless_cleared(&book.until_cleared("later")), Some("later"));
    }
}
