//! The consensus core: raft-rs plus the rules that it lacks. It has no I/O, clock or randomness of its own.
//!
//! A single owner, `node::Node`, feeds the core events and takes its `Output`. The core enforces the order "persist,
//! then send": it holds back each message that must follow a sync until `on_persisted` proves that the sync is done.
//!
//! This file has the state and the entry points. Each submodule adds one group of rules. They share these terms:
//!
//! - *Promise*: a follower that accepts a message from its leader neither votes nor campaigns for one election timeout.
//!   The node is *silent* during that time. The leader's lease rests on these promises (see `raft::lease`).
//! - *State message*: the `NodeState` that each node sends to both peers at least every `STATE_EVERY_MS`. A peer is
//!   *present* while its state messages keep arriving.
//! - *Active role*: the job of serving the file system and running the PBX, which only a leader can take (see
//!   `node::role`). It is not the Raft role that `Core::role` returns. The active role is *suspended* while the node
//!   waits for its lease or its disks. The PBX keeps running for a grace period and is then frozen, which is a *hold*.
//! - *Handed out*: a committed entry is handed out once it has appeared in `Output::committed`.
//!
//! Nodes are named by their Raft ids. Points in time are milliseconds of CLOCK_BOOTTIME.

mod admission;
mod catch_up;
mod delivery;
mod election;
mod leader_exit;
pub(crate) mod merge_appends;
mod outage;
mod output;
mod progress;
mod queries;
mod relay;
mod sections;
pub(crate) mod standby;
mod step;
mod survivor;
mod validation;
mod vip_gate;

pub use admission::Sizes;
pub use delivery::Stall;
pub use leader_exit::Leadership;
pub use standby::Unfit;
pub(crate) use standby::{OwnSpace, PlacementFacts};

use crate::raft::fingerprints::Fingerprints;
use crate::raft::lease::{Lease, Timing};
use crate::raft::memory_log::{MemoryLog, OldEntries, Wanted};
use crate::raft::unclean_start::{Permission, Position, UncleanStart};
use crate::raft::wire::PeerMessage;
use bytes::Bytes;
use holdfast_proto::history::{Span, Stage};
use holdfast_proto::stream;
use holdfast_storage::apply::Committed;
use holdfast_storage::log::{HardState, LogEntry, Synced};
use holdfast_storage::types::{LogIndex, NUMBER_MAX};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{RawNode, StateRole};
use std::collections::{BTreeMap, VecDeque};

/// The priority of a node that reports none.
pub(crate) const DEFAULT_PRIORITY: u32 = 1;
/// A peer counts as present for this long after its last state message.
pub const HERE_MS: u64 = 1500;
/// The longest interval between two state messages.
const STATE_EVERY_MS: u64 = 400;
/// A node with priority 0 may be behind a slow link, where a heartbeat waits for the message before it.
const REMOTE_MESSAGE_MAX: u64 = 64 << 10;
/// The highest term accepted. No cluster gets this far, and raft-rs's arithmetic overflows beyond it. The log can store
/// any term up to this one and a few more.
const TERM_MAX: u64 = NUMBER_MAX / 2;
/// When more bytes than this are unapplied, entries that were handed out leave memory and are read back from the log on
/// demand.
const UNAPPLIED_MAX: u64 = 64 << 20;

/// The settings of the core, which do not change while it runs.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub id: u64,
    /// The Raft ids of the two other nodes.
    pub peers: Vec<u64>,
    pub election_ticks: u32,
    pub heartbeat_ticks: u32,
    pub lease_ms: u64,
    /// A promise made to a leader before this start may last this many ticks, so the node neither votes nor campaigns
    /// until then. It is at least `election_ticks`.
    pub silent_ticks: u32,
    /// How long two nodes wait for the third after an unclean shutdown (see `raft::unclean_start`).
    pub unclean_wait_ms: u64,
    /// A value that is unique to this start. It seeds the election timeouts and tells starts apart.
    pub seed: u64,
    pub sizes: Sizes,
}

