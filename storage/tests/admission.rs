//! Every entry that `log::admission::admit` accepts can be logged, read back and applied, with the smallest log on a
//! real file system.

use crate::node::identity;
use bytes::Bytes;
use holdfast_storage::apply::{Applier, Committed};
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::log::LogEntry;
use holdfast_storage::log::admission::{Inadmissible, MAX_ENTRY, MAX_KEY, admit};
use holdfast_storage::log::effects::{CheckPart, Effect, Entry};
use holdfast_storage::meta::{digest, key, rocks::Rocks};
use holdfast_storage::open;
use holdfast_storage::store::checkpoint;
use holdfast_storage::types::{Ino, MAX_FILE, MAX_OFFSET, MAX_WRITE, Term};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use std::cell::RefCell;

fn bytes(fillers: &'static [u8]) -> impl Strategy<Value = Bytes> {
    let limits = select(vec![0, MAX_KEY, MAX_WRITE, MAX_WRITE + 1, MAX_ENTRY - 64, 5 << 20]);
    (
        prop_oneof![3 => 0..40_usize, 2 => 0..9000_usize, 2 => limits],
        select(fillers),
    )
        .prop_map(|(len, byte)| vec![byte; len].into())
}

fn offset() -> impl Strategy<Value = u64> {
    let limits = select(vec![MAX_FILE, 2 * MAX_FILE, MAX_OFFSET, u64::MAX]);
    prop_oneof![2 => 0..20_000_u64, 1 => (limits, 0..20_000_u64).prop_map(|(limit, below)| limit - below)]
}

fn effect() -> impl Strategy<Value = Effect> {
    let (ino, key) = (
        Ino(2),
        || prop_oneof![9 => bytes(key::KINDS), 1 => Just(Bytes::from_static(key::APPLIED))],
    );
    prop_oneof![
    3 => (key(), bytes(b"v")).prop_map(|(key, value)| Effect::Put { key, value }),
    1 => key().prop_map(|key| Effect::Delete { key }),
    3 => (offset(), bytes(b"\0w")).prop_map(move |(offset, data)| Effect::Write { ino, offset, data }),
    1 => offset().prop_map(move |size| Effect::Truncate { ino, size }),
    1 => (offset(), offset()).prop_map(move |(offset, len)| Effect::Zero { ino, offset, len }),
    1 => Just(Effect::Purge { ino }),
    1 => (offset(), offset()).prop_map(move |(offset, len)| Effect::Check { id: 1, part: CheckPart::Data { ino, offset, len } }),
    ]
}

#[test]
fn every_admitted_entry_is_logged_and_applied() {
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let disk = RealDisk::open(directory.path()).unwrap();
    open::format(&disk, &identity(), 0).unwrap();
    let opened = open::open(disk, Rocks::create(&directory.path().join("meta")).unwrap(), identity()).unwrap();
    let (store, term) = (opened.store, Term(1));
    let writers = RefCell::new((opened.log, Applier::new(store.clone(), opened.redo).unwrap()));
    let mut runner = TestRunner::new(crate::model::config(600, "tests/regressions/admission.txt"));
    let outcome = runner.run(&prop::collection::vec(effect(), 1..4).no_shrink(), |effects| {
        let Ok(data) = admit(&Entry { term, effects }) else {
            return Ok(());
        };
        let ((log, applier), index) = (&mut *writers.borrow_mut(), store.applied().next());
        log.append(
            None,
            &[LogEntry {
                index,
                term,
                kind: 0,
                data,
            }],
        )?;
        let data = log.reader().read(index, index.next(), 0)?.remove(0).data;
        applier.apply(&[Committed { index, term, data }])?;
        if log.free_bytes() < 8 << 20 {
            log.trim(checkpoint::run(&store)?);
        }
        Ok(())
    });
    outcome.unwrap_or_else(|failure| panic!("{:.2000}", failure.to_string()));
    assert!(
        store.applied().0 > u64::from(runner.config().cases / 4),
        "too few entries were admitted"
    );
    assert_eq!(digest::verify(&store.meta).unwrap(), None);
}

#[test]
fn a_key_that_is_too_long_to_create_can_be_deleted() {
    let (key, value) = (Bytes::from(vec![b'm'; MAX_KEY + 1]), Bytes::new());
    let admit = |effect| {
        admit(&Entry {
            term: Term(1),
            effects: vec![effect],
        })
        .map(drop)
    };
    assert_eq!(admit(Effect::Delete { key: key.clone() }), Ok(()));
    assert_eq!(admit(Effect::Put { key, value }), Err(Inadmissible::KeyTooLong));
}
