//! Asks the peers that offer a resync whether they will serve it, before the running replica stops.

use super::receive::begin;
use crate::shared::Shared;
use holdfast_replicator::NodeId;
use holdfast_replicator::resync::{OfferWatch, ResyncError, accepts, begin_request, is_offer};
use holdfast_storage::error::chain;
use holdfast_storage::resync::history;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The loop that waits for the answer also handles SIGTERM and systemd's watchdog.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Why a resync that this node needs has not begun.
#[derive(Default)]
pub(crate) struct Refusal(Mutex<Option<String>>);

impl Refusal {
    fn set(&self, why: Option<String>) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if why.is_some() && *known != why {
            tracing::info!(why, "the resync cannot begin");
        }
        *known = why;
    }
}

impl Shared {
    pub(crate) fn no_copy(&self) -> Option<String> {
        let known = self.resync_refusal.0.lock();
        known.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The Raft ids of the peers that offer this node a resync.
    pub(crate) fn offers_of_copies(&self) -> Vec<u64> {
        let nodes = (1..).zip(&self.config.cluster.nodes);
        let offers = nodes.filter(|(_, node)| self.heard(&node.name).is_some_and(|peer| is_offer(&peer, self.id())));
        offers.map(|(id, _)| id).collect()
    }
}

/// Call this once a second. Returns true when this replica must stop to be resynced.
pub(crate) async fn is_agreed(shared: &Shared, watch: &mut OfferWatch) -> bool {
    let offers = shared.offers_of_copies().into_iter().map(NodeId).collect();
    let mut refusal = None;
    for peer in watch.look(&shared.view(), shared.handle.lineage(), offers) {
        match ask(shared, peer).await {
            Ok(()) => return true,
            Err(error) => refusal = Some(format!("{}: {error}", shared.name_of(peer.0))),
        }
    }
    shared.resync_refusal.set(refusal);
    false
}

async fn ask(shared: &Shared, peer: NodeId) -> Result<(), ResyncError> {
    if shared.membership().must_adopt_before_resync(peer) {
        return Err(ResyncError::OtherMembership);
    }
    let request = begin_request(&shared.handle.given_up(), false);
    let (_, begun) = begin(&shared.live.now(), peer, shared.protocol, request, ANSWER_WITHIN).await?;
    let own = history(&shared.handle.store().meta).map_err(|error| ResyncError::Reported(chain(&error)))?;
    accepts(own, &begun)
}
