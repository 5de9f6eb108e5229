//! A standby comes back by the log: three cores under one clock, with disks and links that take a millisecond for anything.

use bytes::Bytes;
use holdfast_proto::stream::Received;
use holdfast_replicator::raft::core::{Core, CoreConfig, CoreStart, Sizes};
use holdfast_replicator::raft::memory_log::{OldEntries, Unread, Wanted};
use holdfast_replicator::raft::wire::PeerMessage;
use holdfast_storage::log::{HardState, LogEntry};
use holdfast_storage::types::{LogIndex, Term};
use proptest::prelude::*;
use std::cell::RefCell;
use std::rc::Rc;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const TICK_MS: u64 = 50;
static DATA: [u8; MIB] = [1; MIB];

#[derive(Clone, Default)]
struct Stored(Rc<RefCell<Vec<LogEntry>>>);

impl OldEntries for Stored {
    fn first_index(&self) -> LogIndex {
        LogIndex(1)
    }
    fn term(&self, index: LogIndex) -> Option<Term> {
        self.0.borrow().get(index.0 as usize - 1).map(|entry| entry.term)
    }
    fn read(&self, low: LogIndex, high: LogIndex, max_bytes: usize) -> Result<Vec<LogEntry>, Unread> {
        let (all, mut bytes) = (self.0.borrow(), 0);
        let fits = |entry: &&LogEntry| {
            bytes += entry.data.len();
            entry.index == low || bytes <= max_bytes
        };
        let wanted = &all[low.0 as usize - 1..high.0 as usize - 1];
        Ok(wanted.iter().take_while(fits).cloned().collect())
    }
}

struct Node {
    core: Core<Stored>,
    stored: Stored,
    is_up: bool,
}

impl Node {
    fn new(id: u64) -> Self {
        let config = CoreConfig {
            id,
            peers: (1..=3).filter(|peer| *peer != id).collect(),
            // The first one leads.
            election_ticks: 20 * id as u32,
            heartbeat_ticks: 2,
            lease_ms: 900,
            silent_ticks: 20 * id as u32,
            unclean_wait_ms: 1000,
            seed: id,
            sizes: Sizes::of_log(1 << 30),
        };
        let start = CoreStart {
            hard_state: HardState::default(),
            clean: true,
            ..CoreStart::default()
        };
        let stored = Stored::default();
        Self {
            core: Core::new(config, start, stored.clone(), 0).expect("an empty log"),
            stored,
            is_up: id != 3,
        }
    }
}

struct Three {
    nodes: [Node; 3],
    now_ms: u64,
    /// From whom and to whom.
    on_the_way: Vec<(u64, u64, PeerMessage)>,
    read_ms: u64,
    /// Until when.
    reading: Vec<(u64, Wanted)>,
    bytes_read: usize,
    /// When the third got how many bytes.
    came: Vec<(u64, usize)>,
}

impl Three {
    /// The third has missed so many bytes, in entries of this size, and is back now.
    fn after(missed: usize, entry: usize) -> Self {
        let mut three = Self {
            nodes: [1, 2, 3].map(Node::new),
            now_ms: 0,
            on_the_way: Vec::new(),
            read_ms: 1,
            reading: Vec::new(),
            bytes_read: 0,
            came: Vec::new(),
        };
        (0..3000).for_each(|_| three.step(0, 0));
        (0..missed / MIB).for_each(|_| three.step(MIB / entry, entry));
        (0..3000).for_each(|_| three.step(0, 0));
        three.nodes[2].is_up = true;
        three.bytes_read = 0;
        three
    }

