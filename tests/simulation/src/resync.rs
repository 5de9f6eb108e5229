//! Carries the requests of the product's resync receiver to the product's source, with delays, cuts and crashes.

use super::clock::SECOND;
use super::disk::FaultyDisk;
use super::machine::Daemon;
use super::procedure::{REPAIR_US, Slot};
use super::promises::{Corrupt, ONE_HISTORY};
use super::replica::Replica;
use super::world::{What, Whom, World};
use holdfast_proto::copy::{BeginRequest, Begun};
use holdfast_replicator::NodeId;
use holdfast_replicator::integrity::BlockId;
use holdfast_replicator::resync::{
    self, Action, BlockAnswers, BlockStep, EndStep, Ending, Event, OldState, PieceAnswers, Receiver, ResyncError,
    Session, begin_receiving,
};
use holdfast_storage::data::sums::DAMAGED;
use holdfast_storage::error::StoreError;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::resync::{self as store_resync, Joint, Target};
use holdfast_storage::store::identity::Identity;
use holdfast_storage::store::size::Size;
use holdfast_storage::types::{Ino, LogIndex};
use std::collections::BTreeSet;

/// A daemon that receives a resync.
pub struct Receiving {
    target: Target<FaultyDisk, SimMeta>,
    identity: Identity,
    receiver: Receiver<FaultyDisk>,
    /// The receiver's pending request.
    action: Action,
    connection: Option<Connection>,
    /// The files that have corrupt blocks after the resync, because the source sent damaged blocks or they were
    /// corrupted here.
    pub damaged: BTreeSet<Ino>,
}

/// The source's end of a connection, which is lost with either process.
struct Connection {
    source: u64,
    start: u64,
    session: Session,
    reader: store_resync::Source<FaultyDisk, SimMeta>,
    pieces: PieceAnswers,
    blocks: Option<BlockAnswers>,
    repair: Option<(Vec<BlockId>, Slot<bool>)>,
    ending: Option<Ending>,
}

impl Receiving {
    pub fn open(
        id: u64,
        disk: &FaultyDisk,
        meta: &SimMeta,
        reserve: u64,
        sound: bool,
        old_state: OldState,
    ) -> Result<Self, StoreError> {
        let identity = Identity::read(disk)?.expect("it is formatted");
        let mut receiver = Receiver::new(NodeId(id), disk.clone(), reserve);
        receiver.peers = (1..=3).filter(|peer| *peer != id).map(NodeId).collect();
        let store = (disk.clone(), meta.clone());
        let reserve = (old_state == OldState::Keep).then_some(reserve);
        Ok(Self {
            target: begin_receiving(store, &identity, NodeId(id), reserve, sound, &mut |_, _| {})?,
            identity,
            receiver,
            action: Action::Wait(0),
            connection: None,
            damaged: BTreeSet::new(),
        })
    }
}

fn reported(error: impl std::fmt::Display) -> ResyncError {
    ResyncError::Reported(format!("{error}"))
}

impl World {
    /// Returns the peer's replica and the time on its clock, if a request from `id` would get an answer now.
    pub(super) fn reach(&self, id: u64, peer: u64) -> Option<(&Replica, u64)> {
        let machine = &self.machines[peer as usize - 1];
        let answers = self.gets_through(id, peer) && self.finds(peer, id) && !machine.has_hung_disk;
        Some((machine.replica().filter(|_| answers)?, machine.clock.at_ms(self.now_us)))
    }

    /// Switches over if the active node is divergent and the cluster has not recovered. A divergent replica refuses to
    /// be the source of a resync, and its refusal tells the operator to switch over.
    pub(super) fn unblock_resync(&mut self) {
        self.schedule(5 * SECOND, Whom::World, What::UnblockResync);
        let active = self.active_or(1);
        if self.machines[active as usize - 1].knows_it_is_divergent() && self.is_well().is_err() {
            self.switch_over(active, None);
        }
    }

    fn permits_resync(&self, source: u64, receiver: u64) -> Result<(), ResyncError> {
        let known = self.machines[source as usize - 1].membership();
        let known = known.ok_or_else(|| reported("no answer"))?;
        known.permits_resync(NodeId(receiver)).map_err(reported)
    }

