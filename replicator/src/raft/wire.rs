//! Converts between raft-rs's messages and Holdfast's wire types. raft-rs's protobuf parser never sees bytes from the
//! network.

use bytes::{Bytes, BytesMut};
use holdfast_proto::history::EntryHash;
use holdfast_proto::stream::{self, EntryHeader};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// A message between the cores of two nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerMessage {
    Raft(RaftMessage),
    /// A follower has entries in memory. Raft's own response follows only after the sync.
    Received(stream::Received),
    /// The sender's periodic report about itself.
    State(stream::NodeState),
    /// The leader is transferring the leadership.
    Handover(stream::Handover),
    /// The sender's result for a check entry.
    CheckPart(stream::CheckPart),
    /// The leader asks for an immediate sync of the log.
    SyncNow(stream::SyncNow),
}

impl PeerMessage {
    /// Returns true if the message may overtake entries, because its meaning does not depend on them. A sync request
    /// must follow the entries that it covers, and a commit must follow the entries that it commits.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Raft(raft) => raft.message.msg_type != MessageType::MsgAppend,
            Self::Received(_) | Self::State(_) | Self::Handover(_) => true,
            Self::CheckPart(_) | Self::SyncNow(_) => false,
        }
    }

    /// Returns the approximate size on the wire, in bytes.
    pub fn size(&self) -> usize {
        let (context, entries) = match self {
            Self::Raft(raft) => (raft.message.context.len(), raft.message.entries.as_slice()),
            _ => (0, &[][..]),
        };
        128 + context + entries.iter().map(|entry| entry.data.len() + 64).sum::<usize>()
    }
}

/// A message of raft-rs with the fields that Holdfast adds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftMessage {
    pub message: Message,
    /// In a heartbeat, this is the sender's CLOCK_BOOTTIME. A response echoes the heartbeat's value.
    pub sent_at_ms: u64,
    /// The last index of the sender's log.
    pub last_index: u64,
    /// The flag of heartbeats and votes that `core::vip_gate` describes.
    pub vip_gated: bool,
    /// Identifies the sender's log up to the index of an append or its response, and otherwise up to its end.
    pub hash: Option<EntryHash>,
}

/// The reason why a frame from a peer could not be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadFrame {
    #[error("received a frame of an unknown type; check whether the nodes' releases are too far apart")]
    Unknown,
    #[error("received a consensus message of unknown kind {0}")]
    Kind(u32),
    #[error("received a frame that declares {claimed} bytes of entry data but carries {carried}")]
    Length { claimed: u64, carried: u64 },
    #[error("received an unexpected frame: {0}")]
    Unexpected(&'static str),
}

/// The wire numbers of the message types. Snapshots are never sent, because a node that is too far behind is resynced.
/// Proposals are never forwarded.
const KINDS: [(u32, MessageType); 11] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgHeartbeat),
    (6, MessageType::MsgHeartbeatResponse),
    (7, MessageType::MsgTransferLeader),
    (8, MessageType::MsgTimeoutNow),
    (9, MessageType::MsgRequestPreVote),
    (10, MessageType::MsgRequestPreVoteResponse),
    (11, MessageType::MsgUnreachable),
];

/// Returns true if messages of this kind are ever sent to a peer.
pub fn travels(kind: MessageType) -> bool {
    KINDS.iter().any(|(_, known)| *known == kind)
        && !matches!(kind, MessageType::MsgUnreachable | MessageType::MsgTransferLeader)
}

/// Encodes a message as a frame header and the pieces of its payload.
pub fn encode(message: &PeerMessage) -> (stream::Frame, Vec<Bytes>) {
    use stream::frame::Body;
    let (body, payload) = match message {
        PeerMessage::Raft(raft) => {
            let (header, payload) = encode_raft(raft);
            (Body::Raft(header), payload)
        }
        PeerMessage::Received(received) => (Body::Received(*received), vec![]),
        PeerMessage::State(state) => (Body::State(*state), vec![]),
        PeerMessage::Handover(handover) => (Body::Handover(handover.clone()), vec![]),
        PeerMessage::CheckPart(part) => (Body::CheckPart(part.clone()), vec![]),
        PeerMessage::SyncNow(sync) => (Body::SyncNow(*sync), vec![]),
    };
    (stream::Frame { body: Some(body) }, payload)
}

