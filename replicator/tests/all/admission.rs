//! In which order changes get into a log that took none for a moment: calls and the database don't wait behind a flood of log lines.

use bytes::Bytes;
use holdfast_replicator::write::request::{Request, Wait};
use holdfast_replicator::write::sequencer::{Now, Propose, Sequencer, Submitted};
use holdfast_storage::disk::sim::SimDisk;
use holdfast_storage::log::Geometry;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::sim::SimMeta;
use holdfast_storage::plan::op::{Caller, Op};
use holdfast_storage::store::Store;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{Ino, LogIndex, Term, Time};
use holdfast_storage::{open, plan};

const NOW: Now = Now {
    wall: Time { secs: 1, nanos: 0 },
    boot_ms: 1000,
};

#[derive(Default)]
struct Log {
    is_full: bool,
    last: u64,
    /// The files that were written to.
    written: Vec<Ino>,
}

impl Propose for Log {
    fn propose(&mut self, _: &Op, data: Bytes) -> Option<LogIndex> {
        if self.is_full {
            return None;
        }
        self.last += 1;
        let entry = Entry::decode(LogIndex(self.last), &data).unwrap();
        let written = entry.effects.iter().filter_map(|effect| match effect {
            Effect::Write { ino, .. } => Some(*ino),
            _ => None,
        });
        self.written.extend(written);
        Some(LogIndex(self.last))
    }
}

type Waiting = Sequencer<SimDisk, SimMeta>;

fn submit(sequencer: &mut Waiting, store: &Store<SimDisk, SimMeta>, log: &mut Log, op: Op) {
    let mut request = Request {
        op,
        wait: Wait::Sequenced,
        deadline_ms: 10_000,
        done: Box::new(|outcome| drop(outcome.unwrap())),
    };
    while let Submitted::Fetch(again, keys) = sequencer.submit(request, log, Term(1), NOW) {
        keys.iter().for_each(|key| drop(store.value(key).unwrap()));
        request = again;
    }
}

fn create(parent: Ino, name: &'static str, mode: u32, class: Option<Class>) -> Op {
    Op::Create {
        parent,
        name: name.into(),
        mode,
        rdev: 0,
        target: Bytes::new(),
        class,
        caller: Caller {
            uid: 0,
            gid: 0,
            umask: 0,
        },
    }
}

fn write(ino: Ino) -> Op {
    Op::Write {
        ino,
        offset: 0,
        data: "a line".into(),
        clear_setid: false,
    }
}

#[test]
fn what_waits_to_be_admitted_goes_before_logs() {
    let disk = SimDisk::default();
    let identity = Identity {
        cluster: "pbx".into(),
        node: "n1".into(),
        store: [1; 16],
        joined: LogIndex::ZERO,
    };
    let geometry = Geometry {
        segment_bytes: 512 << 10,
        segments: 4,
    };
    open::format_as(&disk, &identity, geometry).unwrap();
    let store = open::open(disk, SimMeta::new(), identity).unwrap().store;
    let mut sequencer = Sequencer::new(store.clone(), std::sync::Arc::default());
    let mut log = Log {
        last: 1,
        ..Log::default()
    };
    store.overlay.sequence(LogIndex(1), &plan::root(NOW.wall));
    let named = |parent, name: &str| store.lookup(parent, name.as_bytes()).unwrap().0;
    let (file, directory) = (libc::S_IFREG | 0o644, libc::S_IFDIR | 0o755);
    let create_logs = create(Ino::ROOT, "log", directory, Some(Class::Logs));
    submit(&mut sequencer, &store, &mut log, create_logs);
    let logs = named(Ino::ROOT, "log");
    submit(&mut sequencer, &store, &mut log, create(logs, "lines", file, None));
    submit(&mut sequencer, &store, &mut log, create(Ino::ROOT, "call", file, None));
    let (lines, call) = (named(logs, "lines"), named(Ino::ROOT, "call"));

    log.is_full = true;
    for ino in [call, lines, lines, call] {
        submit(&mut sequencer, &store, &mut log, write(ino));
    }
    assert_eq!(log.written, []);
    log.is_full = false;
    sequencer.drain(&mut log, Term(1), NOW, &mut Vec::new());
    assert_eq!(log.written, [call, call, lines, lines]);
}
