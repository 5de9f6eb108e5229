//! Sequences check entries, at which each replica hashes one part of its state, and routes the results to the caller.
//!
//! A *check* compares the three replicas. Its entry has a place in the log, so every node hashes the same state when it
//! applies that entry, and then sends the result to the node that asked.

use crate::id::NodeId;
use crate::node::{Node, ReplyTo};
use crate::raft::wire::PeerMessage;
use bytes::Bytes;
use holdfast_proto::stream;
use holdfast_storage::data::sums::Sum;
use holdfast_storage::disk::Disk;
use holdfast_storage::integrity::check::{Found, Part};
use holdfast_storage::log::effects::{CheckPart, Effect};
use holdfast_storage::meta::Meta;
use holdfast_storage::types::{BLOCK, LogIndex};
use std::collections::BTreeMap;

/// The top byte of a check's id names the node that asked.
const ASKER_SHIFT: u32 = 56;
/// A comparison has many parts, with short pauses between them. It counts as over this long after its last part.
const COMPARISON_OVER_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    #[error("this node is not active")]
    NotActive,
    #[error("the log has no room at the moment")]
    LogFull,
    #[error("the daemon is stopping")]
    Stopping,
}

/// The checks that this node has asked for, by id.
#[derive(Default)]
pub(in crate::node) struct Checks {
    running: BTreeMap<u64, ReplyTo<(NodeId, Part)>>,
    /// The number of checks since the start.
    count: u64,
    /// Until when a comparison of keys or data counts as under way.
    comparing_until_ms: u64,
}

impl Checks {
    /// Returns true while `holdfast check` or a repair compares the replicas. The periodic digests do not count.
    pub(in crate::node) fn is_comparing(&self, now_ms: u64) -> bool {
        now_ms < self.comparing_until_ms
    }

    pub(in crate::node) fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Forgets the checks whose callers no longer wait.
    pub(in crate::node) fn forget_abandoned(&mut self) {
        self.running.retain(|_, caller| !caller.is_gone());
    }

    fn deliver(&mut self, from: NodeId, part: Part) {
        if let Some(caller) = self.running.get_mut(&part.id) {
            caller.send((from, part));
        }
    }

    pub(in crate::node) fn on_peer_result(&mut self, from: NodeId, part: stream::CheckPart) {
        let id = part.id;
        let index = LogIndex(part.index);
        let found = if part.error.is_empty() {
            decode_result(part).ok_or_else(|| "its answer is malformed".to_owned())
        } else {
            Err(part.error)
        };
        self.deliver(from, Part { id, index, found });
    }
}

/// The check entry that marks the end of a resync. It asks for no keys, because it begins above every key (see the
/// table in `holdfast_storage::meta::key`).
pub fn end_mark() -> CheckPart {
    CheckPart::Meta {
        from: Bytes::from_static(b"\xff"),
        limit: 0,
    }
}

/// Returns `None` if a peer's result is malformed.
pub(crate) fn decode_result(part: stream::CheckPart) -> Option<Found> {
    let (sums, rest) = part.sums.as_chunks();
    if !rest.is_empty() || (!sums.is_empty() && (sums.len() as u64) < part.count.div_ceil(BLOCK)) {
        return None;
    }
    let key_hash = |key: stream::KeyHash| Some((key.key, key.hash.as_ref().try_into().ok()?));
    Some(Found {
        hash: part.hash.to_vec(),
        count: part.count,
        next_data: part.next_data,
        next: part.next,
        sums: sums.to_vec(),
        keys: part.keys.into_iter().map(key_hash).collect::<Option<_>>()?,
        ..Found::default()
    })
}

fn encode_result(part: Part) -> stream::CheckPart {
    let (found, error) = match part.found {
        Ok(found) => (found, String::new()),
        Err(error) => (Found::default(), error),
    };
    let key_hash = |(key, hash): (Bytes, Sum)| stream::KeyHash {
        key,
        hash: Bytes::copy_from_slice(&hash),
    };
    stream::CheckPart {
        id: part.id,
        index: part.index.0,
        hash: found.hash.into(),
        count: found.count,
        error,
        next_data: found.next_data,
        next: found.next,
        sums: Bytes::copy_from_slice(found.sums.as_flattened()),
        keys: found.keys.into_iter().map(key_hash).collect(),
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Appends a check entry and returns its index. `results` gets the result of each node as it arrives.
    pub(super) fn begin_check(
        &mut self,
        part: CheckPart,
        results: ReplyTo<(NodeId, Part)>,
    ) -> Result<LogIndex, CheckError> {
        // A leader that does not serve can still resync a peer, so it may append the end mark.
        if !(self.role.accepts() || (part == end_mark() && self.leads_without_role())) {
            return Err(CheckError::NotActive);
        }
        if part == end_mark() {
            // Begin a new section of the term for the mark (see `raft::core::sections`). The resynced node awaits that
            // section, which a leader that is reverted to an earlier point lacks.
            self.core.end_section();
        }
        self.checks.count += 1;
        // The id combines this node's id, the time and a counter. The time keeps ids from repeating after a restart.
        let asker_bits = self.config.id.0 << ASKER_SHIFT;
        let time_bits = (self.now.boot_ms & 0xffff_ffff) << 20;
        let count_bits = self.checks.count & 0xf_ffff;
        let id = asker_bits | time_bits | count_bits;
        let is_data = matches!(part, CheckPart::Data { .. });
        // A limit of 0 asks only for the digest, or marks the end of a resync.
        let is_comparison = !matches!(part, CheckPart::Meta { limit: 0, .. });
        if is_comparison && !results.is_gone() {
            self.checks.comparing_until_ms = self.now.boot_ms + COMPARISON_OVER_MS;
        }
        let index = self.sequence_internal(vec![Effect::Check { id, part }]);
        let index = index.ok_or(CheckError::LogFull)?;
        // Many parts of the data are in flight at once, and a sync for each would delay reading the others.
        if !is_data {
            self.sequencer.predictor.now();
        }
        self.checks.running.insert(id, results);
        let at_once = true;
        self.core.tell_commits(at_once);
        Ok(index)
    }

    /// Passes this node's result for a check entry to the node that asked for the check.
    pub(in crate::node) fn on_own_check_result(&mut self, part: Part) {
        let asker = NodeId(part.id >> ASKER_SHIFT);
        if asker == self.config.id {
            self.checks.deliver(asker, part);
        } else {
            self.send([(asker.0, PeerMessage::CheckPart(encode_result(part)))]);
        }
    }
}