/// The state that recovery found on disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct CoreStart {
    pub hard_state: HardState,
    /// The last index of the log.
    pub last: LogIndex,
    /// Redo starts after this index.
    pub checkpoint: LogIndex,
    /// An index that is known to be committed. It covers everything that was ever applied here.
    pub committed: LogIndex,
    /// True if the previous run ended with a clean shutdown, so that the log has everything that the node received.
    pub clean: bool,
}

/// Data that the owner must write and sync, in order, before it calls `Core::on_persisted`.
#[derive(Clone, Debug, PartialEq)]
pub struct Persist {
    /// The number of the raft-rs `Ready` that the data comes from. The owner passes it back in `Persisted`.
    pub number: u64,
    pub hard_state: Option<HardState>,
    pub entries: Vec<LogEntry>,
}

/// Proves that every `Persist` up to a number is on stable storage. Only a sync of the log yields the `Synced` for it.
#[derive(Clone, Copy, Debug)]
pub struct Persisted {
    number: u64,
    synced: Synced,
}

impl Persisted {
    pub fn new(number: u64, synced: Synced) -> Self {
        Self { number, synced }
    }
}

/// The work that the core asks its owner to do.
#[derive(Default, Debug)]
pub struct Output {
    /// The messages that may be sent at once, each with the Raft id of its receiver.
    pub send: Vec<(u64, PeerMessage)>,
    pub persist: Vec<Persist>,
    /// The entries that are committed and durable on this node, in log order.
    pub committed: Vec<Committed>,
    /// Entries that the owner must read outside the loop and pass to `Core::fetched`.
    pub fetch: Vec<Wanted>,
    /// The reason why committed entries cannot be read. No more entries are handed out after that.
    pub broken: Option<String>,
    /// True if there is more output. The owner should ask again as soon as its other work has had a turn.
    pub more: bool,
}

/// The messages of one raft-rs `Ready` that wait for its sync and for all earlier syncs.
struct Held {
    number: u64,
    needs_sync: bool,
    messages: Vec<Message>,
}

/// The part of a leader's heartbeat that the response must echo.
#[derive(Clone, Copy, Debug, Default)]
struct Heartbeat {
    term: u64,
    /// The send time, by the leader's clock.
    sent_at_ms: u64,
}

/// What this node knows about one of its peers.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The peer's last state message. It is cleared when the connection is lost.
    pub state: Option<stream::NodeState>,
    /// When the peer's last state message arrived.
    pub heard_ms: u64,
    /// True if this node's own connection to the peer is up, so that both directions work.
    reached: bool,
    /// The last heartbeat that was accepted from the peer.
    heartbeat: Heartbeat,
    /// The term and the index up to which the peer has received this node's entries.
    received: Position,
    delivery: delivery::Delivery,
    /// The peer needs no entry up to this index, as it last reported. This outlasts the connection.
    stored: u64,
    /// The timers that the peer reported last.
    timing: Timing,
    /// The log index at which the peer's last resync ended, or zero.
    joined: u64,
    /// The last term that the peer is known to have led. It outlasts the connection.
    led: Option<Leadership>,
    /// The peer's last handover: the term in which it gave up the role, and whether its agent released the VIP.
    pub handover: Option<stream::Handover>,
    /// When `handover` arrived.
    handover_heard_ms: u64,
    /// How many entries the peer had confirmed as durable but lacked after a restart, and the BOOTTIME at which that
    /// was detected.
    pub forgot: Option<(u64, u64)>,
}

impl Peer {
    /// Returns the index up to which the peer has received this node's entries of `term`, or zero.
    fn received_in(&self, term: u64) -> u64 {
        if self.received.term == term {
            self.received.index
        } else {
            0
        }
    }
}

