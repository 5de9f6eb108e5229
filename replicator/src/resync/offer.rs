//! Decides when a running replica shuts down in order to be resynced.
//!
//! A leader *offers* a resync by naming the replica in its status. The replica then sends `Begin` to that leader,
//! checks the answer with [`agrees`] and [`OfferWatch::check_room`], and only then stops.

use super::{OldState, ResyncError, Room, Source, ancestry, size_of_source};
use crate::NodeId;
use crate::node::lineage::Lineage;
use crate::node::view::View;
use holdfast_proto::control::{NodeStatus, Role};
use holdfast_proto::copy::{BeginRequest, Begun};
use holdfast_storage::disk::Disk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::meta::Meta;
use holdfast_storage::resync::{GivenUp, history, may_copy_over};
use holdfast_storage::store::size::Size;

/// Two checks that find no room count as one shortage if they are less than this far apart.
const SHORTAGE_GAP_MS: u64 = 20_000;

/// True if the peer with this status leads and reports that node `own` cannot catch up from the log.
pub fn is_offer(status: &NodeStatus, own: NodeId) -> bool {
    // A leader does not become active until a quorum has its entries.
    let leads = status.role() == Role::Active || status.leader == status.name;
    (leads || status.recovering) && status.needs_copy.contains(&own.0)
}

/// Waits until an offer was seen twice in a row. Once is not enough, because a leader may be mistaken just after a
/// start.
#[derive(Default)]
pub struct OfferWatch {
    consecutive_offers: u32,
    /// The times of the first and the last of the recent checks that found no room.
    short_ms: Option<(u64, u64)>,
}

impl OfferWatch {
    /// Call this once a second with the peers that offer a resync. Returns those to ask now.
    pub fn look(&mut self, view: &View, lineage: &Lineage, mut offers: Vec<NodeId>) -> Vec<NodeId> {
        // Only the operator may discard a store that a forced recovery has superseded, and a failed disk cannot take a
        // resync.
        let is_offered = !offers.is_empty() && lineage.outlived().is_none() && !view.out;
        self.consecutive_offers = if is_offered {
            self.consecutive_offers.saturating_add(1)
        } else {
            0
        };
        // If this node knows the peer by another store, neither of them can decide whose data is correct.
        let has_unexpected_store = |node: &NodeId| view.peers.get(&node.0).is_some_and(|peer| peer.strange);
        offers.retain(|node| self.consecutive_offers >= 2 && !has_unexpected_store(node));
        offers
    }

    /// Decides whether the replica `own` has room for a resync from the source that has answered with `begun`. `size` is
    /// that of its own contents, if it is known yet.
    pub fn check_room<D: Disk, M: Meta>(
        &mut self,
        own: &Source<'_, D, M>,
        size: Option<Size>,
        begun: &Begun,
    ) -> Result<OldState, ResyncError> {
        // An empty store has nothing to lose.
        if own.lineage.history() == 0 {
            return Ok(OldState::Keep);
        }
        let unreadable = |error: StoreError| ResyncError::Reported(chain(&error));
        let room = Room {
            space: own.store.space().map_err(unreadable)?,
            reserve: own.reserve,
            // Corrupt metadata cannot be measured, and mostly describes the same files as the source's.
            own: size
                .or_else(|| own.store.meta.corruption().and(size_of_source(begun)))
                .unwrap_or_default(),
            kept: own.store.kept_size().map_err(unreadable)?,
            source: size_of_source(begun),
        };
        let is_recent = |(_, last_ms): &(u64, u64)| own.now_ms < last_ms + SHORTAGE_GAP_MS;
        let since_ms = self
            .short_ms
            .filter(is_recent)
            .map_or(own.now_ms, |(first_ms, _)| first_ms);
        self.short_ms = room.require_room_to_keep().is_err().then_some((since_ms, own.now_ms));
        room.decide(own.now_ms.saturating_sub(since_ms))
    }
}

/// Builds the request that begins a pass. `given_up` describes the store that the resync replaces, and `has_begun` is
/// true if the receiver has already given up its data. The transport adds the node's name and versions.
pub fn begin_request(given_up: &GivenUp, has_begun: bool) -> BeginRequest {
    BeginRequest {
        begun: has_begun,
        // A source of release 0.5.0 requires this.
        follows_survivor: true,
        store: given_up.store.clone(),
        log_term: given_up.last.0.0,
        log_end: given_up.last.1.0,
        ..BeginRequest::default()
    }
}

/// Returns the request with which the running replica `own` answers an offer.
pub fn offer_request<D: Disk, M: Meta>(
    own: &Source<'_, D, M>,
    given_up: &GivenUp,
) -> Result<BeginRequest, ResyncError> {
    let has_begun = false;
    Ok(BeginRequest {
        span_ends: ancestry::span_ends(&own.store.ancestry().with_log(own.log)?),
        ..begin_request(given_up, has_begun)
    })
}

/// Decides whether the replica `own` stops for a resync from the source that has the status `offer` and has answered
/// with `begun`. The source must have the same file system and all entries that this replica has committed, and must
/// not have forked from its log.
pub fn agrees<D: Disk, M: Meta>(own: &Source<'_, D, M>, offer: &NodeStatus, begun: &Begun) -> Result<(), ResyncError> {
    let history = match own.store.meta.corruption() {
        Some(_) => own.lineage.history(),
        None => history(&own.store.meta).map_err(|error| ResyncError::Reported(chain(&error)))?,
    };
    if !may_copy_over(history, begun.history) {
        return Err(ResyncError::OtherHistory);
    }
    let committed = own.ancestry()?;
    let relation = own.lineage.relation(offer.id);
    ancestry::check(history, &committed, begun, relation)?;
    let logged = own.fingerprints(committed.with_log(own.log)?);
    ancestry::check_log(history, &logged, begun).inspect_err(|_| own.lineage.prove_fork(offer.id, None))
}