    pub(super) fn look_for_copy(&mut self, id: u64) {
        let start = self.machines[id as usize - 1].start;
        self.schedule(SECOND, Whom::Daemon(id, start), What::LookForCopy);
        let machine = &mut self.machines[id as usize - 1];
        let is_offer = |status| resync::is_offer(status, NodeId(id));
        let heard = (1..).map(NodeId).zip(&machine.memory.heard);
        let offers = heard.filter(|(_, heard)| !heard.is_silent && heard.status.as_ref().is_some_and(is_offer));
        let offers = offers.map(|(peer, _)| peer).collect();
        let (Some(Daemon::Replica(own)), false) = (&machine.daemon, machine.has_hung_disk) else {
            return;
        };
        let (view, shared) = (own.node.view().clone(), own.shared.clone());
        let now_ms = machine.clock.at_ms(self.now_us);
        let asked = machine.memory.offers.look(&view, &shared.lineage, offers);
        let mut watch = std::mem::take(&mut machine.memory.offers);
        let mut refusal = None;
        let agrees = |peer: NodeId| {
            let known = self.machines[id as usize - 1].membership();
            if known.is_some_and(|known| known.must_adopt_before_resync(peer)) {
                return None;
            }
            let own = shared.as_source(&view, now_ms);
            let request = resync::offer_request(&own, &shared.given_up(&view));
            let begun = request.and_then(|request| self.connect_to_source(id, peer.0, &request));
            let offer = self.machines[id as usize - 1].memory.heard[peer.0 as usize - 1]
                .status
                .as_ref();
            let offer = offer.expect("it has made an offer");
            let agreed = begun.and_then(|(_, begun)| {
                resync::agrees(&own, offer, &begun)?;
                watch.check_room(&own, Size::of(&shared.store.meta, || true).ok(), &begun)
            });
            refusal = agreed.clone().err();
            agreed.ok()
        };
        let agreed = asked.into_iter().find_map(agrees);
        self.machines[id as usize - 1].memory.offers = watch;
        if let Some(old_state) = agreed {
            self.begin_receiving(id, old_state);
        }
        self.machines[id as usize - 1].memory.refusal = refusal;
    }

    fn connect_to_source(
        &self,
        id: u64,
        peer: u64,
        request: &BeginRequest,
    ) -> Result<(Connection, Begun), ResyncError> {
        let (replica, now_ms) = self.reach(id, peer).ok_or_else(|| reported("no answer"))?;
        self.permits_resync(peer, id)?;
        let is_divergent = self.machines[peer as usize - 1].knows_it_is_divergent();
        let source = replica.shared.as_source(replica.node.view(), now_ms);
        let session = source.begin(NodeId(id), request, is_divergent)?;
        // Each piece has only a few keys, so that even a small store takes many requests.
        let reader = store_resync::Source::with_pieces_of(replica.store.clone(), 1 + self.now_us as usize % 60);
        let size = Size::of(&replica.store.meta, || true).ok();
        let begun = resync::begun(&reader, &session, size).map_err(reported)?;
        let connection = Connection {
            source: peer,
            start: self.machines[peer as usize - 1].start,
            session,
            reader,
            pieces: PieceAnswers::default(),
            blocks: None,
            repair: None,
            ending: None,
        };
        Ok((connection, begun))
    }

    fn begin_receiving(&mut self, id: u64, old_state: OldState) {
        self.tell(&format!("n{id} stops to be resynced"));
        let given_up = self.replica(id).store.applied().0;
        let log = self.replica(id).shared.log.clone();
        let sound = self.stop_replica(id);
        let shared = self.shared_with_log(id, log.last_index().0, |index| log.term(LogIndex(index)));
        self.note_state_before_resync(id, shared);
        let machine = &mut self.machines[id as usize - 1];
        // A stop that fails may forget what was applied last.
        machine.given_up = if sound { given_up } else { 0 };
        machine.start += 1;
        let start = machine.start;
        match Receiving::open(
            id,
            &machine.disk,
            &machine.meta,
            machine.geometry.total_bytes(),
            sound,
            old_state,
        ) {
            Ok(receiving) => {
                machine.stored.clear();
                machine.whole = false;
                machine.daemon = Some(Daemon::Receiver(Box::new(receiving)));
                self.process_or_disk_is_gone();
                self.schedule(1000, Whom::Daemon(id, start), What::CopyStep);
            }
            Err(error) => self.resync_failed(id, &error),
        }
    }

