//! Asks a peer whether it will serve a resync, before the running replica stops. The peer has offered the resync, or
//! this node needs it to repair its metadata.

use super::receive::begin;
use super::size::SizeCache;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_proto::control::NodeStatus;
use holdfast_replicator::NodeId;
use holdfast_replicator::resync::{
    Failure, OfferWatch, OldState, RepairWatch, ResyncError, agrees, is_offer, offer_request,
};
use holdfast_storage::meta::Meta as _;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The timeout is short because the loop that waits for the answer also handles SIGTERM and systemd's watchdog.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// What `Offers::agree` remembers from one call to the next.
#[derive(Default)]
pub(crate) struct Watch {
    offers: OfferWatch,
    repair: RepairWatch,
}

pub(crate) struct Offers {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    /// Why a resync that this node needs has not begun.
    refusal: Mutex<Option<Failure>>,
    size: SizeCache,
}

impl Offers {
    pub(crate) fn new(local: Arc<LocalNode>, peers: Arc<Peers>) -> Self {
        Self {
            local,
            peers,
            refusal: Mutex::default(),
            size: SizeCache::default(),
        }
    }

    fn set_refusal(&self, refusal: Option<Failure>) {
        let mut known = self.refusal.lock();
        // The figures of a full disk change all the time, and are logged only once.
        let is_full = |failure: &Failure| matches!(failure.error, ResyncError::DiskFull { .. });
        let is_known =
            *known == refusal || (known.as_ref().is_some_and(is_full) && refusal.as_ref().is_some_and(is_full));
        if let Some(Failure { node, error }) = refusal.as_ref().filter(|_| !is_known) {
            tracing::info!(source = self.local.name_of(node.0), why = %error, "the resync cannot begin");
        }
        *known = refusal;
    }

    pub(crate) fn refusal(&self) -> Option<Failure> {
        self.refusal.lock().clone()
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

    /// Call this once a second. When this replica must stop to be resynced, it returns what happens to its state.
    pub(crate) async fn agree(&self, watch: &mut Watch) -> Option<OldState> {
        let lineage = self.local.handle.lineage();
        let offers = self.sources().into_iter().map(NodeId).collect();
        let mut sources = watch.offers.look(&self.local.view(), lineage, offers);
        let mut refusal = None;
        let mut is_repair = false;
        if self.local.handle.store().meta.corruption().is_some() && lineage.outlived().is_none() {
            match watch.repair.look(lineage.history(), &self.peer_statuses()) {
                Ok(Some(active)) => {
                    sources = vec![active];
                    is_repair = true;
                }
                Ok(None) => {}
                Err(failure) => refusal = Some(failure),
            }
        }
        for peer in sources {
            match self.ask(peer, is_repair, &mut watch.offers).await {
                Ok(old_state) => return Some(old_state),
                Err(error) => refusal = Some(Failure { node: peer, error }),
            }
        }
        self.set_refusal(refusal);
        None
    }

    fn peer_statuses(&self) -> Vec<(NodeId, Option<NodeStatus>)> {
        let nodes = (1..).map(NodeId).zip(&self.local.config.cluster.nodes);
        let peers = nodes.filter(|(id, _)| *id != self.local.id());
        peers
            .map(|(id, node)| (id, self.peers.last_status(&node.name)))
            .collect()
    }

    async fn ask(&self, peer: NodeId, is_repair: bool, watch: &mut OfferWatch) -> Result<OldState, ResyncError> {
        if self.peers.membership().must_adopt_before_resync(peer) {
            return Err(ResyncError::OtherMembership);
        }
        let given_up = self.local.handle.given_up();
        let mut request = self.local.handle.as_source(|own| offer_request(own, &given_up))?;
        // A source sees no need to resync a node that keeps up with the log, unless that node says that it has begun.
        request.begun = is_repair;
        let (_, begun) = begin(&self.peers.client, &self.local.config, peer, request, ANSWER_WITHIN).await?;
        let offer = self
            .peers
            .last_status(&self.local.name_of(peer.0))
            .ok_or(ResyncError::NotActive)?;
        self.local.handle.as_source(|own| agrees(own, &offer, &begun))?;
        let size = self.size.get(&self.local).await;
        self.local.handle.as_source(|own| watch.check_room(own, size, &begun))
    }
}
