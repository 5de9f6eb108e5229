//! The driver's own record of what has happened, and the checks against it.

use super::contest::{Bounds, Meeting, SAMPLES_PER_SECOND, Samples};
use super::export::{Writes, writes_of};
use crate::clock::SECOND;
use crate::machine::Machine;
use crate::world::World;
use holdfast_health::status::Key;
use holdfast_proto::control::Order;
use holdfast_proto::history::Stage;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const WRITES_STAY: &str = "acknowledged writes stay";
const RIGHT_WINNER: &str = "the side that has served goes on";
const ONE_SIDE: &str = "one side goes on";
const ORDERS_STAY: &str = "no order crosses between two sides";
/// Of two sides that serve and meet, one must stop within this many samples.
const DECIDED_WITHIN: u64 = 5 * SAMPLES_PER_SECOND;
/// A node may act on a handshake for this many samples.
const HEARD_FOR: u64 = 11 * SAMPLES_PER_SECOND;

/// What the ledger knows about one store. It is copied and restored together with the disk.
#[derive(Clone, Default)]
pub(super) struct StoreRecord {
    history: u64,
    /// The service of that history in which this store, or one that it has served with, took part.
    witnessed: Samples,
    /// The store has led since it last followed, so its log may end with entries that no other has.
    may_have_tail: bool,
    is_obsolete: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) acknowledged: Writes,
    /// The writes that must stay in some store.
    pub(super) held: Writes,
    pub(super) stores: [StoreRecord; 3],
    /// The service of each history.
    served: BTreeMap<u64, Samples>,
    /// When the recovery of each history was confirmed.
    confirmed: BTreeMap<u64, u64>,
    /// The loser and the winner of each decision that was right. Further stores of the loser follow it at any time.
    decided: BTreeSet<(u64, u64)>,
    /// When each node last held the lease.
    leased: [Option<u64>; 3],
    both_serve_since: Option<u64>,
    /// A store has gone back in time, so logs with the same writes may differ in their other entries.
    pub(super) has_reverted: bool,
    /// Each `pbx stop` that was stored anywhere, with the writes that its node had.
    pub(super) stops: Vec<(Order, Writes)>,
}

fn now(world: &World) -> u64 {
    world.now_us * SAMPLES_PER_SECOND / SECOND
}

fn holds_lease(machine: &Machine, now_us: u64) -> bool {
    let replica = machine.replica().filter(|replica| !replica.node.view().out);
    replica.is_some_and(|replica| replica.core().lease_until_ms() > machine.clock.at_ms(now_us))
}

impl Ledger {
    pub(super) fn confirm(&mut self, world: &World, history: u64) {
        self.confirmed.insert(history, now(world));
    }

    pub(super) fn writes(&self, world: &World, id: u64) -> Writes {
        writes_of(&world.machines[id as usize - 1], &self.acknowledged)
    }

    /// Call this after an action that replaces a store.
    pub(super) fn accept_losses(&mut self, world: &World) {
        self.held = (1..=3).flat_map(|id| self.writes(world, id)).collect();
    }

    pub(super) fn check_writes(&self, world: &mut World) {
        let found = Writes::from_iter((1..=3).flat_map(|id| self.writes(world, id)));
        if let Some(lost) = self.held.difference(&found).next() {
            let facts = format!("no store has write {lost} any more");
            world.judge.blame(world.now_us, WRITES_STAY, facts);
        }
    }

    /// Checks the stop that a node has taken on since it had the writes `before`.
    pub(super) fn check_stop(&self, world: &mut World, id: u64, before: &Writes) {
        let stop = Key::Stop.in_force(&world.register(id).copy).cloned();
        let Some((stop, theirs)) = self.stops.iter().find(|(known, _)| Some(known) == stop.as_ref()) else {
            return;
        };
        // A store that lacks a write and has a later one has gone its own way.
        if theirs
            .difference(before)
            .next()
            .is_some_and(|lacked| before.last() > Some(lacked))
        {
            let facts = format!("n{id} obeys the stop that {} gave on the other side", stop.node);
            world.judge.blame(world.now_us, ORDERS_STAY, facts);
        }
    }

    /// Call this `SAMPLES_PER_SECOND` times a second.
    pub(super) fn sample(&mut self, world: &mut World) {
        for (store, machine) in self.stores.iter_mut().zip(&world.machines) {
            let history = machine.replica().map_or(0, |replica| replica.shared.lineage.history());
            if history != 0 && history != store.history {
                (store.history, store.witnessed, store.is_obsolete) = (history, Samples::new(), false);
            }
        }
        let leaders = Vec::from_iter((1..=3).filter(|id| holds_lease(&world.machines[*id as usize - 1], world.now_us)));
        leaders.iter().for_each(|id| self.note_service(world, *id));
        let verdict = self.check_one_side(world, &leaders);
        world.judge.judge(world.now_us, ONE_SIDE, verdict);
        let verdict = self.check_decisions(world);
        world.judge.judge(world.now_us, RIGHT_WINNER, verdict);
    }

    fn note_service(&mut self, world: &World, leader: u64) {
        let history = self.stores[leader as usize - 1].history;
        let follows = |id: &u64| {
            let replica = world.machines[*id as usize - 1].replica();
            replica.is_some_and(|it| it.node.view().leader == Some(leader))
                && self.stores[*id as usize - 1].history == history
                && world.net.reaches(leader, *id, world.now_us)
        };
        let side = Vec::from_iter((1..=3).filter(|id| *id == leader || follows(id)));
        let (own, now) = (&self.stores[leader as usize - 1].witnessed, now(world));
        let is_shared = side
            .iter()
            .all(|id| self.stores[*id as usize - 1].witnessed.len() == own.len());
        let known = (!is_shared).then(|| {
            side.iter()
                .flat_map(|id| self.stores[*id as usize - 1].witnessed.clone())
        });
        let known = Samples::from_iter(known.into_iter().flatten());
        for id in side {
            let store = &mut self.stores[id as usize - 1];
            store.witnessed.extend(known.iter().chain([&now]));
            store.may_have_tail = id == leader;
        }
        self.served.entry(history).or_default().insert(now);
        self.leased[leader as usize - 1] = Some(now);
    }

