//! The `Operator` service: it takes an order from a local command and stores it on a quorum.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_proto::control::operator_server::Operator;
use holdfast_proto::control::{Order, OrderAnswer, OrderRequest, Orders};
use holdfast_replicator::clock::unix_ms;
use holdfast_replicator::node::role::Role;
use tonic::{Request, Response, Status};

use crate::peers::{Peers, asking};
use crate::shared::Shared;
use crate::{orders, words};

const STORED_WITHIN: Duration = Duration::from_secs(2);
const PEER_WITHIN: Duration = Duration::from_millis(2500);
const QUORUM: usize = 2;

#[derive(Clone)]
pub(crate) struct OperatorService {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peers: Arc<Peers>,
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn give(&self, request: Request<OrderRequest>) -> Result<Response<OrderAnswer>, Status> {
        if request.peer_certs().is_some() {
            return Err(Status::permission_denied(
                "operator commands are accepted only on a node's local socket",
            ));
        }
        let (book, set) = (&self.shared.orders, request.into_inner().set);
        self.refuse_older_release()?;
        if set.get(orders::STOP) == Some(&false) {
            crate::backup::refuse_during_restore(&self.shared)?;
        }
        let (count, missing) = self.exchange().await;
        // A held node has no quorum to ask, and its operator must still be able to stop the PBX.
        let is_stop = set.len() == 1 && set.get(orders::STOP) == Some(&true);
        let view = self.shared.view();
        let is_held = view.hold_ms > 0 && matches!(view.role, Role::Suspended { .. });
        let needed = if is_stop && is_held { 0 } else { QUORUM };
        if count < needed {
            let why = format!("there is no quorum ({}). Nothing was changed", missing.join("; "));
            return Err(Status::unavailable(why));
        }
        book.merge(&self.next_orders(set)?);
        let (count, not_stored) = self.exchange().await;
        if count < needed {
            return Err(Status::unavailable(format!(
                "the order is in effect on this node, but no quorum has stored it ({}). Repeat the command when a second node is back",
                not_stored.join("; ")
            )));
        }
        Ok(Response::new(OrderAnswer {
            orders: Some(book.current()),
            not_stored,
        }))
    }

    async fn merge(&self, request: Request<Orders>) -> Result<Response<Orders>, Status> {
        let from = self.shared.name_of(asking(&self.shared, &request, None)?);
        let status = self.shared.heard(&from);
        if status.is_some_and(|status| self.shared.is_of_another_history(&status)) {
            return Err(Status::failed_precondition("it has a different file system"));
        }
        let book = &self.shared.orders;
        book.merge(request.get_ref());
        if !book.is_stored(request.get_ref(), STORED_WITHIN).await {
            return Err(Status::unavailable("it cannot write to its store"));
        }
        Ok(Response::new(book.current()))
    }
}

impl OperatorService {
    /// A node of an older release would ignore the order when it became active.
    fn refuse_older_release(&self) -> Result<(), Status> {
        let members = self.shared.members();
        let state = self.shared.peer_state();
        let mut peers = state.peers.iter().filter(|(name, _)| members.contains(name));
        // A node that is being resynced reports no orders either.
        match peers.find(|(_, heard)| heard.status.orders.is_none() && heard.status.copy.is_none()) {
            Some((name, _)) => Err(Status::failed_precondition(format!(
                "{name} runs an older release that does not know this command. Upgrade it first. Nothing was changed"
            ))),
            None => Ok(()),
        }
    }

    /// Sends this node's orders to the peers and merges theirs. Returns how many nodes have stored what was sent, and
    /// why the others have not.
    async fn exchange(&self) -> (usize, Vec<String>) {
        let book = &self.shared.orders;
        let sent = &book.current();
        let asked = self.peers.operators().into_iter().map(|(name, mut peer)| async move {
            match tokio::time::timeout(PEER_WITHIN, peer.merge(sent.clone())).await {
                Ok(Ok(theirs)) => {
                    book.merge(theirs.get_ref());
                    Ok(())
                }
                Ok(Err(status)) => Err(format!("{name}: {}", words::refusal(&status))),
                Err(_) => Err(format!("{name}: no answer")),
            }
        });
        let (mut results, is_stored) = tokio::join!(join_all(asked), book.is_stored(sent, STORED_WITHIN));
        let own = &self.shared.node().name;
        results.push(
            is_stored
                .then_some(())
                .ok_or_else(|| format!("{own}: it cannot write to its store")),
        );
        let count = results.iter().filter(|result| result.is_ok()).count();
        (count, results.into_iter().filter_map(Result::err).collect())
    }

    /// The current orders with the requested ones at their next revision.
    fn next_orders(&self, set: HashMap<String, bool>) -> Result<Orders, Status> {
        let mut next = self.shared.orders.current();
        let nodes: Vec<&str> = self
            .shared
            .config
            .cluster
            .nodes
            .iter()
            .map(|node| node.name.as_str())
            .collect();
        let mut drains = false;
        for (key, on) in set {
            match key.strip_prefix(orders::DRAIN_PREFIX) {
                Some(node) if nodes.contains(&node) => drains |= on,
                Some(node) => {
                    let why = format!("there is no node {node:?}; the nodes are {}", nodes.join(", "));
                    return Err(Status::invalid_argument(why));
                }
                None if [orders::STOP, orders::MAINTENANCE, orders::RESTART, orders::CLEAR].contains(&key.as_str()) => {
                }
                None if key.starts_with(orders::RESTART_PREFIX) => {}
                None => return Err(Status::invalid_argument(format!("there is no order {key:?}"))),
            }
            let order = Order {
                value: String::new(),
                revision: orders::revision(&next, &key).saturating_add(1),
                node: self.shared.node().name.clone(),
                on,
                unix_ms: unix_ms(),
            };
            next.by_key.insert(key, order);
        }
        let is_drained = |node: &String| orders::in_force(&next, &orders::drain(node)).is_some();
        if drains && self.shared.members().iter().all(is_drained) {
            let why = "every other node is drained already. Undrain one first, or use `holdfast pbx stop`. Nothing was changed";
            return Err(Status::failed_precondition(why));
        }
        Ok(next)
    }
}
