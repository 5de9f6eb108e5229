//! The receiving side of a resync, as a state machine. A driver carries out each [`Action`] and passes back an
//! [`Event`].
//!
//! The receiver asks its peers in turn until one agrees to be the source. It then makes a *pass*:
//!
//! 1. The source sends a hash for each *piece*, which is a range of metadata keys.
//! 2. For a piece that differs, the receiver fetches the keys, and then the blocks that it lacks.
//! 3. After the last piece, it fetches the hashes of the source's log entries.
//! 4. It asks the source to end the resync, and learns where it continues in the log.
//!
//! After any interruption it begins another pass, which transfers only what still differs.

use super::room::RESERVE_SHARE_TO_REMOVE;
use super::{Failure, OldState, ResyncError, Room, ancestry, begin_request, size_of_source};
use crate::NodeId;
use crate::integrity::Trust;
use crate::node::disk_health::FULL_PATIENCE_MS;
use crate::node::lineage_files::stored_relations;
use crate::node::span;
use crate::raft::fingerprints::Fingerprints;
use bytes::Bytes;
use holdfast_proto::copy::{
    self as proto, BeginRequest, Begun, BlocksAnswer, BlocksRequest, EndRequest, Ended, KeysAnswer, KeysRequest,
    PiecesRequest,
};
use holdfast_storage::disk::Disk;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::key::is_replicated;
use holdfast_storage::resync::{Blocks, Joint, Origin, Piece, Target, Wanted};
use holdfast_storage::store::entry_hashes;
use holdfast_storage::store::size::Size;
use holdfast_storage::types::{Ino, LogIndex, Term};
use std::collections::VecDeque;
use std::ops::Range;

const RETRY_MS: u64 = 1_000;
/// The interval at which a full disk is checked for free space.
const ROOM_EVERY_MS: u64 = 5_000;
/// While the disk stays full, the pause before the next pass doubles up to this limit. Such a pass only shows whether
/// the source has shrunk, and it costs the source time too.
const ROOM_PAUSE_MS_MAX: u64 = 600_000;
/// The most blocks in one request, which bounds what is in flight.
const BLOCKS_AT_ONCE: u64 = 64 << 10;
/// No valid index or term comes near this.
const NUMBER_MAX: u64 = 1 << 62;

/// What the driver does next. It passes the result to `Receiver::step`.
pub enum Action {
    /// Call `Begin` on this peer and drop any open stream. All requests until the next `Begin` go to this peer.
    Begin(NodeId, BeginRequest),
    /// Read the next piece, opening the stream first if it is not open.
    NextPiece(PiecesRequest),
    Keys(KeysRequest),
    /// Open a stream of blocks and read its first message.
    Blocks(BlocksRequest),
    NextBlocks,
    End(EndRequest),
    /// Wait for this many milliseconds, then pass `Event::Ready`.
    Wait(u64),
    /// The store is complete. Call [`super::finish()`].
    Finish(Joint),
}

pub enum Event {
    /// The resync starts, or a wait is over.
    Ready,
    Begun(Begun),
    /// The next message of a stream, or `None` at its end.
    Piece(Option<proto::Piece>),
    Keys(KeysAnswer),
    Blocks(Option<BlocksAnswer>),
    Ended(Ended),
    /// The request was refused or not answered.
    Failed(ResyncError),
}

/// What a step has achieved, for status and the log.
pub enum Progress {
    PassBegan {
        source: NodeId,
        keys: u64,
        inodes: u64,
    },
    /// This many more keys now equal the source's, and the pass continues at the key `to`.
    Compared {
        keys: u64,
        to: Bytes,
    },
    /// The total bytes that have arrived so far.
    Received(u64),
    Interrupted(Vec<Failure>),
}

pub struct Receiver<D: Disk> {
    id: NodeId,
    disk: D,
    /// Bytes that stay free on the disk, as on any node.
    reserve: u64,
    /// The peers that may be the source. The driver keeps this current.
    pub peers: Vec<NodeId>,
    state: State,
    /// How long to wait before the next pass if the disk is full.
    room_pause_ms: u64,
    /// How long the resync has waited since the disk last had room.
    short_for_ms: u64,
    progress: Vec<Progress>,
}

