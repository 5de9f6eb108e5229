//! Tests how one node treats peers whose stores belong to another side of a fork. The node runs on a simulated disk,
//! without its workers.

use super::history::store_ids::StoreIds;
use super::{Config, Handshake, Limits, Node, PeerEvent};
use crate::id::NodeId;
use crate::raft::core::{Core, CoreConfig, CoreStart, Sizes};
use crate::raft::lease::Timing;
use crate::raft::wire::{PeerMessage, RaftMessage};
use crate::write::sequencer::Now;
use crate::write::space::Floors;
use holdfast_proto::stream::{NodeState, Received};
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::log::{Geometry, LogReader};
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::open;
use holdfast_storage::resync::{Joint, Target};
use holdfast_storage::store::ancestry::Span;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{LogIndex, Term, Time};
use raft::eraftpb::{Entry, Message, MessageType};

type TestNode = Node<SimDisk, SimMeta>;
type TestCore = Core<LogReader<SimDisk>>;

const TICK_MS: u64 = 50;

fn format(disk: &SimDisk) -> Identity {
    let identity = Identity {
        cluster: "pbx".into(),
        node: "n1".into(),
        store: [7; 16],
        joined: LogIndex::ZERO,
    };
    let geometry = Geometry {
        segment_bytes: 512 << 10,
        segments: 4,
    };
    open::format_as(disk, &identity, geometry).unwrap();
    identity
}

fn start(disk: SimDisk, meta: SimMeta, identity: Identity) -> TestNode {
    let config = Config {
        id: NodeId(1),
        names: (1..=3).map(|id| (NodeId(id), format!("n{id}"))).collect(),
        tick_ms: TICK_MS,
        heartbeat_ticks: 2,
        election_ticks: 20,
        lease_ms: 900,
        grace_ms: 1000,
        hold_ms: 0,
        unclean_wait_ms: 1000,
        vip_wait_ms: 1000,
        units_stop_ms: 1000,
        disk_stall_ms: 1000,
        needs_agent: false,
        has_vip: false,
        never_serves: false,
        was_member: false,
        seed: 1,
        floors: Floors::default(),
        limits: Limits::default(),
        observe: false,
    };
    let now = Now {
        wall: Time::default(),
        boot_ms: 1,
    };
    let opened = open::open(disk, meta, identity).unwrap();
    Node::start(config, opened, StoreIds::default(), now, 0).unwrap().node
}

fn empty_node() -> TestNode {
    let disk = SimDisk::new();
    let identity = format(&disk);
    start(disk, SimMeta::new(), identity)
}

/// Returns a node that was just resynced. Its log ends at entry 5, but the resync has brought changes up to entry 9.
/// All these entries have term 2.
pub(crate) fn resynced_node() -> Node<SimDisk, SimMeta> {
    let disk = SimDisk::new();
    let meta = SimMeta::new();
    let identity = format(&disk);
    let joint = Joint {
        checkpoint: LogIndex(5),
        checkpoint_term: Term(2),
        joined: LogIndex(9),
        term: Term(2),
        leader: 2,
        source_tip: Some(Span {
            first: LogIndex(1),
            ..Span::of_entry(LogIndex(9), Term(2))
        }),
        before_tip: None,
    };
    let target = Target::begin(disk.clone(), meta.clone(), &identity, true, None, 0, &mut |_, _| {}).unwrap();
    let identity = target.finish(&identity, [8; 16], joint).unwrap();
    start(disk, meta, identity)
}

/// Lets a peer connect with a store whose last resync ended at `joined`. Returns true if the node accepts that store.
fn connect(node: &mut TestNode, peer: u64, store_id: &str, joined: u64) -> bool {
    let handshake = Handshake {
        store_id: store_id.to_owned(),
        joined: LogIndex(joined),
        history: 0,
        succeeds: Vec::new(),
        tip: None,
        timing: Timing::default(),
    };
    node.on_peer(NodeId(peer), PeerEvent::Handshake(handshake));
    node.store_ids.is_heard(peer)
}

