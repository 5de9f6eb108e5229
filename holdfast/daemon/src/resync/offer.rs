//! Asks the peers that offer a resync whether they will serve it, before the running replica stops.

use super::receive::begin;
use crate::local::LocalNode;
use crate::peers::Peers;
use crate::sync::lock;
use holdfast_replicator::NodeId;
use holdfast_replicator::resync::{Failure, OfferWatch, ResyncError, agrees, is_offer, offer_request};
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

/// The timeout is short because the loop that waits for the answer also handles SIGTERM and systemd's watchdog.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Offers {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    /// Why a resync that this node needs has not begun.
    refusal: Mutex<Option<Failure>>,
}

impl Offers {
    pub(crate) fn new(local: Arc<LocalNode>, peers: Arc<Peers>) -> Self {
        Self {
            local,
            peers,
            refusal: Mutex::default(),
        }
    }

    fn set_refusal(&self, refusal: Option<Failure>) {
        let mut known = lock(&self.refusal);
        if let Some(Failure { node, error }) = refusal.as_ref().filter(|_| *known != refusal) {
            tracing::info!(source = self.local.name_of(node.0), why = %error, "the resync cannot begin");
        }
        *known = refusal;
    }

    pub(crate) fn refusal(&self) -> Option<Failure> {
        lock(&self.refusal).clone()
    }

    /// Returns the Raft ids of the peers that offer this node a resync.
    pub(crate) fn sources(&self) -> Vec<u64> {
        let nodes = (1..).zip(&self.local.config.cluster.nodes);
        let offers = nodes.filter(|(_, node)| {
            self.peers
                .last_status(&node.name)
                .is_some_and(|peer| is_offer(&peer, self.local.id()))
        });
        offers.map(|(id, _)| id).collect()
    }

    /// Call this once a second. Returns true when this replica must stop to be resynced.
    pub(crate) async fn is_agreed(&self, watch: &mut OfferWatch) -> bool {
        let offers = self.sources().into_iter().map(NodeId).collect();
        let mut refusal = None;
        for peer in watch.look(&self.local.view(), self.local.handle.lineage(), offers) {
            match self.ask(peer).await {
                Ok(()) => return true,
                Err(error) => refusal = Some(Failure { node: peer, error }),
            }
        }
        self.set_refusal(refusal);
        false
    }

    async fn ask(&self, peer: NodeId) -> Result<(), ResyncError> {
        if self.peers.membership().must_adopt_before_resync(peer) {
            return Err(ResyncError::OtherMembership);
        }
        let given_up = self.local.handle.given_up();
        let request = self.local.handle.as_source(|own| offer_request(own, &given_up))?;
        let (_, begun) = begin(
            &self.peers.client,
            &self.local.config,
            peer,
            self.local.protocol,
            request,
            ANSWER_WITHIN,
        )
        .await?;
        let offer = self
            .peers
            .last_status(&self.local.name_of(peer.0))
            .ok_or(ResyncError::NotActive)?;
        self.local.handle.as_source(|own| agrees(own, &offer, &begun))
    }
}
