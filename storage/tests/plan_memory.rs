//! The planner asks for keys that are not in memory in as few rounds as possible. Its result is the same as if they had
//! been in memory.

use crate::model::fs::Model;
use crate::model::replica::{Replica, Shy};
use crate::model::{at, build, ops};
use crate::node::Node;
use bytes::Bytes;
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::meta::key;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::plan::op::{Op, Refusal, Rename};
use holdfast_storage::plan::{Planned, plan};
use holdfast_storage::types::Ino;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Plans with no keys in memory. Returns the result, and the number of rounds in which keys had to be loaded.
fn ask(replica: &Replica, number: usize, op: &Op) -> (Planned, usize) {
    let mut view = Shy {
        replica,
        shown: BTreeSet::new(),
    };
    for rounds in 0.. {
        match plan(&view, at(number), op) {
            Planned::Need(keys) => {
                assert!(!keys.is_empty(), "{op:?} needs nothing, yet can't go on");
                for key in keys {
                    assert!(view.shown.insert(key.clone()), "{op:?} asks for {key:?} again");
                }
            }
            planned => return (planned, rounds),
        }
    }
    unreachable!("each round shows a key that wasn't shown before")
}

proptest! {
    #![proptest_config(crate::model::config(200, "tests/regressions/plan_memory.txt"))]

    #[test]
    fn a_cold_memory_leads_to_the_same(all in ops::ops(100)) {
        let (mut model, mut replica) = (Model::new(at(0)), Replica::formatted(at(0)));
        for (number, op) in (1..).zip(&all) {
            let op = ops::aim(op, &model);
            let _ = model.apply(at(number), &op);
            let warm = plan(&replica, at(number), &op);
            let (cold, rounds) = ask(&replica, number, &op);
            prop_assert_eq!(&cold, &warm);
            let ancestors = if matches!(op, Op::Rename { .. }) { model.directories().len() } else { 0 };
            prop_assert!(rounds <= 2 + ancestors, "{:?} took {} rounds", op, rounds);
            if let Planned::Do { effects, .. } = warm {
                replica.apply(&effects);
            }
        }
    }
}

fn create(parent: Ino, name: &'static str, kind: u32) -> Op {
    build::create(parent, name, kind | 0o755, build::SUPERUSER)
}

#[test]
fn a_create_asks_once() {
    let replica = Replica::formatted(at(0));
    let view = Shy {
        replica: &replica,
        shown: BTreeSet::new(),
    };
    let Planned::Need(keys) = plan(&view, at(1), &create(Ino::ROOT, "a", libc::S_IFREG)) else {
        panic!("all is there")
    };
    assert_eq!(
        keys,
        [
            key::inode(Ino::ROOT),
            key::dirent(Ino::ROOT, b"a"),
            key::xattrs(Ino::ROOT),
            key::own(key::NEXT_INO)
        ]
    );
}

#[test]
fn a_rename_of_a_file_asks_twice_however_deep_it_lies() {
    let mut replica = Replica::formatted(at(0));
    let mut deepest = Ino::ROOT;
    for number in 0..20 {
        let Planned::Do { effects, .. } = plan(&replica, at(1), &create(deepest, "d", libc::S_IFDIR)) else {
            panic!()
        };
        replica.apply(&effects);
        deepest = Ino(2 + number);
    }
    let Planned::Do { effects, .. } = plan(&replica, at(1), &create(deepest, "f", libc::S_IFREG)) else {
        panic!()
    };
    replica.apply(&effects);
    let (name, how) = (Bytes::from("f"), Rename::Replace);
    let op = Op::Rename {
        from: deepest,
        from_name: name.clone(),
        to: Ino::ROOT,
        to_name: name,
        how,
        caller: build::SUPERUSER,
    };
    let (planned, rounds) = ask(&replica, 2, &op);
    assert!(matches!(planned, Planned::Do { .. }));
    assert_eq!(rounds, 2);
}

/// Each request for keys that are not in memory makes the operation wait for a disk read.
#[test]
fn a_rename_into_a_deep_directory_doesnt_go_to_the_disk_for_each_above_it() {
    const DEPTH: u64 = 2000;
    let mut node = Node::format(SimDisk::new(), at(0));
    for parent in 1..=DEPTH {
        node.propose(at(1), &create(Ino(parent), "d", libc::S_IFDIR))
            .expect("creates");
    }
    node.propose(at(1), &create(Ino::ROOT, "moved", libc::S_IFDIR))
        .expect("creates");
    node.apply_all();
    node.checkpoint().expect("is written");
    let node: Node<SimDisk> = Node::open(node.disk, SimMeta::clone(&node.meta)).expect("opens");
    let into = |from_name: &'static str| Op::Rename {
        from: Ino::ROOT,
        from_name: Bytes::from(from_name),
        to: Ino(DEPTH),
        to_name: Bytes::from("here"),
        how: Rename::Replace,
        caller: build::SUPERUSER,
    };
    let planned = |op: Op| {
        for looks in 0.. {
            match plan(&*node.store, at(2), &op) {
                Planned::Need(keys) => node.store.bring(&keys).expect("reads"),
                planned => return (planned, looks),
            }
        }
        unreachable!("it has all at last")
    };
    let (moved, looks) = planned(into("moved"));
    assert!(
        matches!(moved, Planned::Do { .. }) && (1..=3).contains(&looks),
        "{looks}: {moved:?}"
    );
    let (loops, _) = planned(into("d"));
    assert!(matches!(loops, Planned::Refused(Refusal::Invalid)), "{loops:?}");
}