/// Returns a core with an empty log. The lower id has the shorter election timeout.
fn empty_core(id: u64, log: &LogReader<SimDisk>) -> TestCore {
    let config = CoreConfig {
        id,
        peers: (1..=3).filter(|peer| *peer != id).collect(),
        election_ticks: 20 * id as u32,
        heartbeat_ticks: 2,
        lease_ms: 900,
        silent_ticks: 20 * id as u32,
        unclean_wait_ms: 1000,
        seed: id,
        sizes: Sizes::of_log(1 << 30),
    };
    let start = CoreStart {
        clean: true,
        ..CoreStart::default()
    };
    Core::new(config, start, log.clone(), 0).unwrap()
}

/// Reports the core's writes as durable, and returns its messages for one peer.
fn messages_for(core: &mut TestCore, peer: u64) -> Vec<PeerMessage> {
    let mut output = core.output();
    for persist in output.persist {
        output.send.extend(core.release_held(persist.number));
    }
    let wanted = output.send.into_iter().filter(|(to, _)| *to == peer);
    wanted.map(|(_, message)| message).collect()
}

/// Gives an empty node a core that node 2 has elected.
fn elect(node: &mut TestNode) {
    node.core = empty_core(1, &node.shared.log);
    let mut voter = empty_core(2, &node.shared.log);
    for now_ms in 1..=3000_u64 {
        if now_ms.is_multiple_of(TICK_MS) {
            node.core.tick(now_ms);
            voter.tick(now_ms);
        }
        for message in messages_for(&mut node.core, 2) {
            voter.message(1, message, now_ms);
        }
        for message in messages_for(&mut voter, 1) {
            node.core.message(2, message, now_ms);
        }
        if node.core.is_leader() {
            return;
        }
    }
    panic!("node 1 was not elected");
}

/// Returns an append of entry 6 with this term, which node 2 sends as the leader of term 3.
fn append_of_entry_6(term: u64) -> PeerEvent {
    let mut entry = Entry::default();
    entry.index = 6;
    entry.term = term;
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    message.from = 2;
    message.to = 1;
    message.term = 3;
    message.index = 5;
    message.log_term = 2;
    message.entries = vec![entry].into();
    PeerEvent::Message(PeerMessage::Raft(RaftMessage {
        message,
        last_index: 6,
        ..RaftMessage::default()
    }))
}

/// A source that is restored from a backup creates other entries in place of those whose changes it has sent.
#[test]
fn a_resynced_node_takes_only_the_entries_whose_changes_it_has() {
    let mut node = resynced_node();
    node.on_peer(NodeId(2), append_of_entry_6(3));
    assert_eq!(node.core.last(), 5);
    node.on_peer(NodeId(2), append_of_entry_6(2));
    assert_eq!(node.core.last(), 6);
}

/// The log indexes of the other side mean nothing here, so they must not make a later resync look outdated.
#[test]
fn any_resync_replaces_the_store_of_a_forked_peer() {
    let mut node = empty_node();
    assert!(connect(&mut node, 2, "aa", 70));
    assert!(connect(&mut node, 3, "bb", 70));
    node.note_fork(NodeId(2), None);
    node.act_on_relations();
    assert!(connect(&mut node, 2, "cc", 20));
    assert!(!connect(&mut node, 3, "dd", 20), "node 3 has not forked");
}

/// A leader has every committed entry, so a resync that ended beyond its log took place on another side.
#[test]
fn a_leader_lets_any_resync_replace_a_store_from_beyond_its_log() {
    let mut node = empty_node();
    assert!(connect(&mut node, 2, "aa", 70));
    assert!(!connect(&mut node, 2, "bb", 1), "a follower may just be behind");
    elect(&mut node);
    assert!(connect(&mut node, 2, "bb", 1));
}

/// A restored copy of a lone node learns from the state that the quorum is back. It would otherwise keep serving.
#[test]
fn a_forked_peer_gets_the_state_but_no_other_message() {
    let mut node = empty_node();
    let mut state = PeerMessage::State(NodeState::default());
    let mut received = PeerMessage::Received(Received::default());
    assert!(connect(&mut node, 2, "aa", 0));
    assert!(connect(&mut node, 3, "bb", 0));
    assert!(!connect(&mut node, 3, "cc", 0));
    assert!(node.may_send(2, &mut received));
    assert!(!node.may_send(3, &mut state), "node 3 has an unknown store");
    for peer in [2, 3] {
        node.note_fork(NodeId(peer), None);
        assert!(node.may_send(peer, &mut state), "node {peer}");
        assert!(!node.may_send(peer, &mut received), "node {peer}");
    }
}