/// What the receiver waits for: nothing, free space, a peer's answer to `Begin`, or the next answer of a pass.
enum State {
    Idle,
    WaitingForRoom { left_ms: u64 },
    Asking { peer: NodeId, refusals: Vec<Failure> },
    Passing(Box<Pass>),
}

struct Pass {
    source: NodeId,
    session: u64,
    history: u64,
    source_size: Option<Size>,
    /// The piece that was received last.
    piece: Option<Piece>,
    /// The key at which the current or next request for this piece's keys begins. It is `None` if no more keys of the
    /// piece are needed.
    keys_from: Option<Bytes>,
    /// The key at which the current request for the log entries' hashes began. It is `None` until the last piece is
    /// done.
    hashes_from: Option<Bytes>,
    /// The blocks that have yet to be requested.
    wanted: VecDeque<Wanted>,
    missing: Missing,
    /// True if some blocks were skipped for lack of room, so this pass cannot be the last.
    has_skipped: bool,
}

impl Pass {
    fn ask_for_hashes(&mut self, from: Bytes) -> Action {
        self.hashes_from = Some(from.clone());
        let session = self.session;
        let to = Bytes::new();
        Action::Keys(KeysRequest { session, from, to })
    }

    /// Adds an answer with hashes of the source's log entries to `pages`, and returns the next request. With these
    /// hashes, this node can recognise a fork of the third node's log.
    fn take_hashes(&mut self, pages: &mut Vec<(Bytes, Bytes)>, answer: KeysAnswer) -> Result<Action, Stop> {
        let are_hashes = answer
            .pairs
            .iter()
            .all(|pair| pair.key.starts_with(entry_hashes::PREFIX));
        require(are_hashes)?;
        pages.extend(answer.pairs.into_iter().map(|pair| (pair.key, pair.value)));
        if !answer.more {
            return Ok(Action::End(EndRequest { session: self.session }));
        }
        require(Some(&answer.next) > self.hashes_from.as_ref())?;
        Ok(self.ask_for_hashes(answer.next))
    }
}

/// Why a pass cannot continue.
enum Stop {
    Retry(ResyncError),
    NoRoom,
    /// The local disk has failed.
    Fatal(StoreError),
}

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Garbled { .. } => Self::Retry(ResyncError::Reported(error.to_string())),
            StoreError::NoRoom => Self::NoRoom,
            error => Self::Fatal(error),
        }
    }
}

/// Interrupts the pass unless the source's answer is valid.
fn require(is_valid: bool) -> Result<(), Stop> {
    is_valid.then_some(()).ok_or(Stop::Retry(ResyncError::BadAnswer))
}

impl<D: Disk> Receiver<D> {
    /// `disk` must be the disk of the `Target` that is passed to each step.
    pub fn new(id: NodeId, disk: D, reserve: u64) -> Self {
        Self {
            id,
            disk,
            reserve,
            peers: Vec::new(),
            state: State::Idle,
            room_pause_ms: FULL_PATIENCE_MS,
            short_for_ms: 0,
            progress: Vec::new(),
        }
    }

    pub fn take_progress(&mut self) -> Vec<Progress> {
        std::mem::take(&mut self.progress)
    }

    /// Handles the result of the previous action, and returns the next one. An error is a failure of the local disk,
    /// after which the process must end.
    pub fn step(&mut self, target: &mut Target<D, impl Meta>, event: Event) -> Result<Action, StoreError> {
        match std::mem::replace(&mut self.state, State::Idle) {
            State::Idle => self.ask_next(target, None, Vec::new()),
            State::WaitingForRoom { left_ms } => self.check_for_room(target, left_ms),
            State::Asking { peer, mut refusals } => match self.begin(target, peer, event) {
                Ok(begun) => Ok(self.begin_pass(peer, &begun)),
                Err(Stop::Fatal(error)) => Err(error),
                Err(Stop::NoRoom) => self.on_full_disk(target, None),
                // One peer's refusal, or its unsuitable data, must not keep the other from being asked.
                Err(Stop::Retry(error)) => {
                    refusals.push(Failure { node: peer, error });
                    self.ask_next(target, Some(peer), refusals)
                }
            },
            State::Passing(mut pass) => match self.continue_pass(target, &mut pass, event) {
                Ok(Some(action)) => {
                    self.state = State::Passing(pass);
                    Ok(action)
                }
                Ok(None) => self.ask_next(target, None, Vec::new()),
                Err(Stop::Fatal(error)) => Err(error),
                Err(Stop::Retry(error)) => {
                    target.settled();
                    let node = pass.source;
                    self.progress.push(Progress::Interrupted(vec![Failure { node, error }]));
                    Ok(Action::Wait(RETRY_MS))
                }
                Err(Stop::NoRoom) => {
                    target.settled();
                    self.on_full_disk(target, pass.source_size)
                }
            },
        }
    }

