//! Runs the product's register, which replicates the operator's orders, such as `holdfast pbx stop`, and other state
//! outside the log. This module simulates each node's copy in memory and on disk, and the daemon's tasks that maintain
//! it.

use std::sync::Arc;

use holdfast_health::status::orders;
use holdfast_proto::control::{AgentReport, LeaseFacts, Order, Orders};
use holdfast_replicator::NodeId;
use holdfast_replicator::exchange::EVERY_MS;
use holdfast_replicator::integrity::{Environment as _, IntegrityError};
use holdfast_replicator::node::lineage::Lineage;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::register::{self, Environment, WriteError, configuration};
use parking_lot::{Mutex, MutexGuard};

use super::procedure::{Port, Slot};
use super::world::World;

const LOOK_EVERY_MS: u64 = 10;

#[derive(Default)]
pub struct State {
    pub copy: Orders,
    stored: Orders,
    confirmed_term: u64,
    /// The text of the machine's configuration file.
    pub file: String,
    /// A firewall drops the machine's control connections. Replication still works.
    pub is_port_blocked: bool,
}

#[derive(Clone, Default)]
pub struct Handle(Arc<Mutex<State>>);

impl Handle {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Reloads the register from the disk for a new process. The tasks of the old process keep the old state.
    pub fn restart(&mut self) {
        let old = std::mem::take(&mut *self.state());
        self.0 = Arc::new(Mutex::new(State {
            copy: old.stored.clone(),
            confirmed_term: 0,
            ..old
        }));
    }

    pub fn stored(&self) -> Orders {
        self.state().stored.clone()
    }

    /// Replaces the register on the disk. No daemon may be running.
    pub fn restore(&mut self, stored: Orders) {
        self.restart();
        let mut state = self.state();
        (state.copy, state.stored) = (stored.clone(), stored);
    }

    pub fn stop_in_force(&self) -> u64 {
        register::stop_in_force(&self.state().copy)
    }
}

/// One task's access to the register of its daemon.
pub(super) struct Node {
    pub(super) port: Port,
    handle: Handle,
    lineage: Option<Arc<Lineage>>,
}

impl Node {
    async fn on(port: Port) -> Self {
        Self::of(port.id().0, port).await
    }

    async fn of(id: u64, port: Port) -> Self {
        let find = move |world: &mut World| {
            let machine = &world.machines[id as usize - 1];
            (
                machine.register.clone(),
                machine.replica().map(|it| it.shared.lineage.clone()),
            )
        };
        let (handle, lineage) = port.in_world(find).await;
        Self { port, handle, lineage }
    }

    async fn delay(&self) {
        self.pause(self.port.in_world(|world| world.random.between(1, 30)).await)
            .await;
    }

    /// Waits for one message to or from a peer, and returns false if it is lost.
    async fn travel(&self, peer: u64) -> bool {
        self.delay().await;
        let own = self.port.id().0;
        self.port
            .in_world(move |world| {
                let is_open = |id: u64| {
                    let machine = &world.machines[id as usize - 1];
                    machine.replica().is_some() && !machine.register.state().is_port_blocked
                };
                is_open(own) && is_open(peer) && world.gets_through(own, peer)
            })
            .await
    }

    /// Writes each change to the disk, and tells the agent and the replicator of it.
    async fn persist(self) {
        register::history::settle(&self);
        loop {
            let copy = self.copy();
            if copy != self.handle.state().stored {
                self.announce().await;
                self.delay().await;
                self.handle.state().stored = copy;
            }
            self.pause(LOOK_EVERY_MS).await;
        }
    }

    async fn announce(&self) {
        let id = self.port.id().0;
        self.port
            .in_world(move |world| {
                world.machines[id as usize - 1]
                    .agent
                    .iter_mut()
                    .for_each(super::agent::Agent::connected);
                world.publish(id);
            })
            .await;
    }

    async fn poll_peers(self) {
        loop {
            self.pause(EVERY_MS).await;
            for name in self.peer_names() {
                let (own, peer) = (self.port.id().0, id_of(&name));
                if !self.travel(peer).await {
                    continue;
                }
                let theirs = register::for_peers(&Self::of(peer, self.port.clone()).await);
                let ask = move |world: &mut World| {
                    let mut status = world.machines[peer as usize - 1]
                        .status(world.now_us)
                        .unwrap_or_default();
                    register::publish(theirs, &mut status);
                    world.screen(own, NodeId(peer), &mut status);
                    status
                };
                let status = self.port.in_world(ask).await;
                if register::hear(&self, &status) {
                    register::fetch(&self, &name).await;
                }
            }
        }
    }

    async fn confirm_at_promotion(self) {
        loop {
            let view = self.port.view();
            let role = view.role;
            register::follow_view(&self, view.leader.is_some_and(|leader| leader != self.port.id().0));
            if matches!(role, Role::Promoting { .. } | Role::Active { .. })
                && self.handle.state().confirmed_term < role.term()
            {
                register::read_before_start(&self).await;
                self.handle.state().confirmed_term = role.term();
                self.announce().await;
            }
            self.pause(LOOK_EVERY_MS).await;
        }
    }