/// The consensus state of one node: the Raft core, not vip-agent's. `O` reads the log entries that are only on disk.
///
/// The owner supplies many of the fields that are sent to the peers. `node::Node` sets them all in `node::advertise`.
pub struct Core<O: OldEntries> {
    /// The raft-rs state machine. Its storage, `node.store()`, is the in-memory log.
    node: RawNode<MemoryLog<O>>,
    config: CoreConfig,
    /// The state of the generator that draws the election timeouts.
    random: u64,
    lease: Lease,
    vip_gate: vip_gate::VipGate,
    /// The election rules that apply after an unclean shutdown, until this node has caught up or is elected.
    unclean_start: Option<UncleanStart>,
    /// The BOOTTIME at which an election was decided by the durable logs alone. Some received entries may be missing.
    durable_alone_ms: Option<u64>,
    /// The BOOTTIME at which all three nodes held an election after more than one of them had crashed. Entries that
    /// were only in their memory are lost.
    crashed_together_ms: Option<u64>,
    /// The permission under which this node last started to ask for votes.
    campaign_permission: Permission,
    /// The messages that wait for a sync of the log, oldest first.
    held: VecDeque<Held>,
    /// True if the leader needs no early `Received` message for the entries it sent. It is answered after the sync.
    synced_only: bool,
    /// A term, and the index up to which appends have shown this log to match that term's leader.
    matches_leader: Position,
    /// The last index up to which the appends since the previous `Ready` were found to fit this log.
    compared_until: u64,
    /// Identifies the entries of this log, so that a fork from a peer's log is detected.
    pub(crate) fingerprints: Fingerprints,
    section: sections::Section,
    /// A hard state that is not part of any `Persist` yet.
    unsaved_hard_state: Option<HardState>,
    /// The newest term that is on stable storage.
    persisted_term: u64,
    /// The number and the term of each `Persist` that has a hard state and is not synced yet, oldest first.
    saving_terms: VecDeque<(u64, u64)>,
    peers: BTreeMap<u64, Peer>,
    now_ms: u64,
    ticks: u64,
    /// The node neither votes nor campaigns before this tick, because a leader's lease may still be valid.
    silent_until_tick: u64,
    /// The end of the silence that covers the promises made before this start. Nothing shortens it.
    silent_after_start_tick: u64,
    followed: Option<outage::Followed>,
    /// The time of the last message from any peer.
    contact_ms: u64,
    /// The last term that this node has led since its start.
    led_term: u64,
    exited: Option<leader_exit::Exited>,
    /// How much the kernel speeds up this node's clocks, in parts per million.
    fast_ppm: u64,
    /// The term, role and leader for which the election timeout was drawn.
    timeout_drawn_for: (u64, StateRole, u64),
    /// The randomized election timeout, in ticks.
    election_timeout_ticks: usize,
    /// The last state message that was sent.
    sent_state: stream::NodeState,
    /// When `sent_state` was sent. Setting this to zero makes the next state message due.
    state_sent_ms: u64,
    /// The index of the first entry of the term that this node leads.
    own_term_first_index: Option<u64>,
    /// The commit index at the last tick.
    committed_at_last_tick: u64,
    /// The time of the last tick at which the commit index had advanced.
    committed_at_ms: u64,
    /// The highest index at which reading the log for a peer failed. A peer that needs entries up to it is resynced.
    unreadable_at: u64,
    throttle: catch_up::Throttle,
    /// The last index when an active role of this leadership ended. The next role plans on top of those entries.
    role_ended_at_index: u64,
    transfer: Option<Transfer>,
    /// A term in which this node campaigned because the previous leader asked it to.
    asked_to_lead_term: u64,
    /// When this node last became the leader.
    elected_ms: u64,
    /// The last term during which this node had an active role.
    role_term: u64,
    quorum: survivor::Quorum,
    /// The first term with a leader since this node last heard no peer for a long time, or 0.
    quorum_since_term: u64,
    /// True while a lone node must not begin to serve, because another side may have a better claim.
    pub(crate) has_rival: bool,
    pub(crate) placement: PlacementFacts,
    /// The time at which this node started.
    started_ms: u64,
    /// The bytes that entries may use in the log, excluding the space reserved for votes.
    pub log_room: u64,
    /// The bytes of entries that were accepted but are not in `node.store()` yet.
    stepped_bytes: u64,
    /// True if entries were refused because the log had no room.
    is_log_full: bool,
    /// True while this node's active role waits for the lease to be renewed.
    pub suspended: bool,
    /// A suspended role lasts for `grace_ms` plus `hold_ms`. After that there is no PBX that an election could disturb.
    pub grace_ms: u64,
    pub(crate) hold_ms: u64,
    /// True while this node's disk does not respond. It is reported to the peers.
    pub(crate) disk_stalled: bool,
    /// Since when only a peer's suspended role has kept this node from campaigning.
    yields_since_ms: Option<u64>,
    /// True if the cluster is known to have had a file system.
    pub data_elsewhere: bool,
    /// True while this store is empty and no connected peer has the data.
    pub(crate) may_bootstrap: bool,
    /// True until both peers have shown an empty store.
    pub(crate) peer_may_have_data: bool,
    /// This field and the next two are sent to the peers. `NodeState` in `stream.proto` describes them.
    pub(crate) bootstrap_confirmed: bool,
    pub(crate) stage: Stage,
    pub(crate) tip: Option<Span>,
    /// Identifies this node's file system (see `node::history::lineage`). It is zero if there is none yet.
    pub history: u64,
    /// The last index that is applied to the store.
    pub applied: u64,
    /// The time at which this node last heard a leader or was the leader.
    pub leader_heard_ms: u64,
    /// The time at which this node last stopped following and began to campaign.
    pub campaign_ms: u64,
}

