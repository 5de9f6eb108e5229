//! Starts and ends the simulated daemons, and manages the connections between them.

use super::clock::SECOND;
use super::replica::{Event, Workers};
use super::world::{What, Whom, World};
use holdfast_replicator::node::PeerEvent;
use holdfast_replicator::raft::wire::PeerMessage;

impl World {
    pub(super) fn start(&mut self, id: u64) {
        let now_us = self.now_us;
        let machine = &mut self.machines[id as usize - 1];
        if machine.daemon.is_some() || machine.away_until_us > now_us || machine.has_hung_disk {
            return;
        }
        if !self.calm && self.fate.chance(150) {
            let most = self.fate.one_of(&[4, 30, 300]);
            machine.disk.dies_after(self.fate.between(0, most));
        }
        let booted = machine.boot(now_us, &mut self.fate);
        let start = machine.start;
        match booted {
            Ok(()) => {
                machine.disk.lives();
                machine.disk.forget_harm();
                if machine.replica().is_some() {
                    self.fork_if_forgotten(id);
                    self.fork_if_only_backups_remain(id);
                }
                let machine = &mut self.machines[id as usize - 1];
                let order = &self.judge.timelines[machine.timeline].order;
                if let Some(replica) = machine.daemon.as_ref().and_then(|daemon| daemon.replica()) {
                    let terms = replica
                        .redo
                        .clone()
                        .filter_map(|index| Some((index, replica.core().term_at(index)?)));
                    let redone = order.written(terms);
                    machine.corruption.process_started(|ino| redone.contains(&ino));
                    // The log may have lost entries that were already applied to the data files. The blocks that they
                    // wrote do not match their checksums until they are repaired.
                    let ahead = replica.core().last() + 1..=std::mem::take(&mut machine.applied_before);
                    let ahead = ahead.filter_map(|index| Some((index, order.term(index)?)));
                    for ino in order.written(ahead) {
                        machine.corruption.insert_all_of(ino);
                    }
                }
                let copying = machine.is_copying();
                let agent_start = machine.agent_start;
                if let Some(agent) = &mut machine.agent {
                    agent.connected();
                }
                self.tell(&format!(
                    "n{id} starts{}",
                    if copying { ", to go on with a copy" } else { "" }
                ));
                if copying {
                    self.schedule(1000, Whom::Daemon(id, start), What::CopyStep);
                } else {
                    self.schedule(1, Whom::Daemon(id, start), What::Daemon(Event::Tick));
                    let (in_us, poll) = Workers::first_poll();
                    self.schedule(in_us, Whom::Daemon(id, start), What::Daemon(poll));
                    self.schedule(SECOND / 10, Whom::Daemon(id, start), What::Exchange);
                    self.watch_integrity(id);
                    self.start_register(id);
                    self.schedule(SECOND, Whom::Daemon(id, start), What::LookForCopy);
                    self.schedule(SECOND, Whom::Daemon(id, start), What::LookAtMet);
                    // The delay is derived from the time. Drawing a random number here would change the later random
                    // choices of every seed.
                    let takes_us = [1000, SECOND / 2, 2 * SECOND, 5 * SECOND][self.now_us as usize / 1000 % 4];
                    self.schedule(takes_us, Whom::Daemon(id, start), What::ReadOlder);
                    self.schedule(1000, Whom::Agent(id, agent_start), What::AgentTick);
                }
            }
            Err(error) if machine.disk.is_dead() => {
                self.figures.broken_starts += 1;
                let power = self.fate.chance(500);
                self.tell(&format!("n{id} dies in its recovery ({error})"));
                self.end(id, power);
                let pause = self.fate.between(10_000, SECOND);
                self.schedule(pause, Whom::World, What::Start(id));
            }
            Err(error) => {
                let facts = format!("n{id} can't be started: {}", holdfast_storage::error::chain(&error));
                if self.machines[id as usize - 1].disk.is_harmed() {
                    return self.replace_harmed(id);
                }
                // The disk is failing or full, so the start is retried, as systemd would do.
                if self.has_a_bad_disk(id) {
                    self.end(id, false);
                    self.schedule(SECOND, Whom::World, What::Start(id));
                } else {
                    self.judge.blame(now_us, "a node recovers by itself", facts);
                }
            }
        }
    }

    /// Ends a daemon abruptly. If `power` is true, its whole machine loses power.
    pub(super) fn end(&mut self, id: u64, power: bool) {
        let outstanding: Vec<u64> = self.timeline(id).received.indexes().collect();
        let is_harmed = self.settle_harm(id);
        let machine = &mut self.machines[id as usize - 1];
        machine.end(power, &outstanding, self.now_us, &mut self.fate);
        if is_harmed {
            machine.stored.clear();
        }
        self.note_unwritten(id);
        self.ended(id);
        if power {
            let pause = self.fate.between(100_000, 3 * SECOND);
            self.schedule(pause, Whom::World, What::StartAgent(id));
        }
    }