    /// A millisecond, with so many changes of this size.
    fn step(&mut self, changes: usize, len: usize) {
        self.now_ms += 1;
        let now_ms = self.now_ms;
        for (from, to, message) in std::mem::take(&mut self.on_the_way) {
            let node = &mut self.nodes[to as usize - 1];
            if node.is_up {
                if let (3, PeerMessage::Raft(raft)) = (to, &message) {
                    let bytes = raft.message.entries.iter().map(|entry| entry.data.len());
                    self.came.push((now_ms, bytes.sum()));
                }
                node.core.message(from, message, now_ms);
            }
        }
        let leader = &mut self.nodes[0];
        for (_, wanted) in self.reading.extract_if(.., |(until_ms, _)| *until_ms <= now_ms) {
            let read = wanted.read(&leader.stored).expect("it is there");
            self.bytes_read += read.iter().map(|entry| entry.data.len()).sum::<usize>();
            leader.core.fetched(wanted, Ok(read));
        }
        for _ in 0..changes {
            let proposed = leader.core.propose(Bytes::from_static(&DATA[..len]));
            proposed.expect("the first one leads");
        }
        for (id, node) in (1..).zip(&mut self.nodes).filter(|(_, node)| node.is_up) {
            if now_ms.is_multiple_of(TICK_MS) {
                node.core.tick(now_ms);
            }
            loop {
                let mut output = node.core.output();
                for persist in output.persist {
                    node.stored.0.borrow_mut().extend(persist.entries);
                    output.send.extend(node.core.release_held(persist.number));
                }
                if let Some(last) = output.committed.last() {
                    node.core.applied_to(last.index);
                }
                let sent = output.send.into_iter().map(|(to, message)| (id, to, message));
                self.on_the_way.extend(sent);
                let due = |wanted: Wanted| (now_ms + wanted.portion.rest_ms + self.read_ms, wanted);
                self.reading.extend(output.fetch.into_iter().map(due));
                if !output.more {
                    break;
                }
            }
        }
    }

    /// Milliseconds until the third lacks only what is on its way, with so many changes of this size in each.
    fn catch_up(&mut self, changes: usize, len: usize) -> u64 {
        let began_ms = self.now_ms;
        while self.nodes[2].core.last() + 4 * (changes as u64) < self.nodes[0].core.last() {
            self.step(changes, len);
            assert!(self.now_ms < began_ms + 10_000, "it doesn't catch up");
        }
        self.now_ms - began_ms
    }

    /// The most that the third got within so long.
    fn most_came(&self, within_ms: u64) -> usize {
        let from = |(at, (from_ms, _)): (usize, &(u64, usize))| {
            let within = self.came[at..].iter().take_while(|(ms, _)| *ms < from_ms + within_ms);
            within.map(|(_, bytes)| bytes).sum()
        };
        self.came.iter().enumerate().map(from).max().unwrap_or(0)
    }
}

/// The PBX is at work when the third comes back.
fn busy(missed: usize, entry: usize, changes: usize, len: usize) -> Three {
    let mut three = Three::after(missed, entry);
    three.nodes[2].is_up = false;
    (0..2 * TICK_MS).for_each(|_| three.step(changes, len));
    three.nodes[2].is_up = true;
    three
}

#[test]
fn beside_recordings_old_entries_go_little_by_little_and_in_time() {
    for entry in [4 * KIB, 128 * KIB, MIB] {
        let mut three = busy(64 * MIB, entry, 1, 3200);
        let took_ms = three.catch_up(1, 3200);
        assert!(took_ms <= 800, "entries of {entry}: {took_ms} ms");
        let most = three.most_came(10);
        assert!(most <= 3 * MIB, "entries of {entry}: {most} bytes within 10 ms");
    }
}

#[test]
fn each_return_begins_fast() {
    let mut three = busy(64 * MIB, 128 * KIB, 1, 3200);
    three.catch_up(1, 3200);
    three.nodes[2].is_up = false;
    three.nodes[0].core.lost(3);
    (0..512).for_each(|_| three.step(1, 128 * KIB));
    three.nodes[2].is_up = true;
    let took_ms = three.catch_up(1, 3200);
    assert!(took_ms <= 750, "{took_ms} ms");
}

#[test]
fn a_long_way_takes_half_of_a_gigabit_link() {
    let mut three = busy(256 * MIB, 128 * KIB, 1, 100);
    (0..1000).for_each(|_| three.step(1, 100));
    three.came.clear();
    three.catch_up(1, 100);
    let most = three.most_came(1000);
    assert!((50 * MIB..62 * MIB).contains(&most), "{most} bytes within a second");
}

/// It called itself a standby until the leader's next regular word.
#[test]
fn it_hears_at_once_how_far_behind_it_is() {
    for later_ms in [0, 130, 260] {
        let mut three = busy(64 * MIB, 128 * KIB, 1, 3200);
        three.nodes[2].is_up = false;
        (0..later_ms).for_each(|_| three.step(1, 3200));
        three.nodes[2].is_up = true;
        (0..5).for_each(|_| three.step(1, 3200));
        let said = three.nodes[2].core.peer(1).and_then(|leader| leader.state);
        assert!(said.is_some_and(|said| said.lag_bytes >= 64 << 20), "{said:?}");
    }
}

