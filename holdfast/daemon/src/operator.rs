//! The `Operator` service: it takes an order, such as "stop the PBX" or "drain this node", from a local command and
//! stores it on a quorum. Orders are kept in the register, which is replicated separately from the log.

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_proto::control::operator_server::Operator;
use holdfast_proto::control::{Order, OrderAnswer, OrderRequest, Orders};
use holdfast_replicator::node::role::Role;
use holdfast_replicator::register::{self, Environment as _, WriteError};
use holdfast_status::internal::{Key, Record};
use holdfast_status::procedures;
use tonic::{Request, Response, Status};

use crate::local::LocalNode;
use crate::orders;
use crate::orders::Register;
use crate::peers::Peers;
use crate::peers::asking;

#[derive(Clone)]
pub(crate) struct OperatorService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn give(&self, request: Request<OrderRequest>) -> Result<Response<OrderAnswer>, Status> {
        if request.peer_certs().is_some() {
            return Err(Status::permission_denied(
                "operator commands are accepted only on a node's local socket",
            ));
        }
        let (register, OrderRequest { set, of_procedure }) = (&*self.register, request.into_inner());
        self.refuse_older_release()?;
        if set.get(&Key::Stop.to_string()) == Some(&false) {
            crate::backup::refuse_during_restore(&self.local)?;
        }
        if !of_procedure {
            self.refuse_to_end_held_order(&set).await?;
        }

        // A node that holds its PBX frozen has no quorum, but its operator must still be able to stop the PBX.
        let is_stop = set.len() == 1 && set.get(&Key::Stop.to_string()) == Some(&true);
        let view = self.local.view();
        let is_held = view.hold_ms > 0 && matches!(view.role, Role::Suspended { .. });
        let not_stored = match register::reserve(register).await {
            Ok(reserved) => {
                let mut changes = self.changes(set, &reserved)?;
                if !of_procedure {
                    end_stops(&register.current(), &mut changes, &reserved);
                }
                register::write(register, &changes).await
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
        let from = self.local.name_of(asking(&self.local, &request, None)?);
        let copy = register::accept_from(&*self.register, &from, request.get_ref()).await;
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

impl OperatorService {
    /// Fails if a peer runs a release without the register, because that peer would ignore the order if it became
    /// active.
    fn refuse_older_release(&self) -> Result<(), Status> {
        match self
            .peers
            .client
            .names()
            .iter()
            .find(|name| self.peers.lacks_register(name))
        {
            Some(name) => Err(Status::failed_precondition(format!(
                "{name} runs an older release that does not know this command. Upgrade it first. Nothing was changed"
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
            if let Some(holder) = all.find(|it| it.orders.iter().any(|key| set.get(key) == Some(&false)))
                && (*node == self.local.node().name || self.peers.fresh(node).await.is_some())
            {
                return Err(Status::failed_precondition(format!(
                    "`holdfast {}` is unfinished and has given that order. Run `holdfast procedure continue` on {node}",
                    holder.command
                )));
            }
        }
        Ok(())
    }

    /// Checks the requested orders, and returns them with the reserved revision.
    fn changes(&self, set: HashMap<String, bool>, reserved: &Order) -> Result<Orders, Status> {
        let mut changes = Orders::default();
        let nodes: Vec<&str> = self
            .local
            .config
            .cluster
            .nodes
            .iter()
            .map(|node| node.name.as_str())
            .collect();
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
            changes.by_key.insert(key, order);
        }
        let mut next = self.register.current();
        orders::merge(&mut next, &changes);
        let is_drained = |node: &String| Key::Drain(node).in_force(&next).is_some();
        if drains && self.local.servers().iter().all(is_drained) {
            let why = "every other node is drained already or cannot serve. Undrain one first, or use `holdfast pbx stop`. Nothing was changed";
            return Err(Status::failed_precondition(why));
        }
        Ok(changes)
    }
}