/// A transfer of the leadership that this node has begun.
#[derive(Clone, Copy, Debug)]
struct Transfer {
    since_tick: u64,
}

impl<O: OldEntries> Core<O> {
    /// Builds the core from the state that recovery found. The node starts as a follower that knows no leader.
    pub fn new(config: CoreConfig, start: CoreStart, old: O, now_ms: u64) -> Result<Self, raft::Error> {
        let voters = std::iter::once(config.id).chain(config.peers.iter().copied()).collect();
        // The stored commit index can be out of date, because a change of only that index is not synced.
        let commit = start.hard_state.commit.max(start.committed).max(start.checkpoint);
        let hard_state = HardState {
            commit,
            ..start.hard_state
        };
        let mut log = MemoryLog::new(old, hard_state, start.last, voters, config.sizes.kept_max as usize);
        log.handed_out = start.checkpoint.0;
        let election_ticks = config.election_ticks as usize;
        let raft_config = raft::Config {
            id: config.id,
            election_tick: election_ticks,
            heartbeat_tick: config.heartbeat_ticks as usize,
            min_election_tick: election_ticks,
            max_election_tick: election_ticks + step::timeout_spread_ticks(election_ticks) + 1,
            applied: start.checkpoint.0,
            max_size_per_msg: config.sizes.message_max,
            max_inflight_msgs: 1024,
            check_quorum: true,
            pre_vote: true,
            // Followers answer no requests, so they may learn of a commit with the next entries or the next heartbeat.
            skip_bcast_commit: true,
            max_uncommitted_size: config.sizes.uncommitted_max,
            max_committed_size_per_ready: 8 << 20,
            ..raft::Config::default()
        };
        let node = RawNode::new(&raft_config, log, &slog::Logger::root(slog::Discard, slog::o!()))?;

        // After an unclean shutdown, the node may have lost entries that it had confirmed as received.
        let unclean_start = (!start.clean).then(|| UncleanStart::new(config.unclean_wait_ms));
        // At a restart raft-rs forgets which leader it followed, but that leader's lease may still be valid. A store
        // that has never seen a term has not followed any leader.
        let silent_until_tick = if hard_state.term.0 == 0 {
            0
        } else {
            u64::from(config.silent_ticks) + 1
        };
        Ok(Self {
            node,
            random: config.seed | 1,
            lease: Lease::new(config.lease_ms),
            vip_gate: vip_gate::VipGate::new(silent_until_tick, now_ms),
            unclean_start,
            durable_alone_ms: None,
            crashed_together_ms: None,
            campaign_permission: Permission::All,
            held: VecDeque::new(),
            synced_only: false,
            matches_leader: Position::default(),
            compared_until: 0,
            fingerprints: Fingerprints::default(),
            section: sections::Section::Empty,
            unsaved_hard_state: None,
            persisted_term: hard_state.term.0,
            saving_terms: VecDeque::new(),
            peers: config.peers.iter().map(|id| (*id, Peer::default())).collect(),
            now_ms,
            ticks: 0,
            silent_until_tick,
            silent_after_start_tick: silent_until_tick,
            followed: None,
            contact_ms: now_ms,
            led_term: 0,
            exited: None,
            fast_ppm: 0,
            timeout_drawn_for: (u64::MAX, StateRole::Follower, 0),
            election_timeout_ticks: election_ticks,
            sent_state: stream::NodeState::default(),
            state_sent_ms: 0,
            own_term_first_index: None,
            committed_at_last_tick: 0,
            committed_at_ms: 0,
            unreadable_at: 0,
            throttle: catch_up::Throttle::default(),
            role_ended_at_index: 0,
            transfer: None,
            asked_to_lead_term: 0,
            elected_ms: 0,
            role_term: 0,
            quorum: survivor::Quorum::Normal,
            quorum_since_term: 0,
            has_rival: false,
            placement: PlacementFacts::default(),
            started_ms: now_ms,
            log_room: u64::MAX,
            stepped_bytes: 0,
            is_log_full: false,
            suspended: false,
            grace_ms: 0,
            hold_ms: 0,
            disk_stalled: false,
            yields_since_ms: None,
            data_elsewhere: false,
            peer_may_have_data: false,
            may_bootstrap: false,
            bootstrap_confirmed: false,
            stage: Stage::Unknown,
            tip: None,
            history: 0,
            applied: start.checkpoint.0,
            leader_heard_ms: now_ms,
            campaign_ms: 0,
            config,
        })
    }

