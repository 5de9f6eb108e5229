//! The `Operator` service: it takes an order, such as "stop the PBX" or "drain this node", from a local command and
//! stores it on a quorum. Orders are kept in the register, which is replicated separately from the log.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{Peers, calling_peer_id, refuse_peer};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::{Key, Owner, Record, leaving_node, procedures};
use holdfast_proto::control::operator_server::Operator;
use holdfast_proto::control::{Order, OrderAnswer, OrderRequest, Orders};
use holdfast_replicator::node::role::Role;
use holdfast_replicator::register::{self, Environment as _, WriteError};
use holdfast_system::clock::unix_ms;
use tonic::{Request, Response, Status};

#[derive(Clone)]
pub(crate) struct OperatorService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn give(&self, request: Request<OrderRequest>) -> Result<Response<OrderAnswer>, Status> {
        refuse_peer(&request)?;
        let (register, request) = (&*self.register, request.into_inner());
        let (set, of_procedure) = (request.set, request.of_procedure);
        let owner = Owner::parse(&request.owner).filter(|_| of_procedure);
        if request.records_ends {
            let recorded = crate::procedures::record_ends(&self.local, register).await;
            recorded.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        }
        if set.get(&Key::Stop.to_string()) == Some(&false) {
            holdfast_cluster::node::restore::refuse_during_restore(&self.local)?;
        }
        if !of_procedure {
            self.refuse_to_end_held_order(&set).await?;
            self.refuse_while_leaving(&set)?;
            self.refuse_to_undrain_unprepared_node(&set).await?;
        }

        // A node that holds its PBX frozen has no quorum, but its operator must still be able to stop the PBX.
        let is_stop = set.len() == 1 && set.get(&Key::Stop.to_string()) == Some(&true);
        let view = self.local.view();
        let is_held = view.hold_ms > 0 && matches!(view.role, Role::Suspended { .. });
        let not_stored = match register::reserve(register).await {
            Ok(reserved) => {
                let mut changes = self.changes(set, &reserved, owner)?;
                if of_procedure {
                    register::write(register, &changes).await
                } else {
                    end_stops(&register.current(), &mut changes, &reserved);
                    self.write_for_operator(changes, reserved.revision).await
                }
            }
            Err(WriteError::NoQuorum(missing)) if is_stop && is_held => {
                register.is_stored(&register::stop_without_quorum(register)).await;
                Ok(missing)
            }
            Err(error) => Err(error),
        };
        let not_stored = not_stored.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(OrderAnswer {
            orders: Some(register.current()),
            not_stored,
        }))
    }

    async fn merge(&self, request: Request<Orders>) -> Result<Response<Orders>, Status> {
        calling_peer_id(&self.local, &request, None)?;
        let copy = register::accept(&*self.register, request.get_ref()).await;
        copy.map(Response::new).map_err(Status::unavailable)
    }
}

/// Adds changes that end the stops made through systemd or Docker. `pbx start`, `pbx restart` and the end of
/// maintenance also start the units that were stopped in that way.
fn end_stops(given: &Orders, changes: &mut Orders, reserved: &Order) {
    let ends = |key: Key<'_>| key.get(changes).is_some_and(|order| !order.on);
    if ends(Key::Stop) || (ends(Key::Maintenance) && Key::Maintenance.in_force(given).is_some()) {
        let is_stop = |key: Key<'_>| matches!(key.record(), Some(Record::Stopped(_)));
        for (key, _) in Key::all(given).filter(|(key, order)| order.on && is_stop(*key)) {
            let ended = Order {
                on: false,
                ..reserved.clone()
            };
            changes.by_key.insert(key.to_string(), ended);
        }
    }
}

/// How often an operator's stop or drain is written again because of another writer.
const REWRITES_MAX: usize = 3;

impl OperatorService {
    /// Writes an operator's orders. A procedure that has reserved a later revision meanwhile may not have seen a stop
    /// or a drain, and would replace or end it as its own. These are then written again.
    async fn write_for_operator(&self, mut changes: Orders, mut revision: u64) -> Result<Vec<String>, WriteError> {
        let register = &*self.register;
        let mut not_stored = register::write(register, &changes).await?;
        let is_shared = |key: &str| matches!(Key::parse(key), Some(Key::Stop | Key::Drain(_)));
        changes.by_key.retain(|key, order| order.on && is_shared(key));
        for _ in 0..REWRITES_MAX {
            if changes.by_key.is_empty() || Key::Reserved.revision(&register.current()) <= revision {
                break;
            }
            revision = register::reserve(register).await?.revision;
            changes.by_key.values_mut().for_each(|order| order.revision = revision);
            not_stored = register::write(register, &changes).await?;
        }
        Ok(not_stored)
    }

    /// Returns the mount point of a node that answers.
    async fn mount_of(&self, node: &str) -> Option<String> {
        match node == self.local.node().name {
            true => Some(self.local.config.mount.path.to_string_lossy().into_owned()),
            false => Some(self.peers.fresh_status(node).await?.mount_path.clone()),
        }
    }

