use super::*;
use holdfast_storage::log::effects::Effect;
use holdfast_storage::plan::op::{Caller, Rename};
use holdfast_storage::types::{Ino, Time};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const INO: Ino = Ino::ROOT;
const CALLER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};
const CREATE: Op = Op::CreateUnnamed {
    parent: INO,
    mode: 0o600,
    caller: CALLER,
};
const SIZE: u64 = 100;
const FLOORS: Floors = Floors {
    snapshots_bytes: 800,
    logs_bytes: 600,
    recordings_bytes: 400,
};

/// A view in which the inode has this class and `SIZE` bytes.
struct OfClass(Class);

impl View for OfClass {
    fn get(&self, wanted: &key::Key) -> Seen {
        let mut root = holdfast_storage::plan::root(Time::default()).into_iter();
        let value = root.find_map(|effect| match effect {
            Effect::Put { key, value } if key == *wanted => Some(value),
            _ => None,
        });
        let mut inode = Inode::decode(&value.unwrap()).unwrap();
        (inode.class, inode.size) = (self.0, SIZE);
        Seen::Value(inode.encode())
    }
}

fn write(offset: u64) -> Op {
    Op::Write {
        ino: INO,
        offset,
        data: "data".into(),
        clear_setid: false,
    }
}

fn never_refused() -> [Op; 4] {
    [
        Op::Unlink {
            parent: INO,
            name: "a".into(),
            caller: CALLER,
        },
        Op::Rename {
            from: INO,
            from_name: "a".into(),
            to: INO,
            to_name: "b".into(),
            how: Rename::Replace,
            caller: CALLER,
        },
        Op::Seal {
            ino: INO,
            size: SIZE,
            ctime: Time::default(),
            hash: [0; 32],
        },
        Op::Fallocate {
            ino: INO,
            offset: 0,
            len: SIZE,
            how: Fallocate::Punch,
            clear_setid: false,
        },
    ]
}

/// The numbers are small, so that zero and the exact boundaries occur often.
fn any_floors() -> impl Strategy<Value = Floors> {
    [0..5u64, 0..5, 0..5].prop_map(|[low, middle, high]| Floors {
        snapshots_bytes: low + middle + high,
        logs_bytes: low + middle,
        recordings_bytes: low,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn classes_give_way_in_order(floors in any_floors(), volume in 0..200u64, room in 0..14u64) {
        let floors = floors.fitted(volume);
        let levels = [floors.recordings_bytes, floors.logs_bytes, floors.snapshots_bytes, volume / 10];
        prop_assert!(levels.is_sorted());
        for class in Class::ALL {
            let demand = |op: &Op| Demand::of(&OfClass(class), op);
            let is_refused = |op: &Op| demand(op).is_below_floor(floors.shortage(room));
            let stops_logs = class == Class::Logs && room < floors.logs_bytes;
            let stops_recordings = class == Class::Recordings && room < floors.recordings_bytes;
            prop_assert_eq!(is_refused(&CREATE), stops_logs || stops_recordings);
            for finishing in [write(SIZE), write(0), Op::Link { ino: INO, parent: INO, name: "a".into() }] {
                prop_assert_eq!(is_refused(&finishing), stops_logs);
            }
            for op in never_refused() {
                prop_assert!(!is_refused(&op) && demand(&op).fits_reserve(true));
            }
        }
    }

    #[test]
    fn a_handover_restores_writes_and_is_not_repeated(
        floors in any_floors(),
        [old, new, third] in [0..10u64, 0..10, 0..10],
    ) {
        if floors.switchover_restores_writes(old, [new, third], 4) {
            let room = new.min(old.max(third));
            prop_assert!(room > old + 2 && floors.shortage(room) < Shortage::Recordings);
            prop_assert!(!floors.switchover_restores_writes(0, [old, third], 4));
        }
    }
}

#[test]
fn the_role_moves_for_recordings_and_the_reserve_but_not_for_logs() {
    let moves = |floors: Floors, own| floors.switchover_restores_writes(own, [5000; 2], 100);
    assert!(moves(FLOORS, 399) && !moves(FLOORS, 400));
    assert!(moves(Floors::default(), 0) && !moves(Floors::default(), 1));
}

#[test]
fn only_overwrites_use_the_reserve() {
    let fits = |op, is_spent| Demand::of(&OfClass(Class::Database), &op).fits_reserve(is_spent);
    assert!(fits(write(SIZE - 4), false) && !fits(write(SIZE - 4), true));
    assert!(!fits(write(SIZE - 3), false) && !fits(CREATE, false));
}

#[test]
fn floors_shrink_only_on_a_small_volume() {
    assert_eq!(FLOORS.fitted(4 << 40), FLOORS);
    assert_eq!(FLOORS.fitted(4000).logs_bytes, 300);
    assert_eq!(Floors::default().fitted(4000).shortage(0), Shortage::None);
}

#[test]
fn the_scarcer_of_bytes_and_inodes_is_the_headroom() {
    let with = |free_files, files| {
        headroom(
            Space {
                free: 500,
                total: 1000,
                free_files,
                files,
            },
            100,
        )
    };
    assert_eq!([with(90, 100), with(3, 100), with(0, 100)], [400, 30, 0]);
    assert_eq!(with(u64::MAX, u64::MAX), 400);
}
