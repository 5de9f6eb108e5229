//! Simulates a daemon of a release before 0.3.0, which neither sends nor reads an ancestry. The machine runs the same code
//! as any other, and everything about histories is removed from what it exchanges with its peers.

use super::world::World;
use bytes::Bytes;
use holdfast_proto::copy::Begun;
use holdfast_proto::stream::NodeState;
use holdfast_replicator::node::lineage::Introduction;
use holdfast_replicator::raft::wire::PeerMessage;
use raft::eraftpb::MessageType;

impl World {
    /// Returns true if either end of a connection runs such a release.
    pub(super) fn lack_ancestry(&self, one: u64, other: u64) -> bool {
        [one, other]
            .iter()
            .any(|id| self.machines[*id as usize - 1].lacks_ancestry)
    }
}

pub(super) fn strip_message(message: &mut PeerMessage) {
    match message {
        PeerMessage::Raft(raft) => {
            raft.hash = None;
            if raft.message.msg_type == MessageType::MsgAppend {
                raft.message.context = Bytes::new();
            }
        }
        PeerMessage::State(state) => {
            *state = NodeState {
                stage: 0,
                tip: None,
                hash: None,
                store: 0,
                receiver_store: 0,
                has_forked: false,
                founding_confirmed: false,
                ..*state
            }
        }
        _ => {}
    }
}

pub(super) fn strip_introduction(theirs: &mut Introduction) {
    (theirs.standing, theirs.summary) = Default::default();
}

pub(super) fn strip_begun(begun: &mut Begun) {
    (begun.ancestry, begun.hashes, begun.has_quorum, begun.size) = Default::default();
}