    /// Fails if `set` would undrain a node that a migration has left out. A migration gives all nodes the units and the
    /// same mount point, so such a node would take over without the PBX, or run it on its local directory.
    async fn refuse_to_undrain_unprepared_node(&self, set: &HashMap<String, bool>) -> Result<(), Status> {
        let (given, members) = (self.register.current(), self.local.members());
        for node in &members {
            let key = Key::Drain(node);
            let is_of_migration = key
                .in_force(&given)
                .and_then(Owner::of)
                .is_some_and(|owner| owner.name == "migrate");
            if !is_of_migration || set.get(&key.to_string()) != Some(&false) {
                continue;
            }
            let refuse = |why: String| {
                Status::failed_precondition(format!(
                    "`holdfast migrate` has not finished on {node}, {why}. See \"A node that was left out\" in \
                     docs/migrate.md. Nothing was changed"
                ))
            };
            let own = self.mount_of(node).await;
            let own = own.ok_or_else(|| refuse("which does not answer".to_owned()))?;
            let has_units = match *node == self.local.node().name {
                true => self.local.needs_agent(),
                false => (self.peers.fresh_status(node).await)
                    .is_some_and(|status| Problem::find(&status.notices, Kind::ConfigPending).is_none()),
            };
            if !has_units {
                return Err(refuse("which does not have the new configuration in effect".to_owned()));
            }
            for other in &members {
                if let Some(theirs) = self.mount_of(other).await.filter(|theirs| *theirs != own) {
                    return Err(refuse(format!(
                        "whose mount point is {own:?}, while that of {other} is {theirs:?}"
                    )));
                }
            }
        }
        Ok(())
    }

    fn refuse_while_leaving(&self, set: &HashMap<String, bool>) -> Result<(), Status> {
        let given = self.register.current();
        let mut requested = set.iter().filter_map(|(key, on)| Some((Key::parse(key)?, *on)));
        match requested.find_map(|(key, on)| leaving_node(&given, key, on, unix_ms())) {
            Some(node) => Err(Status::failed_precondition(format!(
                "`holdfast leave` is giving the PBX to {node} alone. If {node} is lost, try again in two minutes. \
                 Nothing was changed"
            ))),
            None => Ok(()),
        }
    }

    /// Fails if `set` would end an order on which an unfinished procedure relies. The operator may end such an order if
    /// the procedure's node is unreachable.
    async fn refuse_to_end_held_order(&self, set: &HashMap<String, bool>) -> Result<(), Status> {
        let given = self.register.current();
        for node in self.local.config.cluster.nodes.iter().map(|node| &node.name) {
            let mut all = procedures::of_node(&given, node).into_iter();
            if let Some(holder) = all.find(|progress| progress.orders.iter().any(|key| set.get(key) == Some(&false)))
                && (*node == self.local.node().name || self.peers.fresh_status(node).await.is_some())
            {
                return Err(Status::failed_precondition(format!(
                    "`holdfast {}` is unfinished and needs that order. Run `holdfast procedure continue` on {node}",
                    holder.command
                )));
            }
        }
        Ok(())
    }

    /// Checks the requested orders, and returns them with the reserved revision. With an `owner`, they are that
    /// procedure's, and the orders of others are left alone.
    fn changes(
        &self,
        set: HashMap<String, bool>,
        reserved: &Order,
        owner: Option<Owner<'_>>,
    ) -> Result<Orders, Status> {
        let mut changes = Orders::default();
        let nodes = Vec::from_iter(self.local.config.cluster.nodes.iter().map(|node| node.name.as_str()));
        let mut drains = false;
        for (key, on) in set {
            let mut order = Order { on, ..reserved.clone() };
            match Key::parse(&key) {
                Some(Key::Drain(node)) if nodes.contains(&node) => drains |= on,
                Some(Key::Drain(node)) => {
                    let why = format!("there is no node {node:?}; the nodes are {}", nodes.join(", "));
                    return Err(Status::invalid_argument(why));
                }
                Some(Key::Stop | Key::Maintenance | Key::Restart | Key::Clear | Key::RestartPart(_)) => {}
                Some(Key::NoAlerts) => {}
                Some(Key::TakeVip) => {
                    (order.on, order.value) = (true, "all".to_owned());
                    changes.by_key.insert(Record::Vips.key(), order);
                    continue;
                }
                Some(Key::LocalStop(node)) if node == self.local.node().name => {
                    order.value = Key::Stop.revision(&self.register.current()).to_string();
                }
                _ => return Err(Status::invalid_argument(format!("there is no order {key:?}"))),
            }
            if let Some((owner, key)) = owner.zip(Key::parse(&key)) {
                if !owner.may_set(&self.register.current(), key, on) {
                    continue;
                }
                order.value = format!("{} {owner}", order.value).trim_start().to_owned();
            }
            changes.by_key.insert(key, order);
        }
        let mut next = self.register.current();
        holdfast_health::status::orders::merge(&mut next, &changes);
        let is_drained = |node: &String| Key::Drain(node).in_force(&next).is_some();
        if drains && self.local.servers().iter().all(is_drained) {
            let why = "every other node is drained already or cannot serve. Undrain one first, or use `holdfast pbx stop`. Nothing was changed";
            return Err(Status::failed_precondition(why));
        }
        Ok(changes)
    }
}