    fn check_one_side(&mut self, world: &World, leaders: &[u64]) -> Result<(), String> {
        let meet = |one: u64, other: u64| world.gets_through(one, other) && world.gets_through(other, one);
        let have_met = (leaders.iter()).any(|one| leaders.iter().any(|other| meet(*one, *other)));
        self.both_serve_since = have_met.then(|| self.both_serve_since.unwrap_or(now(world)));
        match self.both_serve_since {
            Some(since) if now(world) > since + DECIDED_WITHIN => {
                Err(format!("{leaders:?} still serve 5 s after they met"))
            }
            _ => Ok(()),
        }
    }

    /// Judges the stores that have just become obsolete. If two of one history have, one of them may have caused both.
    fn check_decisions(&mut self, world: &World) -> Result<(), String> {
        let mut wrong = Vec::new();
        for id in 1..=3 {
            let replica = world.machines[id as usize - 1].replica();
            let Some(by) = replica.and_then(|it| it.shared.lineage.outlived()) else {
                continue;
            };
            let winner = by[1..].parse::<u64>().expect("the nodes are n1, n2 and n3");
            if std::mem::replace(&mut self.stores[id as usize - 1].is_obsolete, true) {
                continue;
            }
            let histories = (
                self.stores[id as usize - 1].history,
                self.stores[winner as usize - 1].history,
            );
            match self.check_decision(world, id, winner) {
                Ok(()) => drop(self.decided.insert(histories)),
                Err(why) => wrong.push((histories, format!("n{id} stands down for n{winner}, {why}"))),
            }
        }
        wrong.retain(|(histories, _)| !self.decided.contains(histories));
        wrong.pop().map_or(Ok(()), |(_, facts)| Err(facts))
    }

    fn check_decision(&self, world: &World, loser: u64, winner: u64) -> Result<(), &'static str> {
        let stage = |id: u64| Some(world.machines[id as usize - 1].replica()?.shared.lineage.stage());
        let history = |id: u64| self.stores[id as usize - 1].history;
        let (recovered, quorum) = match (stage(loser), stage(winner)) {
            (Some(Stage::Alone), _) if history(loser) == history(winner) => return Ok(()),
            _ if history(loser) == history(winner) => return Err("which has the same file system"),
            (Some(Stage::Alone), Some(Stage::Quorum)) => (loser, winner),
            (Some(Stage::Quorum), Some(_)) => (winner, loser),
            // Two lone nodes have their own rule, and a node that was joining one shares its fate.
            _ => return Ok(()),
        };
        let (meeting, now) = (
            self.meeting(world, recovered, quorum)
                .ok_or("and neither was recovered")?,
            now(world),
        );
        let was_serving = self.leased[loser as usize - 1].is_some_and(|at| at + SAMPLES_PER_SECOND >= now);
        let last_served = self.served.get(&history(winner)).and_then(Samples::last);
        let can_serve = stage(winner) == Some(Stage::Alone) || last_served.is_some_and(|at| at + HEARD_FOR >= now);
        match (winner == quorum, was_serving && !can_serve) {
            (_, true) => Err("whose side cannot serve"),
            (true, _) if !meeting.quorum_may_win() => Err("although the recovered side has the better claim"),
            (false, _) if !meeting.recovered_may_win() => Err("although the quorum has the better claim"),
            (false, _) if stage(winner) == Some(Stage::Alone) && self.has_absent_witness(world, recovered, quorum) => {
                Err("although another store of its side has the better claim")
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the third store shows that the quorum must go on, and the lone node had to allow for that.
    fn has_absent_witness(&self, world: &World, recovered: u64, quorum: u64) -> bool {
        let third = 6 - recovered - quorum;
        let is_same_side = self.stores[third as usize - 1].history == self.stores[quorum as usize - 1].history;
        let meeting = self.meeting(world, recovered, third).filter(|_| is_same_side);
        meeting.is_some_and(|it| !it.recovered_may_win() && !it.recovered_may_have_mostly_served())
    }

    fn meeting(&self, world: &World, recovered: u64, quorum: u64) -> Option<Meeting> {
        let [own, theirs] = [recovered, quorum].map(|id| &self.stores[id as usize - 1]);
        let [own_confirmed, their_confirmed] = [own, theirs].map(|store| self.confirmed.get(&store.history).copied());
        let none = Samples::new();
        let bounds =
            |store: &StoreRecord| Bounds::new(&store.witnessed, self.served.get(&store.history).unwrap_or(&none));
        let [own_writes, their_writes] = [recovered, quorum].map(|id| self.writes(world, id));
        let is_prefix = !own.may_have_tail && !self.served.contains_key(&own.history) && self.confirmed.len() == 1;
        Some(Meeting {
            recovered: bounds(own),
            quorum: bounds(theirs),
            window: own_confirmed?.max(their_confirmed.unwrap_or(0))..now(world),
            quorum_has_more: match own_writes.is_subset(&their_writes) {
                false => Some(false),
                true => (is_prefix && !self.has_reverted && own_writes != their_writes).then_some(true),
            },
        })
    }
}