    /// Handles a failure of the receiver's disk. The process ends, and its next start continues the resync.
    fn resync_failed(&mut self, id: u64, error: &StoreError) {
        self.tell(&format!("n{id}: the resync fails: {error}"));
        let power = self.machines[id as usize - 1].disk.is_dead() && self.fate.chance(500);
        self.end(id, power);
        self.maybe_lose_peers_of_copy(id, 1000);
        self.schedule(500_000, Whom::World, What::Start(id));
    }

    /// Delivers the pending request and, if the source has answered, lets the receiver take its next step.
    pub(super) fn copy_step(&mut self, id: u64) {
        self.maybe_lose_peers_of_copy(id, 40);
        let machine = &mut self.machines[id as usize - 1];
        if !self.calm && self.fate.chance(10) {
            machine.disk.dies_after(self.fate.between(0, 10));
        }
        let whom = Whom::Daemon(id, machine.start);
        let Some(receiving) = machine.receiver_mut() else {
            return;
        };
        let mut action = std::mem::replace(&mut receiving.action, Action::Wait(0));
        let mut connection = receiving.connection.take();
        let event = self.deliver(id, &mut action, &mut connection);
        let source = connection.as_ref().map_or(id, |connection| connection.source);
        let Some(receiving) = self.machines[id as usize - 1].receiver_mut() else {
            return;
        };
        receiving.connection = connection;
        if let Some(event) = event.unwrap_or_else(|error| Some(Event::Failed(error))) {
            if let Event::Blocks(Some(answer)) = &event
                && answer.sums.as_chunks().0.contains(&DAMAGED)
            {
                receiving.damaged.insert(Ino(answer.ino));
            }
            action = match receiving.receiver.step(&mut receiving.target, event) {
                Ok(Action::Finish(joint)) => return self.finish_resync(id, source, joint),
                Ok(action) => action,
                Err(error) => return self.resync_failed(id, &error),
            };
            receiving.receiver.take_progress();
        }
        let pause_us = match action {
            Action::Wait(ms) => 1000 * ms,
            Action::End(_) => 10_000,
            _ => self.random.between(300, 4000) * self.net.slows_copies(source, id),
        };
        receiving.action = action;
        self.schedule(pause_us, whom, What::CopyStep);
    }

    /// Passes a request to the source and returns the answer, or `None` while the source is still working on it.
    fn deliver(
        &mut self,
        id: u64,
        action: &mut Action,
        connection: &mut Option<Connection>,
    ) -> Result<Option<Event>, ResyncError> {
        match action {
            Action::Wait(_) => return Ok(Some(Event::Ready)),
            Action::Begin(peer, request) => {
                let (opened, begun) = self.connect_to_source(id, peer.0, request)?;
                *connection = Some(opened);
                return Ok(Some(Event::Begun(begun)));
            }
            _ => {}
        }
        let open = connection.as_mut().expect("a pass has begun");
        let is_same_process = self.machines[open.source as usize - 1].start == open.start;
        let reached = self.reach(id, open.source).filter(|_| is_same_process);
        let (replica, now_ms) = reached.ok_or_else(|| reported("the connection broke"))?;
        let event = match action {
            Action::End(_) => {
                self.permits_resync(open.source, id)?;
                let new = || Ending::new(NodeId(open.source), open.session.clone());
                let ending = open.ending.get_or_insert_with(new);
                return match ending.step(&replica.shared.as_source(replica.node.view(), now_ms))? {
                    EndStep::Done(joint) => {
                        if let Some(joint) = joint {
                            self.update_trust(open.source, |trust| trust.note_resync(NodeId(id), joint.joined));
                            self.save_trust(open.source);
                        }
                        Ok(Some(Event::Ended(resync::ended(joint))))
                    }
                    EndStep::Wait => Ok(None),
                    EndStep::Mark => {
                        let (index, _) = self.sequence_check(open.source, resync::end_mark()).map_err(reported)?;
                        ending.marked(index, now_ms);
                        Ok(None)
                    }
                };
            }
            _ => {
                replica.shared.kept.go_on(id, &open.session.basis, now_ms);
                match action {
                    Action::NextPiece(_) => open.pieces.next(&open.reader).map(|piece| Some(Event::Piece(piece))),
                    Action::Keys(request) => resync::keys(&open.reader, request).map(|keys| Some(Event::Keys(keys))),
                    Action::Blocks(request) => {
                        open.blocks = Some(BlockAnswers::new(std::mem::take(&mut request.ranges))?);
                        *action = Action::NextBlocks;
                        Ok(None)
                    }
                    _ => self.next_blocks(open),
                }
            }
        };
        event.map_err(reported)
    }

