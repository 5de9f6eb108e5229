//! This node's copy of the register, which holds the operator's orders. `holdfast_replicator::register` has the rules.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_health::status::orders::{is_cleared, merge};
use holdfast_health::status::{Key, Record};
use holdfast_proto::control::operator_client::OperatorClient;
use holdfast_proto::control::{NodeStatus, Order, Orders};
use holdfast_replicator::node::lineage::Lineage;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::register::{self, Environment, WriteError};
use holdfast_replicator::runtime::register_file;
use holdfast_system::clock::{boottime_ms, unix_ms};
use tokio::sync::watch;

use crate::node::local::LocalNode;
use crate::node::peers::Peers;

const STORED_WITHIN: Duration = Duration::from_secs(2);
const PEER_WITHIN: Duration = Duration::from_millis(2500);
const RETRY_WRITE: Duration = Duration::from_secs(5);

pub struct Register {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    /// The orders that this node obeys. They apply even if they cannot be written to its disk.
    current: watch::Sender<Orders>,
    /// The orders that are on this node's disk.
    stored: watch::Sender<Orders>,
    /// When this node learned of the last `holdfast clear`, on `CLOCK_BOOTTIME`.
    clear_heard_ms: AtomicU64,
    /// The last term in which this node has read the orders as the active node.
    confirmed_term: AtomicU64,
}

impl Register {
    pub fn open(local: Arc<LocalNode>, peers: Arc<Peers>) -> Self {
        let orders = register_file::read(&local.config.store.path).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the operator's orders from the store; taking them from the peers");
            Orders::default()
        });
        let register = Self {
            local,
            peers,
            current: watch::Sender::new(orders.clone()),
            stored: watch::Sender::new(orders),
            clear_heard_ms: boottime_ms().into(),
            confirmed_term: AtomicU64::new(0),
        };
        register::history::settle(&register);
        register
    }

    /// Returns this node's copy of the register without the configuration, which may hold secrets.
    pub fn current(&self) -> Orders {
        Orders {
            by_key: self.current.borrow().by_key.clone(),
            ..Orders::default()
        }
    }

    /// Lets `read` look at this node's copy of the register, without copying it.
    pub fn inspect<T>(&self, read: impl FnOnce(&Orders) -> T) -> T {
        read(&self.current.borrow())
    }

    pub fn is_on(&self, key: Key<'_>) -> bool {
        key.in_force(&self.current.borrow()).is_some()
    }

    /// Returns true if `holdfast clear` has acknowledged an event that happened at this time.
    pub fn is_cleared(&self, event_unix_ms: u64) -> bool {
        let heard_unix_ms =
            unix_ms().saturating_sub(boottime_ms().saturating_sub(self.clear_heard_ms.load(Ordering::Relaxed)));
        is_cleared(&self.current.borrow(), heard_unix_ms, event_unix_ms)
    }

    pub fn is_confirmed_in(&self, term: u64) -> bool {
        self.confirmed_term.load(Ordering::Acquire) >= term
    }

    pub fn changes(&self) -> watch::Receiver<Orders> {
        self.current.subscribe()
    }

    /// Sets a value without waiting for a quorum. The peers learn it from this node's status.
    pub fn set_value(&self, key: Key<'_>, value: String) {
        self.set_text(&key.to_string(), value);
    }

    /// Does what `set_value` does, for a key as text. It returns the change, if there is one.
    pub fn set_text(&self, key: &str, value: String) -> Option<Orders> {
        let known = self
            .current
            .borrow()
            .by_key
            .get(key)
            .filter(|order| order.on)
            .map(|order| order.value.clone());
        (known.unwrap_or_default() != value).then(|| register::record(self, key, !value.is_empty(), value))
    }

    /// Sets a record: a value that vip-agent needs to remember across nodes. A record that a failover depends on is
    /// sent to the peers at once, without waiting for their next poll.
    pub fn set_record(self: &Arc<Self>, key: &str, value: String) {
        let is_urgent = Key::parse(key).and_then(Key::record).is_some_and(Record::is_urgent);
        if let Some(change) = self.set_text(key, value).filter(|_| is_urgent) {
            let this = self.clone();
            // A peer that does not answer now gets the record later from this node's status.
            tokio::spawn(async move { register::write(&*this, &change).await });
        }
    }

    /// Stores records on a quorum. An empty value removes the record.
    pub async fn write_records(&self, records: HashMap<String, String>) -> Result<(), WriteError> {
        let reserved = register::reserve(self).await?;
        let mut changes = Orders::default();
        for (key, value) in records {
            let order = Order {
                on: !value.is_empty(),
                value,
                ..reserved.clone()
            };
            changes.by_key.insert(Key::Record(&key).to_string(), order);
        }
        register::write(self, &changes).await.map(drop)
    }

    /// Sets a value, and waits until the peers that answer have it.
    pub async fn announce(&self, key: Key<'_>, value: String) {
        let key = &key.to_string();
        let is_on = true;
        if let Err(error) = register::write(self, &register::record(self, key, is_on, value)).await {
            tracing::warn!(key, %error, "the peers will learn of this value later");
        }
    }

    pub fn merge_from_status(self: &Arc<Self>, status: &NodeStatus) {
        if register::hear(&**self, status) {
            let (this, peer) = (self.clone(), status.name.clone());
            tokio::spawn(async move { register::fetch(&*this, &peer).await });
        }
    }

    pub fn value(&self, key: Key<'_>) -> Option<String> {
        key.in_force(&self.current.borrow()).map(|order| order.value.clone())
    }

    /// Reads the register from the peers whenever this node becomes active. vip-agent starts no unit before that.
    pub async fn confirm_at_promotion(self: Arc<Self>) {
        let mut views = self.local.handle.view();
        loop {
            let view = views.take();
            let role = view.role;
            register::follow_view(&*self, view.leader.is_some_and(|leader| leader != self.local.id().0));
            if matches!(role, Role::Promoting { .. } | Role::Active { .. }) && !self.is_confirmed_in(role.term()) {
                if !register::read_before_start(&*self).await {
                    tracing::warn!("no peer answers on the control port; this node follows the orders that it has");
                }
                self.current
                    .send_modify(|_| self.confirmed_term.store(role.term(), Ordering::Release));
            }
            if !views.changed().await {
                return;
            }
        }
    }
}