fn encode_raft(raft: &RaftMessage) -> (stream::Raft, Vec<Bytes>) {
    let message = &raft.message;
    let kind = KINDS
        .iter()
        .find(|(_, known)| *known == message.msg_type)
        .map_or(0, |(kind, _)| *kind);
    let header = |entry: &Entry| EntryHeader {
        kind: u32::from(entry.entry_type != EntryType::EntryNormal),
        term: entry.term,
        index: entry.index,
        len: entry.data.len() as u32,
    };
    let header = stream::Raft {
        kind,
        from: message.from,
        to: message.to,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        commit: message.commit,
        commit_term: message.commit_term,
        reject: message.reject,
        reject_hint: message.reject_hint,
        request_snapshot: message.request_snapshot,
        priority: message.priority,
        context: message.context.clone(),
        entries: message.entries.iter().map(header).collect(),
        sent_at_ms: raft.sent_at_ms,
        last_index: raft.last_index,
        vip_gated: raft.vip_gated,
        hash: raft.hash,
    };
    let payload = message
        .entries
        .iter()
        .filter(|entry| !entry.data.is_empty())
        .map(|entry| entry.data.clone())
        .collect();
    (header, payload)
}

/// Decodes a frame that follows the handshake. `payload` has the data of its entries, one after the other.
pub fn decode(frame: stream::Frame, payload: Bytes) -> Result<PeerMessage, BadFrame> {
    use stream::frame::Body;
    Ok(match frame.body.ok_or(BadFrame::Unknown)? {
        Body::Raft(header) => PeerMessage::Raft(decode_raft(header, payload)?),
        Body::Received(received) => PeerMessage::Received(received),
        Body::State(state) => PeerMessage::State(state),
        Body::Handover(handover) => PeerMessage::Handover(handover),
        Body::CheckPart(part) => PeerMessage::CheckPart(part),
        Body::SyncNow(sync) => PeerMessage::SyncNow(sync),
        Body::Hello(_) => return Err(BadFrame::Unexpected("a second handshake")),
        Body::Part(_) => return Err(BadFrame::Unexpected("a part inside a part")),
        Body::Refused(_) => return Err(BadFrame::Unexpected("a refusal after the handshake")),
    })
}

fn decode_raft(header: stream::Raft, mut payload: Bytes) -> Result<RaftMessage, BadFrame> {
    let kind = KINDS
        .iter()
        .find(|(kind, known)| *kind == header.kind && travels(*known));
    let (_, msg_type) = *kind.ok_or(BadFrame::Kind(header.kind))?;
    // Check the lengths first, because `split_to` below would panic on a payload that is too short.
    let claimed = header.entries.iter().map(|entry| u64::from(entry.len)).sum();
    if claimed != payload.len() as u64 {
        return Err(BadFrame::Length {
            claimed,
            carried: payload.len() as u64,
        });
    }
    let mut message = Message::default();
    message.msg_type = msg_type;
    message.from = header.from;
    message.to = header.to;
    message.term = header.term;
    message.log_term = header.log_term;
    message.index = header.index;
    message.commit = header.commit;
    message.commit_term = header.commit_term;
    message.reject = header.reject;
    message.reject_hint = header.reject_hint;
    message.request_snapshot = header.request_snapshot;
    message.priority = header.priority;
    message.context = header.context;
    let entry = |header: EntryHeader| {
        let mut entry = Entry::default();
        entry.term = header.term;
        entry.index = header.index;
        entry.data = payload.split_to(header.len as usize);
        if header.kind != 0 {
            entry.entry_type = EntryType::EntryConfChangeV2;
        }
        entry
    };
    message.entries = header.entries.into_iter().map(entry).collect::<Vec<_>>().into();
    Ok(RaftMessage {
        message,
        sent_at_ms: header.sent_at_ms,
        last_index: header.last_index,
        vip_gated: header.vip_gated,
        hash: header.hash,
    })
}

/// The largest header and payload that a peer may send. A header lists every entry, and entries may be tiny.
pub const MAX_HEADER: usize = 4 << 20;
pub const MAX_PAYLOAD: usize = 64 << 20;

/// Encodes both lengths and the header into one buffer. The payload follows it on the stream.
pub fn frame_head(frame: &stream::Frame, payload_len: usize) -> Bytes {
    use prost::Message as _;
    let header = frame.encoded_len();
    let mut out = BytesMut::with_capacity(8 + header);
    out.extend_from_slice(&(header as u32).to_le_bytes());
    out.extend_from_slice(&(payload_len as u32).to_le_bytes());
    frame.encode(&mut out).expect("the buffer grows");
    out.freeze()
}