    pub(super) fn ended(&mut self, id: u64) {
        self.ended_us = self.now_us;
        self.abandon(id);
        self.process_or_disk_is_gone();
        for peer in (1..=3).filter(|peer| *peer != id) {
            *self.net.link(id, peer) = None;
            if let Some(link) = *self.net.link(peer, id) {
                // A peer notices the broken connection after a random delay: up to 100 ms, as for a dead process, or up
                // to 2 s, as for a dead machine.
                let pause = if self.random.chance(500) { 100_000 } else { 2 * SECOND };
                let pause = self.random.between(100, pause);
                self.schedule(pause, Whom::World, What::Broken(peer, id, link));
            }
            self.schedule(100_000, Whom::World, What::Connect(id, peer));
        }
        let agent_start = self.machines[id as usize - 1].agent_start;
        self.schedule(1000, Whom::Agent(id, agent_start), What::AgentCutOff);
        self.prove_exit(id);
    }

    pub(super) fn send(&mut self, from: u64, to: u64, message: &PeerMessage) {
        if self.has_model {
            self.check_sent(from, message);
        }
        let starts = (
            self.machines[to as usize - 1].start,
            self.machines[from as usize - 1].start,
        );
        if *self.net.link(from, to) != Some(starts) || self.machines[to as usize - 1].replica().is_none() {
            return;
        }
        for at in self.net.arrivals(from, to, self.now_us, message) {
            let event = Event::peer(from, PeerEvent::Message(message.clone()));
            self.schedule(at - self.now_us, Whom::Daemon(to, starts.0), What::Daemon(event));
            // The receiver closes the connection after a state message that names another history.
            let lineage = &self.replica(to).shared.lineage;
            if matches!(message, PeerMessage::State(state) if lineage.is_other(state.history)) {
                self.schedule(at - self.now_us + 1, Whom::World, What::Broken(from, to, starts));
            }
        }
    }

    fn check_sent(&mut self, from: u64, message: &PeerMessage) {
        let sender = &self.machines[from as usize - 1];
        let term = sender.replica().map_or(0, |replica| replica.core().term());
        let is_transfer = self.judge.timelines.iter().any(|it| it.consensus.was_transferred(term));
        let verdict = self.judge.timelines[sender.timeline]
            .consensus
            .sent(sender, message, is_transfer);
        self.judge.judge(self.now_us, "consensus", verdict);
    }

    /// Returns true if a request from `id` arrives at the peer's process and its answer returns.
    pub(super) fn gets_through(&self, id: u64, peer: u64) -> bool {
        let is_frozen = self.machines[peer as usize - 1].daemon_frozen_us > self.now_us;
        peer != id && !is_frozen && self.net.reaches(id, peer, self.now_us) && self.finds(id, peer)
    }

    /// Tries to open a replication connection, and retries later if that fails. In the handshake, each end learns which
    /// store the other has.
    pub(super) fn connect(&mut self, from: u64, to: u64) {
        let (near, far) = (&self.machines[from as usize - 1], &self.machines[to as usize - 1]);
        let starts = (far.start, near.start);
        if *self.net.link(from, to) == Some(starts) && near.replica().is_some() {
            return;
        }
        let frozen = near.daemon_frozen_us.max(far.daemon_frozen_us) > self.now_us;
        let (Some(one), Some(other)) = (near.replica(), far.replica()) else {
            // One of the two replicas is not running, so try again later.
            if near.daemon.is_some() || far.daemon.is_none() {
                self.schedule(200_000, Whom::World, What::Connect(from, to));
            } else {
                self.schedule(100_000, Whom::World, What::Connect(from, to));
            }
            return;
        };
        let (hello, answer) = (one.handshake(), other.handshake());
        let is_open = !frozen && !self.are_streams_blocked && self.gets_through(from, to);
        if !is_open || !self.introduce(from, to) {
            self.schedule(200_000, Whom::World, What::Connect(from, to));
            return;
        }
        *self.net.link(from, to) = Some(starts);
        self.daemon(to, Event::peer(from, PeerEvent::Handshake(hello)));
        self.daemon(from, Event::peer(to, PeerEvent::Handshake(answer)));
        self.daemon(from, Event::peer(to, PeerEvent::Connected));
    }

    /// Exchanges the parts of a handshake that concern histories, and returns true if both ends accept the other. A node
    /// that refuses a caller still answers it, also if the caller is at another address than the configured one.
    fn introduce(&self, from: u64, to: u64) -> bool {
        let lineage = |id: u64| &self.replica(id).shared.lineage;
        let meets = |id: u64, peer: u64, theirs| {
            let now_ms = self.machines[id as usize - 1].clock.at_ms(self.now_us);
            lineage(id).meet(peer, &format!("n{peer}"), theirs, now_ms)
        };
        let hello = lineage(from).introduction();
        lineage(to).judge_caller(&format!("n{from}"), &hello);
        let is_accepted = self.finds(to, from) && meets(to, from, &hello);
        let answer = lineage(to).answer(&hello);
        meets(from, to, &answer) && is_accepted
    }

    pub(super) fn link_broke(&mut self, from: u64, to: u64, link: (u64, u64)) {
        if *self.net.link(from, to) != Some(link) {
            return;
        }
        *self.net.link(from, to) = None;
        if self.machines[from as usize - 1].replica().is_some() {
            let why = "the connection broke".into();
            self.daemon(from, Event::peer(to, PeerEvent::Disconnected { why }));
        }
        let pause = self.random.between(10_000, 300_000);
        self.schedule(pause, Whom::World, What::Connect(from, to));
    }
}