    /// Advances by one tick of CLOCK_BOOTTIME. After a stall the owner delivers one tick, not all the missed ones.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.ticks += 1;
        self.vip_gate.tick(self.ticks, now_ms);
        if self.committed() > self.committed_at_last_tick {
            self.committed_at_last_tick = self.committed();
            self.committed_at_ms = now_ms;
        }

        // Update the timers first, because `may_campaign` below depends on them.
        let present_peers = self.present_peer_positions().len();
        if let Some(unclean_start) = &mut self.unclean_start {
            unclean_start.observe(now_ms, present_peers);
        }
        self.note_yielding();
        self.note_quorum();

        // raft-rs starts a campaign from its own tick, so a node that may not campaign must not pass the tick on.
        if self.is_leader() {
            self.leader_heard_ms = now_ms;
            // An expired lease ends the section of the term, as a lost connection does (see `sections`).
            if self.lease.until_ms() <= now_ms {
                self.end_section();
            }
            self.node.tick();
            self.renew_own_lease();
            self.observe_delivery();
            self.give_up_failed_transfer();
        } else if self.may_campaign() {
            let before = self.role();
            self.node.tick();
            if self.role() != StateRole::Follower {
                self.campaign_permission = self.permits(self.position());
                if before == StateRole::Follower {
                    self.campaign_ms = now_ms;
                }
            }
        } else {
            // The promise to the last leader must still expire. Otherwise this node could never vote again.
            let elapsed = &mut self.node.raft.election_elapsed;
            *elapsed = (*elapsed + 1).min(self.config.election_ticks as usize);
            self.forget_silent_leader();
        }
        self.after_step();
        self.campaign_early();
    }

    /// Records that the kernel slews this node's clocks by `ppm` parts per million; a negative value means slower. The
    /// slew can reach one twelfth, which is far more than the drift that leases and promises allow for.
    pub fn clocks_run(&mut self, ppm: i64) {
        self.fast_ppm = ppm.max(0).cast_unsigned();
        self.lease.slow_ppm = (-ppm).max(0).cast_unsigned();
    }

    /// Handles a message from a peer whose identity the connection has verified.
    pub fn message(&mut self, from: u64, message: PeerMessage, now_ms: u64) {
        self.now_ms = now_ms;
        self.note_quorum();
        self.note_contact();
        match message {
            PeerMessage::Raft(raft) if raft.message.from == from => self.on_raft_message(raft),
            // The message names another sender than the peer that the connection has verified.
            PeerMessage::Raft(_) => {}
            // The peer confirms entries that this node does not have, so they come from a forked log. The confirmation
            // must not count later, when this log has grown as long.
            PeerMessage::Received(received) if received.index > self.last() => {}
            PeerMessage::Received(received) => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.received = peer.received.max(Position {
                        term: received.term,
                        index: received.index,
                    });
                }
            }
            PeerMessage::State(state) => self.on_peer_state(from, &state),
            PeerMessage::Handover(handover) => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.handover = Some(handover);
                    peer.handover_heard_ms = now_ms;
                }
            }
            PeerMessage::SyncNow(sync) => self.synced_only = sync.synced_only,
            // The owner handles the results of checks.
            PeerMessage::CheckPart(_) => {}
        }
        self.step_down_if_reverted(from);
    }

    /// Records a peer's state message, and corrects what raft-rs assumes about that peer's log.
    fn on_peer_state(&mut self, from: u64, state: &stream::NodeState) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        // This is the first state of a connection, or of a new start of the peer.
        let is_first_state = peer.state.is_none_or(|known| known.boot != state.boot);
        peer.state = Some(*state);
        peer.stored = state.stored.max(state.applied);
        peer.heard_ms = self.now_ms;
        if state.leader == from {
            // A leader's log ends with an entry of its own term.
            peer.led = peer.led.max(Some(Leadership {
                term: state.last_term,
                boot: state.boot,
            }));
        }

        // The peer may have lost entries while it was away, so its earlier confirmations are checked.
        if is_first_state {
            self.verify_progress(from, state);
            self.on_peer_returned();
        }
        self.skip_unavailable_entries(from, state.last_index);
        if state.priority == Some(0) {
            self.node.raft.max_msg_size = self.config.sizes.message_max.min(REMOTE_MESSAGE_MAX);
        }
    }

    /// Sets whether followers are told of each commit at once. That is needed while a caller waits for them to apply.
    pub fn tell_commits(&mut self, at_once: bool) {
        self.node.skip_bcast_commit(!at_once);
    }

    /// Records a peer's timers and the index at which its last resync ended, as reported in the handshake.
    pub fn on_handshake(&mut self, peer: u64, timing: Timing, joined: u64) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.timing = timing;
            known.joined = joined;
        }
        // The peer's answers on its previous connection may be lost.
        self.on_new_connection();
    }

    /// Records that this node's connection to a peer is up.
    pub fn reached(&mut self, peer: u64) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.reached = true;
            // Send the state at once. The peer has forgotten it, and needs it to decide whether this node may campaign.
            self.state_sent_ms = 0;
        }
        self.on_new_connection();
    }

    /// Records that the connection to a peer is lost.
    pub fn lost(&mut self, peer: u64) {
        if let Some(known) = self.peers.get_mut(&peer) {
            known.state = None;
            if std::mem::take(&mut known.reached) {
                self.end_section();
            }
        }
        if self.is_leader() {
            self.node.report_unreachable(peer);
        }
    }

    /// Records a sync of the log, and returns the messages that waited for it.
    pub fn on_persisted(&mut self, proof: Persisted) -> Vec<(u64, PeerMessage)> {
        let released = self.release_held(proof.number);
        let synced = proof.synced.index();
        assert!(
            self.durable() <= synced.0,
            "entry {} counts as durable, but the log is synced only up to {synced}",
            self.durable()
        );
        released
    }

    /// Treats every `Persist` up to this number as being on stable storage, and returns the messages that waited for
    /// them.
    pub fn release_held(&mut self, number: u64) -> Vec<(u64, PeerMessage)> {
        while self
            .saving_terms
            .front()
            .is_some_and(|(saving_number, _)| *saving_number <= number)
        {
            self.persisted_term = self.saving_terms.pop_front().map_or(0, |(_, term)| term);
        }

        // Release the messages in order. A `Ready` that needs no sync of its own still waits for the earlier ones.
        let mut released = Vec::new();
        let mut last = None;
        while self
            .held
            .front()
            .is_some_and(|held| held.number <= number || !held.needs_sync)
        {
            let Some(held) = self.held.pop_front() else { break };
            last = Some(held.number);
            released.extend(held.messages);
        }
        if let Some(last) = last {
            self.node.on_persist_ready(last);
        }

        // This comes after `on_persist_ready`, which has advanced the durable index. The rules for an unclean shutdown
        // end once this node has durably caught up with its leader.
        if let Some(unclean_start) = &mut self.unclean_start {
            // Only entries known to be the leader's count, because the end of this log may be from a term that lost.
            let term = self.node.raft.term;
            let durable = self.node.raft.raft_log.persisted;
            unclean_start.holds(term, durable.min(self.node.raft.raft_log.committed));
            for message in released
                .iter()
                .filter(|message| message.msg_type == MessageType::MsgAppendResponse && !message.reject)
            {
                unclean_start.holds(message.term, message.index.min(durable));
            }
            if unclean_start.is_cured(term) {
                self.unclean_start = None;
            }
        }
        let released = Self::merge_append_responses(released);
        released.into_iter().map(|message| self.outgoing(message)).collect()
    }

    /// Records that the active role has ended. If this node stays leader, everything that the role sequenced is applied
    /// before the next role starts.
    pub fn role_ended(&mut self) {
        self.role_ended_at_index = self.last();
    }

    /// Records that the entries up to `index` are applied to the store.
    pub fn applied_to(&mut self, index: LogIndex) {
        self.applied = index.0;
        if index.0 > self.node.raft.raft_log.applied() {
            self.node.advance_apply_to(index.0);
        }
        let durable = self.durable();
        let replicated = self.replicated_to_near_peers();
        self.node.mut_store().release(index.0.min(durable), replicated);
    }

    /// Frees unapplied entries when applying is stalled. The apply worker then reads them from the log.
    pub(super) fn release_unapplied(&mut self) {
        if self.node.store().bytes_after(self.applied) > UNAPPLIED_MAX {
            let handed_out = self.node.store().handed_out.min(self.durable());
            let replicated = self.replicated_to_near_peers();
            self.node.mut_store().release(handed_out, replicated);
        }
    }

    /// Appends an entry to the log if this node leads and has room, and returns the index that Raft assigned. A
    /// proposal is never forwarded to another node.
    pub fn propose(&mut self, data: Bytes) -> Option<LogIndex> {
        if !self.begin_section_if_ended() {
            return None;
        }
        let index = self.append_entry(data)?;
        self.section = sections::Section::Open;
        Some(index)
    }

    /// Appends an entry if this node leads and the log has room for it.
    fn append_entry(&mut self, data: Bytes) -> Option<LogIndex> {
        if !self.is_leader() || !self.may_propose(data.len()) {
            return None;
        }
        self.append_without_admission(data)
    }

    /// Proposes an entry without checking for room. Returns `None` if raft-rs drops the proposal.
    fn append_without_admission(&mut self, data: Bytes) -> Option<LogIndex> {
        let before = self.node.raft.raft_log.last_index();
        let mut entry = Entry::default();
        entry.data = data;
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.config.id;
        message.entries = vec![entry].into();
        self.node.raft.step(message).ok()?;
        let index = self.node.raft.raft_log.last_index();
        (index == before + 1).then_some(LogIndex(index))
    }

    /// Gives up the leadership without naming a successor. The peers elect one when their promises have expired.
    pub(crate) fn step_down(&mut self) {
        let term = self.term();
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.after_step();
    }

    /// Transfers the leadership to a peer. The lease ends first and is not renewed in this term, because the peer's
    /// forced election ignores the promises made to this node, whenever it takes place.
    pub fn transfer(&mut self, to: u64, handover: &stream::Handover) -> Vec<(u64, PeerMessage)> {
        if !self.is_leader() || self.transfer.is_some() {
            return Vec::new();
        }
        self.lease.end();
        // While this node is silent, only the peer's forced election can succeed, and its winner knows that it must
        // wait (`address_wait_ms`).
        self.keep_silent();
        self.transfer = Some(Transfer { since_tick: self.ticks });
        self.node.transfer_leader(to);
        self.peers
            .keys()
            .map(|peer| (*peer, PeerMessage::Handover(handover.clone())))
            .collect()
    }
}