    fn next_blocks(&mut self, open: &mut Connection) -> Result<Option<Event>, StoreError> {
        let blocks = open.blocks.as_mut().expect("blocks were requested");
        if let Some((corrupt, result)) = &open.repair {
            let Some(are_intact) = result.take() else {
                return Ok(None);
            };
            blocks.repaired(&open.reader, corrupt, are_intact);
            open.repair = None;
        }
        Ok(match blocks.step(&open.reader, &open.session)? {
            BlockStep::Send(answer) => Some(Event::Blocks(Some(answer))),
            BlockStep::Done => Some(Event::Blocks(None)),
            BlockStep::Repair(corrupt) => {
                open.repair = Some((corrupt.clone(), self.repair(open.source, corrupt, REPAIR_US)));
                None
            }
        })
    }

    fn finish_resync(&mut self, id: u64, source: u64, joint: Joint) {
        let mut store = [0; 16];
        store[..8].copy_from_slice(&self.fate.next().to_le_bytes());
        let given_up = self.machines[id as usize - 1].given_up;
        let is_same_family = self.has_model && self.timeline(id).family == self.timeline(source).family;
        // Two uses of a term differ only from their first change on, and nothing is lost with the entries before it.
        let last_change = self.timeline(id).order.last_with_effect(given_up);
        if is_same_family && !self.has_entries_of(source, id, last_change) {
            let facts = format!("n{id} is resynced from n{source}, which lacks some of its entries up to {given_up}");
            self.judge.blame(self.now_us, ONE_HISTORY, facts);
        }
        self.enter(id, self.machines[source as usize - 1].timeline);
        let inherited = self.machines[source as usize - 1].corruption.clone();
        let is_tampered = self.machines[source as usize - 1].is_tampered;
        let machine = &mut self.machines[id as usize - 1];
        let Some(Daemon::Receiver(receiving)) = machine.daemon.take() else {
            return;
        };
        if !self.calm && self.fate.chance(200) {
            machine.disk.dies_after(self.fate.between(0, 25));
        }
        (
            machine.applied_before,
            machine.given_up,
            machine.is_blank,
            machine.may_have_forgotten,
        ) = Default::default();
        machine.committed = joint.checkpoint.0;
        machine.resync_timeline = machine.timeline;
        let is_intact = receiving.target.counts.damaged == 0;
        let store_ids = machine.store_ids.load();
        let finished = resync::finish(receiving.target, store_ids, &receiving.identity, store, joint);
        if finished.is_ok() && is_intact {
            machine.corruption = Corrupt::default();
        }
        // The source's corruption is inherited even if `finish` failed, because the store may be complete except for
        // the removal of the resync marker.
        machine.corruption.spreads_from(&inherited);
        machine.is_tampered = is_tampered || (machine.is_tampered && finished.is_err());
        if let Err(error) = finished {
            return self.resync_failed(id, &error);
        }
        machine.disk.lives();
        machine.whole = true;
        self.figures.copies += 1;
        receiving.damaged.into_iter().for_each(|ino| self.is_damaged(id, ino));
        self.tell(&format!(
            "n{id} is resynced, from {} to {}",
            joint.checkpoint, joint.joined
        ));
        self.machines[id as usize - 1].forget_process_in_order();
        self.ended(id);
        self.schedule(50_000, Whom::World, What::Start(id));
    }
}