#[test]
fn where_nothing_else_goes_on_nothing_stands_back() {
    let took_ms = Three::after(64 * MIB, 128 * KIB).catch_up(0, 0);
    assert!(took_ms <= 250, "{took_ms} ms");
}

/// It stayed as far behind as memory reaches: by the end of each read that had let go of the next entry.
#[test]
fn it_gets_from_the_disk_to_memory_while_much_is_written() {
    for read_ms in [1, 10] {
        let mut three = busy(32 * MIB, 4 * KIB, 1, 256 * KIB);
        three.read_ms = read_ms;
        three.catch_up(1, 256 * KIB);
    }
}

#[test]
fn a_slow_disk_gives_more_at_once() {
    let mut three = busy(64 * MIB, 128 * KIB, 1, 3200);
    three.read_ms = 15;
    let took_ms = three.catch_up(1, 3200);
    assert!(took_ms <= 2500, "{took_ms} ms");
}

#[test]
fn a_peer_for_which_all_commits_wait_is_not_held_back() {
    let mut three = busy(256 * MIB, 128 * KIB, 1, 3200);
    three.nodes[1].is_up = false;
    let took_ms = three.catch_up(1, 3200);
    assert!(took_ms <= 700, "{took_ms} ms");
}

/// A read outlasted two changes of the leader, and has what the log had before them.
#[test]
fn entries_that_were_replaced_while_they_were_read_go_to_nobody() {
    let sent = |later_terms: u64| {
        let mut three = Three::after(8 * MIB, 128 * KIB);
        while three.reading.is_empty() {
            three.step(0, 0);
        }
        let (leader, (_, wanted)) = (&mut three.nodes[0], three.reading.remove(0));
        let mut read = wanted.read(&leader.stored).expect("it is there");
        read.last_mut().expect("one at least").term += later_terms;
        leader.core.fetched(wanted, Ok(read));
        let has_entries = |(_, message): &(u64, PeerMessage)| matches!(message, PeerMessage::Raft(raft) if !raft.message.entries.is_empty());
        leader.core.output().send.iter().any(has_entries)
    };
    assert_eq!([sent(0), sent(1)], [true, false]);
}

/// A restored leader can use a term a second time, so a peer may have other entries of that term.
#[test]
fn a_confirmation_beyond_the_log_does_not_count_when_the_log_has_grown() {
    let mut three = Three::after(0, KIB);
    let now_ms = three.now_ms;
    let leader = &mut three.nodes[0].core;
    let index = leader.last() + 1;
    let confirmation = PeerMessage::Received(Received {
        term: leader.term(),
        index,
    });
    leader.message(2, confirmation.clone(), now_ms);
    leader
        .propose(Bytes::from_static(b"change"))
        .expect("the first one leads");
    assert_eq!(leader.received(), index - 1);
    leader.message(2, confirmation, now_ms);
    assert_eq!(leader.received(), index);
}

#[test]
fn a_leader_steps_down_when_a_connected_peer_has_more_entries_of_its_term() {
    let mut three = Three::after(0, KIB);
    let now_ms = three.now_ms;
    let leader = &mut three.nodes[0].core;
    let mut state = leader.peer(2).and_then(|peer| peer.state).expect("it is connected");
    state.last_term = leader.term();
    state.last_index = leader.last();
    leader.message(2, PeerMessage::State(state), now_ms);
    assert!(leader.is_leader());
    state.last_index += 1;
    leader.message(2, PeerMessage::State(state), now_ms);
    assert!(!leader.is_leader());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: (ProptestConfig::default().cases / 16).max(1), ..ProptestConfig::default() })]

    /// Up to 1,000 MB/s.
    #[test]
    fn however_much_is_written_the_peer_gains_and_nothing_is_read_twice(
        entry in (12..=20).prop_map(|bits| 1_usize << bits),
        changes in 1_usize..=4,
        len in (8..=18).prop_map(|bits| 1_usize << bits),
    ) {
        let mut three = busy(32 * MIB, entry, changes, len);
        let took_ms = three.catch_up(changes, len);
        prop_assert!(took_ms <= 1500, "{took_ms} ms");
        let read = three.bytes_read;
        let all: usize = three.nodes[0].stored.0.borrow().iter().map(|entry| entry.data.len()).sum();
        prop_assert!(read <= all + 4 * MIB, "{read} bytes read of {all}");
    }
}