    /// Asks the peer with the next higher id than `after` to be the source. When all have refused, it reports their
    /// reasons and waits.
    fn ask_next(
        &mut self,
        target: &Target<D, impl Meta>,
        after: Option<NodeId>,
        refusals: Vec<Failure>,
    ) -> Result<Action, StoreError> {
        let Some(peer) = self.peers.iter().copied().filter(|peer| Some(*peer) > after).min() else {
            self.progress.push(Progress::Interrupted(refusals));
            return Ok(Action::Wait(RETRY_MS));
        };
        self.state = State::Asking { peer, refusals };
        let request = BeginRequest {
            span_ends: ancestry::span_ends(&target.ancestry()?),
            ..begin_request(target.given_up(), true)
        };
        Ok(Action::Begin(peer, request))
    }

    /// Checks a peer's answer to `Begin`, and accepts the peer as the source. After that, its data may be on this disk.
    fn begin(&self, target: &mut Target<D, impl Meta>, source: NodeId, event: Event) -> Result<Begun, Stop> {
        let begun = match event {
            Event::Begun(begun) if begun.checkpoint < NUMBER_MAX => begun,
            Event::Failed(error) => return Err(Stop::Retry(error)),
            _ => return Err(Stop::Retry(ResyncError::BadAnswer)),
        };
        let origin = Origin {
            history: begun.history,
            succeeds: &begun.succeeds,
            checkpoint: LogIndex(begun.checkpoint),
        };
        // Check that no committed entry is lost before anything is overwritten. The offer was checked too, but the
        // source may have changed since.
        let history = target.history()?;
        let ancestry = target.ancestry()?;
        let hashes = target.hashes()?;
        let record = stored_relations(&self.disk, &target.given_up().store)?.remove(&source.0);
        let relation = record.unwrap_or_default().relation;
        ancestry::check(history, &ancestry, &begun, relation).map_err(Stop::Retry)?;
        ancestry::check_log(history, &Fingerprints { ancestry, hashes }, &begun).map_err(Stop::Retry)?;
        if !target.begin_from(origin)? {
            return Err(Stop::Retry(ResyncError::OtherHistory));
        }
        target.source_ancestry = ancestry::of_source(&begun);
        Ok(begun)
    }

    fn begin_pass(&mut self, source: NodeId, begun: &Begun) -> Action {
        let Begun {
            session, keys, inodes, ..
        } = *begun;
        self.progress.push(Progress::PassBegan { source, keys, inodes });
        self.state = State::Passing(Box::new(Pass {
            source,
            session,
            history: begun.history,
            source_size: size_of_source(begun),
            piece: None,
            keys_from: None,
            hashes_from: None,
            wanted: VecDeque::new(),
            missing: Missing(VecDeque::new()),
            has_skipped: false,
        }));
        Action::NextPiece(PiecesRequest { session })
    }

    /// Handles a pass that has stopped for lack of room. It gives the kept state up if [`Room`] allows that. Otherwise
    /// it reports how much room is missing, and waits.
    fn on_full_disk(&mut self, target: &Target<D, impl Meta>, source: Option<Size>) -> Result<Action, StoreError> {
        let room = Room {
            space: target.space()?,
            reserve: self.reserve,
            own: target.size()?,
            kept: target.kept_size()?,
            source,
        };
        // Without a kept state there is nothing to give up, however long the disk has been full.
        let short_for_ms = target.kept_record().map_or(0, |_| self.short_for_ms);
        let error = match room.decide(short_for_ms) {
            Ok(OldState::Keep) => return Ok(Action::Wait(RETRY_MS)),
            Ok(OldState::GiveUp) => return target.give_up_kept_state().map(|()| Action::Wait(RETRY_MS)),
            Err(error) => error,
        };
        let node = self.id;
        self.progress.push(Progress::Interrupted(vec![Failure { node, error }]));
        let left_ms = self.room_pause_ms;
        self.room_pause_ms = (2 * left_ms).min(ROOM_PAUSE_MS_MAX);
        self.state = State::WaitingForRoom { left_ms };
        Ok(Action::Wait(ROOM_EVERY_MS))
    }