    async fn follow_decisions(self) {
        loop {
            if let Ok(Some(decision)) = configuration::pending(&self).await {
                self.handle.state().file = decision.text;
                self.delay().await;
                configuration::mark_installed(&self, decision.id);
            }
            self.pause(LOOK_EVERY_MS).await;
        }
    }
}

fn id_of(name: &str) -> u64 {
    name[1..].parse().expect("the nodes are n1, n2 and n3")
}

impl Environment for Node {
    fn own_name(&self) -> String {
        self.port.name(self.port.id())
    }

    fn peer_names(&self) -> Vec<String> {
        let peers = self.port.members().into_iter().filter(|node| *node != self.port.id());
        peers.map(|node| self.port.name(node)).collect()
    }

    fn now_ms(&self) -> u64 {
        self.port.now_ms()
    }

    /// Returns a wall clock time that differs by hours between the nodes.
    fn unix_ms(&self) -> u64 {
        self.now_ms() + self.port.id().0 * 3_600_000
    }

    async fn pause(&self, ms: u64) {
        self.port.pause(ms).await;
    }

    fn copy(&self) -> Orders {
        self.handle.state().copy.clone()
    }

    fn merge(&self, theirs: &Orders) {
        orders::merge(&mut self.handle.state().copy, theirs);
    }

    async fn is_stored(&self, wanted: &Orders) -> bool {
        while orders::merge(&mut self.handle.state().stored.clone(), wanted) {
            self.pause(LOOK_EVERY_MS).await;
        }
        true
    }

    async fn send(&self, peer: &str, sent: Orders) -> Result<Orders, String> {
        let peer = id_of(peer);
        let accept = move |port| async move {
            let answer = register::accept(&Self::on(port).await, &sent).await;
            answer.map_err(IntegrityError::Reported)
        };
        if self.travel(peer).await
            && let Ok(theirs) = self.port.on_peer(NodeId(peer), accept).await
            && self.travel(peer).await
        {
            return Ok(theirs);
        }
        Err("no answer".into())
    }

    fn is_alone(&self) -> bool {
        self.port.view().alone
    }

    fn lineage(&self) -> Option<Arc<Lineage>> {
        self.lineage.clone()
    }

    fn is_foreign(&self, peer: &str) -> bool {
        (self.lineage.as_ref()).is_some_and(|lineage| lineage.relation(id_of(peer)).is_conflict())
    }

    fn assign_history(&self, history: u64, keeps_orders: bool) {
        register::history::assign(&mut self.handle.state().copy, history, keeps_orders);
    }

    fn stop_of_peers(&self) -> u64 {
        self.port.view().stop_of_peers()
    }
}

impl World {
    pub(super) fn register(&self, id: u64) -> MutexGuard<'_, State> {
        self.machines[id as usize - 1].register.state()
    }

    /// Runs a task on a daemon. It ends with that process.
    pub(super) fn on_register<T: Send + 'static>(
        &mut self,
        id: u64,
        task: impl AsyncFnOnce(Node) -> T + 'static,
    ) -> Slot<T> {
        self.spawn(id, 0, |port| async { task(Node::on(port).await).await })
    }

    /// Gives an order on a node whose replica runs, as the daemon does for a command.
    pub(super) fn give(&mut self, id: u64, key: String, on: bool) -> Slot<Result<Vec<String>, WriteError>> {
        self.on_register(id, async move |node| {
            let order = Order {
                on,
                ..register::reserve(&node).await?
            };
            let changes = Orders {
                by_key: [(key, order)].into(),
                ..Orders::default()
            };
            register::write(&node, &changes).await
        })
    }

    /// Stores the lasting facts of an agent's report, such as a PBX failure, in the register, as the daemon does.
    pub(super) fn keep_records(&mut self, id: u64, report: &AgentReport) {
        let replica = self.machines[id as usize - 1].replica();
        let Some(is_active) = replica.filter(|_| self.has_register).map(|it| it.role().accepts()) else {
            return;
        };
        for (key, value) in register::records(report, &format!("n{id}"), is_active) {
            self.on_register(id, async move |node| {
                if node
                    .copy()
                    .by_key
                    .get(&key)
                    .filter(|order| order.on)
                    .is_none_or(|known| known.value != value)
                {
                    register::record(&node, &key, true, value);
                }
            });
        }
    }

    pub(super) fn start_register(&mut self, id: u64) {
        if self.has_register {
            self.on_register(id, Node::persist);
            self.on_register(id, Node::poll_peers);
            self.on_register(id, Node::confirm_at_promotion);
            self.on_register(id, Node::follow_decisions);
        }
    }

    pub(super) fn with_orders(&self, id: u64, facts: LeaseFacts) -> LeaseFacts {
        let state = self.register(id);
        let is_restoring = false;
        register::with_orders(
            LeaseFacts {
                node: format!("n{id}"),
                orders_unconfirmed: self.has_register && state.confirmed_term < facts.term,
                ..facts
            },
            &state.copy,
            is_restoring,
        )
    }
}
