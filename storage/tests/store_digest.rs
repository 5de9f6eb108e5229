//! A replica's digest depends only on the applied entries, and reveals when the database holds something else.

use crate::model::{at, ops};
use crate::node::Node;
use crate::node::script::{Life, Step, borders};
use bytes::Bytes;
use holdfast_storage::data::sums;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::log::effects::Effect;
use holdfast_storage::meta::{Change, Meta, digest, key};
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::{Ino, LogIndex};
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Event {
    Step(Step),
    Checkpoint,
    Crash(u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => borders().prop_map(|op| Event::Step(Step::Op(op))),
        4 => ops::op().prop_map(|op| Event::Step(Step::Op(op))),
        2 => Just(Event::Step(Step::Append)),
        3 => (1..6usize).prop_map(|count| Event::Step(Step::Apply(count))),
        1 => Just(Event::Checkpoint),
        1 => any::<u64>().prop_map(Event::Crash),
    ]
}

proptest! {
    #![proptest_config(crate::model::config(150, "tests/regressions/store_digest.txt"))]

    /// After any batches, checkpoints and crashes, the digest equals that of a replica that applied the same entries in
    /// one batch.
    #[test]
    fn replicas_that_applied_the_same_have_the_same(events in prop::collection::vec(event(), 1..120)) {
        let mut life = Life::begin(SimDisk::new());
        for event in &events {
            match event {
                Event::Step(step) => life.step(step).expect("nothing fails here"),
                // This checkpoint does not trim the log, because the other replica needs all entries.
                Event::Checkpoint => {
                    checkpoint::run(&life.node.store).expect("checkpoints");
                },
                Event::Crash(seed) => {
                    life.node.disk.crash(*seed);
                    life.node.meta.crash(seed / 7);
                    life.node = Node::open(life.node.disk.clone(), life.node.meta.clone()).expect("opens");
                    life.models.truncate(life.node.logged().0 as usize + 1);
                    // Redo must finish before the next operation is planned.
                    life.node.apply(usize::MAX).expect("redoes");
                }
            }
        }
        let mut node = life.node;
        let found = node.digest();
        prop_assert_eq!(digest::verify(&node.meta).expect("reads"), None);
        let read = node.log.reader().read(LogIndex(2), LogIndex(node.logged().0 + 1), usize::MAX);
        let Ok(entries) = read else {
            // The log became full and was trimmed, so the other replica cannot get all entries.
            return Ok(());
        };
        let mut other = Node::format(SimDisk::new(), at(0));
        other.waiting = entries;
        other.waiting.pop();
        prop_assert_eq!(other.digest(), found);
    }
}

#[test]
fn what_was_changed_beside_it_is_found_and_said_from_then_on() {
    let mut node = Node::format(SimDisk::new(), at(0));
    let mut other = Node::format(SimDisk::new(), at(0));
    let right = node.digest();
    assert_eq!(other.digest(), right);
    let group = key::sums(Ino(9), 0);
    let put = Change::Put(group.clone(), Bytes::copy_from_slice(&sums::of(&[0; 4096])));
    node.meta.write(vec![put]).expect("writes");
    assert_eq!(node.digest(), right, "it says what was applied");
    let mismatch = digest::verify(&node.meta)
        .expect("reads")
        .expect("holds something else");
    // Apply another entry between finding the mismatch and correcting the digest.
    let root = key::xattrs(Ino::ROOT);
    for node in [&mut node, &mut other] {
        let effect = Effect::Put {
            key: root.clone(),
            value: Bytes::from_static(b"\x01"),
        };
        node.sequence(vec![effect]);
        node.append().and_then(|()| node.apply(9)).expect("applies");
    }
    node.applier.correct_digest(mismatch).expect("writes");
    let said = node.digest();
    assert_ne!(said, other.digest());
    assert_eq!(digest::verify(&node.meta).expect("reads"), None);
    // The corrected digest survives a restart.
    let mut node = Node::open(node.disk.clone(), node.meta.clone()).expect("opens");
    node.apply(usize::MAX).expect("redoes");
    assert_eq!(node.digest(), said);
}