    /// Begins the next pass if the disk has room again or the pause is over. Otherwise it keeps waiting.
    fn check_for_room(&mut self, target: &Target<D, impl Meta>, left_ms: u64) -> Result<Action, StoreError> {
        let left_ms = left_ms.saturating_sub(ROOM_EVERY_MS);
        self.short_for_ms += ROOM_EVERY_MS;
        // If the free space is unknown, the next pass reports why.
        if has_room(target, self.reserve).unwrap_or(true) {
            self.room_pause_ms = FULL_PATIENCE_MS;
            self.short_for_ms = 0;
        } else if left_ms > 0 {
            self.state = State::WaitingForRoom { left_ms };
            return Ok(Action::Wait(ROOM_EVERY_MS));
        }
        self.ask_next(target, None, Vec::new())
    }

    /// Handles one answer of the source, and returns the next action. Returns `None` if another pass follows at once.
    fn continue_pass(
        &mut self,
        target: &mut Target<D, impl Meta>,
        pass: &mut Pass,
        event: Event,
    ) -> Result<Option<Action>, Stop> {
        match event {
            Event::Piece(Some(piece)) => {
                let piece = Piece {
                    hash: (piece.hash.as_ref().try_into()).map_err(|_| Stop::Retry(ResyncError::BadAnswer))?,
                    from: piece.from,
                    to: piece.to,
                    keys: piece.keys,
                };
                pass.keys_from = (!target.has(&piece)?).then(|| piece.from.clone());
                pass.piece = Some(piece);
            }
            Event::Keys(answer) if pass.hashes_from.is_some() => {
                return pass.take_hashes(&mut target.source_hashes, answer).map(Some);
            }
            Event::Keys(answer) => self.take_keys(target, pass, answer)?,
            Event::Blocks(Some(answer)) => {
                self.take_blocks(target, pass, answer)?;
                return Ok(Some(Action::NextBlocks));
            }
            Event::Blocks(None) => require(pass.missing.0.is_empty())?,
            Event::Piece(None) => {
                // A stream that ended early would leave the rest of the store as it was.
                require(pass.piece.as_ref().is_some_and(|piece| piece.to.is_empty()))?;
                if pass.has_skipped {
                    // The skipped blocks need another pass. It follows at once if the files that this pass has removed
                    // made room.
                    return require_room(target, self.reserve).map(|()| None);
                }
                target.source_hashes.clear();
                return Ok(Some(pass.ask_for_hashes(Bytes::from_static(entry_hashes::PREFIX))));
            }
            Event::Ended(ended) if ended.again => return Ok(None),
            Event::Ended(ended) => return self.end(pass, &ended).map(Some),
            Event::Failed(error) => return Err(Stop::Retry(error)),
            Event::Ready | Event::Begun(_) => return Err(Stop::Retry(ResyncError::BadAnswer)),
        }
        self.next_request(target, pass).map(Some)
    }

    /// Returns the next request. The blocks of the keys just received come first, then the piece's remaining keys, then
    /// the next piece.
    fn next_request(&mut self, target: &mut Target<D, impl Meta>, pass: &mut Pass) -> Result<Action, Stop> {
        let session = pass.session;
        let mut blocks = 0;
        let mut ranges = Vec::new();
        while blocks < BLOCKS_AT_ONCE
            && let Some(Wanted { ino, blocks: range }) = pass.wanted.pop_front()
        {
            let ino = ino.0;
            let first = range.start;
            let end = range.end;
            blocks += end - first;
            ranges.push(proto::Range { ino, first, end });
            pass.missing.0.push_back((ino, range));
        }
        if !ranges.is_empty() {
            return Ok(Action::Blocks(BlocksRequest { session, ranges }));
        }
        target.settled();
        let piece = pass.piece.as_ref().ok_or(Stop::Retry(ResyncError::BadAnswer))?;
        let keys = piece.keys;
        let to = piece.to.clone();
        if let Some(from) = pass.keys_from.clone() {
            return Ok(Action::Keys(KeysRequest { session, from, to }));
        }
        self.progress.push(Progress::Compared { keys, to });
        Ok(Action::NextPiece(PiecesRequest { session }))
    }

