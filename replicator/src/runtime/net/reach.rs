//! The settings that can change while a node runs: the peers' addresses, the certificates and the rate limit.

use super::pacing::{RateLimit, set_rate};
use super::tls::Tls;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use tokio::sync::watch;

/// The current settings for connections to the peers.
#[derive(Clone, Debug)]
pub struct Reach {
    /// Each peer's listening address, by node number. A missing peer was removed, and no connection to or from it is
    /// made.
    pub addresses: BTreeMap<u64, SocketAddr>,
    pub tls: Tls,
    pub rate_limit: Option<RateLimit>,
}

impl Reach {
    /// Returns true if a peer has this address.
    pub(crate) fn is_peer_address(&self, address: IpAddr) -> bool {
        self.addresses.values().any(|known| known.ip() == address)
    }
}

/// A watch on the current settings.
#[derive(Clone, Debug)]
pub(crate) struct Reachable(pub(crate) watch::Receiver<Arc<Reach>>);

impl Reachable {
    pub(crate) fn now(&self) -> Arc<Reach> {
        self.0.borrow().clone()
    }

    pub(crate) fn address(&self, peer: u64) -> Option<SocketAddr> {
        self.0.borrow().addresses.get(&peer).copied()
    }

    /// Waits until the peer's address differs from `address`. It never completes once the sender is gone.
    pub(crate) async fn moved(&mut self, peer: u64, address: Option<SocketAddr>) {
        let elsewhere = |reach: &Arc<Reach>| reach.addresses.get(&peer).copied() != address;
        self.until(elsewhere).await;
    }

    /// Waits until the peer is removed or its address is no longer `from`.
    pub(crate) async fn gone(&mut self, peer: u64, from: IpAddr) {
        let is_elsewhere = |reach: &Arc<Reach>| reach.addresses.get(&peer).is_none_or(|known| known.ip() != from);
        self.until(is_elsewhere).await;
    }

    /// Returns true if the rate limit applies to this peer.
    pub(super) fn is_limited(&self, peer: u64) -> bool {
        let reach = self.0.borrow();
        reach
            .rate_limit
            .is_some_and(|limit| reach.addresses.get(&peer).is_some_and(|known| known.ip() == limit.peer))
    }

    /// Keeps a connection's rate at the current limit. It completes only with an error.
    pub(super) async fn apply_rate_limit(mut self, socket: BorrowedFd<'_>, peer: IpAddr) -> std::io::Error {
        let wanted = |reach: &Reach| reach.rate_limit?.towards(peer);
        let mut applied = None;
        loop {
            self.until(|reach| wanted(reach) != applied).await;
            applied = wanted(&self.now());
            if let Err(error) = set_rate(socket, applied) {
                return error;
            }
        }
    }

    /// Waits until the settings meet the condition. It never completes once the sender is gone.
    async fn until(&mut self, condition: impl FnMut(&Arc<Reach>) -> bool) {
        if self.0.wait_for(condition).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