impl Environment for Register {
    fn own_name(&self) -> String {
        self.local.node().name.clone()
    }

    fn peer_names(&self) -> Vec<String> {
        self.peers.client.names()
    }

    fn now_ms(&self) -> u64 {
        boottime_ms()
    }

    fn unix_ms(&self) -> u64 {
        unix_ms()
    }

    async fn pause(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    fn copy(&self) -> Orders {
        self.current.borrow().clone()
    }

    fn merge(&self, theirs: &Orders) {
        self.current.send_if_modified(|own| {
            let before = own.clone();
            let is_changed = merge(own, theirs);
            if Key::Clear.revision(own) != Key::Clear.revision(&before) {
                self.clear_heard_ms.store(boottime_ms(), Ordering::Relaxed);
            }
            for (key, order) in own.by_key.iter().filter(|(key, order)| {
                before.by_key.get(*key) != Some(order) && Key::parse(key).is_some_and(Key::is_command)
            }) {
                tracing::info!(order = key, on = order.on, given_on = order.node, "operator's order");
            }
            is_changed
        });
    }

    async fn is_stored(&self, wanted: &Orders) -> bool {
        let mut stored = self.stored.subscribe();
        let covered = stored.wait_for(|stored| !merge(&mut stored.clone(), wanted));
        tokio::time::timeout(STORED_WITHIN, covered).await.is_ok()
    }

    async fn send(&self, peer: &str, orders: Orders) -> Result<Orders, String> {
        let request = |to| async { OperatorClient::new(to).merge(orders).await };
        let answer = self.peers.client.call(peer, PEER_WITHIN, request).await;
        answer.map_err(|why| why.to_string())
    }

    fn is_alone(&self) -> bool {
        self.local.view().alone
    }

    fn lineage(&self) -> Option<Arc<Lineage>> {
        Some(self.local.handle.shared().lineage.clone())
    }

    fn is_foreign(&self, peer: &str) -> bool {
        let lineage = self.local.handle.lineage();
        (self.local.id_of(peer)).is_some_and(|id| lineage.relation(id.0).is_conflict())
    }

    fn assign_history(&self, history: u64, keeps_orders: bool) {
        self.current
            .send_modify(|copy| register::history::assign(copy, history, keeps_orders));
    }

    fn stop_of_peers(&self) -> u64 {
        self.local.view().stop_of_peers()
    }
}

/// Writes each change of the register to the disk.
pub async fn persist(register: Arc<Register>) {
    let mut changes = register.changes();
    loop {
        let orders = changes.borrow_and_update().clone();
        if orders != *register.stored.borrow() {
            let (store, copy) = (register.local.config.store.path.clone(), orders.clone());
            let written = tokio::task::spawn_blocking(move || register_file::write(&store, &copy)).await;
            if let Err(error) = written.unwrap_or_else(|panic| Err(panic.into())) {
                tracing::error!(%error, "cannot write the operator's orders to the store; trying again");
                tokio::time::sleep(RETRY_WRITE).await;
                continue;
            }
            register.stored.send_replace(orders);
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