    /// Validates keys from the source, stores them, and notes the blocks that must be fetched for them.
    fn take_keys(&self, target: &mut Target<D, impl Meta>, pass: &mut Pass, answer: KeysAnswer) -> Result<(), Stop> {
        let (Some(piece), Some(from)) = (&pass.piece, pass.keys_from.take()) else {
            return Err(Stop::Retry(ResyncError::BadAnswer));
        };
        let next = answer.more.then_some(answer.next);
        require(next.as_ref().is_none_or(|next| *next > from))?;
        let to = next.as_ref().unwrap_or(&piece.to);
        // Removing obsolete files makes room only if no state keeps them.
        let share = target.kept_record().map_or(RESERVE_SHARE_TO_REMOVE, |_| 1);
        require_room(target, self.reserve / share)?;
        let pairs: Vec<(Bytes, Bytes)> = answer.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let is_inside = |key: &Bytes| *key >= from && (to.is_empty() || key < to) && is_replicated(key);
        let are_sorted = pairs.windows(2).all(|two| two[0].0 < two[1].0);
        require(are_sorted && pairs.iter().all(|(key, _)| is_inside(key)))?;
        let wanted = target.take(&from, to, pairs)?;
        // Without room for the blocks, continue with the keys alone. That removes obsolete files, which may make room.
        if wanted.is_empty() || has_room(target, self.reserve)? {
            pass.wanted = wanted.into();
        } else {
            pass.has_skipped = true;
        }
        pass.keys_from = next;
        Ok(())
    }

    fn take_blocks(
        &mut self,
        target: &mut Target<D, impl Meta>,
        pass: &mut Pass,
        answer: BlocksAnswer,
    ) -> Result<(), Stop> {
        let (sums, rest) = answer.sums.as_chunks::<16>();
        require(rest.is_empty() && pass.missing.take(answer.ino, answer.first, sums.len() as u64))?;
        require_room(target, self.reserve / RESERVE_SHARE_TO_REMOVE)?;
        target.put(&Blocks {
            ino: Ino(answer.ino),
            first: answer.first,
            sums: sums.to_vec(),
            data: answer.data,
        })?;
        self.progress.push(Progress::Received(target.counts.bytes));
        Ok(())
    }

    /// Validates the source's answer to `End`, and returns the action that completes the store.
    fn end(&self, pass: &Pass, ended: &Ended) -> Result<Action, Stop> {
        require(ended.checkpoint <= ended.joined && ended.joined.max(ended.term) < NUMBER_MAX)?;
        // Record the resync before the store can start. Otherwise, after a crash, this replica could count as evidence
        // that is independent of its source.
        let mut trust = Trust::load(&self.disk, pass.history, self.id)?;
        trust.note_resync(self.id, LogIndex(ended.joined));
        trust.save(&self.disk, pass.history)?;
        Ok(Action::Finish(Joint {
            checkpoint: LogIndex(ended.checkpoint),
            checkpoint_term: Term(ended.checkpoint_term),
            joined: LogIndex(ended.joined),
            term: Term(ended.term),
            leader: ended.leader,
            source_tip: ended.tip.as_ref().map(span::decode),
            before_tip: ended.before_tip.as_ref().map(span::decode),
        }))
    }
}

/// Interrupts the pass unless more than `keep_free` bytes are free.
fn require_room<D: Disk>(target: &Target<D, impl Meta>, keep_free: u64) -> Result<(), Stop> {
    has_room(target, keep_free)?.then_some(()).ok_or(Stop::NoRoom)
}

fn has_room<D: Disk>(target: &Target<D, impl Meta>, keep_free: u64) -> Result<bool, StoreError> {
    Ok(target.space()?.above(keep_free) > 0)
}

/// The blocks that were requested and have not arrived, by inode, in the order in which they must arrive.
pub struct Missing(pub VecDeque<(u64, Range<u64>)>);

impl Missing {
    /// Returns false if these are not the next blocks.
    pub fn take(&mut self, ino: u64, first: u64, count: u64) -> bool {
        let Some((expected_ino, next)) = self.0.front_mut() else {
            return false;
        };
        if *expected_ino != ino || next.start != first || count == 0 || count > next.end - next.start {
            return false;
        }
        next.start += count;
        if next.is_empty() {
            self.0.pop_front();
        }
        true
    }
}
