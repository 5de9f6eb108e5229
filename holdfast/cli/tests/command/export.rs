//! `holdfast export`: each test builds a store without a cluster, and compares the exported tree with what it wrote.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use holdfast_storage::apply::{Applier, Committed, Redo};
use holdfast_storage::data;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::log::effects::{Effect, Entry};
use holdfast_storage::log::{HardState, LogEntry};
use holdfast_storage::meta::key;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::{Change, Meta as _};
use holdfast_storage::open::{self, Opened};
use holdfast_storage::plan::op::{Caller, Op, Reply, SetAttr, SetTime, SetXattr};
use holdfast_storage::plan::{self, Planned};
use holdfast_storage::store::checkpoint;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{BLOCK, Ino, LogIndex, Term, Time};

use super::{at, outcome};

const ROOT: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};
const TERM: Term = Term(2);
const NOW: Time = Time {
    secs: 1_700_000_000,
    nanos: 123_456_789,
};

struct Node {
    scratch: tempfile::TempDir,
    store: PathBuf,
    opened: Opened<RealDisk, Rocks>,
    applier: Applier<RealDisk, Rocks>,
    entries: Vec<LogEntry>,
}

fn holdfast(arguments: &[&str]) -> (i32, String, String) {
    outcome(&super::holdfast(arguments))
}

impl Node {
    fn new() -> Self {
        let scratch = tempfile::tempdir().unwrap();
        let store = scratch.path().join("store");
        let out = scratch.path().join("etc");
        let arguments = "init --cluster pbx --node n1=10.0.0.1 --node n2=10.0.0.2 --node n3=10.0.0.3 --store";
        let arguments = Vec::from_iter(arguments.split(' ').chain([at(&store), "--out", at(&out)]));
        let (code, _, complaint) = holdfast(&arguments);
        assert_eq!(code, 0, "{complaint}");
        let config = holdfast_config::load(&out.join("n1/holdfast.toml")).unwrap();
        fs::create_dir(&store).unwrap();
        let disk = RealDisk::open(&store).unwrap();
        let identity = Identity {
            cluster: config.cluster.id,
            node: "n1".into(),
            store: [3; 16],
            joined: LogIndex::ZERO,
        };
        open::format(&disk, &identity, 1 << 20).unwrap();
        let opened = open::open(disk, Rocks::create(&store.join("meta")).unwrap(), identity).unwrap();
        let applier = Applier::new(opened.store.clone(), Redo::default()).unwrap();
        let mut node = Self {
            scratch,
            store,
            opened,
            applier,
            entries: Vec::new(),
        };
        node.sequence(plan::root(NOW));
        node
    }

    fn sequence(&mut self, effects: Vec<Effect>) {
        let index = LogIndex(self.entries.len() as u64 + 1);
        self.opened.store.overlay.sequence(index, &effects);
        self.entries.push(LogEntry {
            index,
            term: TERM,
            kind: 0,
            data: Entry { term: TERM, effects }.encode(),
        });
    }

    fn do_it(&mut self, op: &Op) -> Ino {
        loop {
            match plan::plan(&*self.opened.store, NOW, op) {
                Planned::Do { effects, reply, .. } => {
                    self.sequence(effects);
                    return if let Reply::Inode(ino, _) = reply { ino } else { Ino(0) };
                }
                Planned::Need(keys) => keys.iter().for_each(|key| drop(self.opened.store.value(key).unwrap())),
                Planned::Refused(refusal) => panic!("{op:?}: {refusal}"),
            }
        }
    }

    fn create(&mut self, parent: Ino, name: &str, mode: u32, rdev: u32, target: &'static str) -> Ino {
        let caller = Caller {
            uid: 1000,
            gid: 1001,
            umask: 0,
        };
        self.do_it(&Op::Create {
            parent,
            name: name.to_owned().into(),
            mode,
            rdev,
            target: target.into(),
            class: None,
            caller,
        })
    }

    fn write(&mut self, ino: Ino, offset: u64, bytes: Vec<u8>) {
        self.do_it(&Op::Write {
            ino,
            offset,
            data: bytes.into(),
            clear_setid: false,
        });
    }

    fn corrupt(&self, file: Ino, offset: u64) {
        let backing = File::options().write(true).open(self.store.join(data::path(file)));
        backing.unwrap().write_at(b"X", offset).unwrap();
    }

    fn append(&mut self, commit: u64) {
        let known = self.opened.log.reader().last_index().0 as usize;
        let state = HardState {
            term: TERM,
            vote: 1,
            commit: LogIndex(commit),
        };
        self.opened.log.append(Some(state), &self.entries[known..]).unwrap();
    }

    fn apply(&mut self, to: usize) {
        let from = self.opened.store.applied().0 as usize;
        let committed = |entry: &LogEntry| Committed {
            index: entry.index,
            term: entry.term,
            data: entry.data.clone(),
        };
        self.applier
            .apply(&self.entries[from..to].iter().map(committed).collect::<Vec<_>>())
            .unwrap();
    }

    /// Leaves the store as a graceful stop of the daemon does.
    fn stop(&mut self) {
        let last = self.entries.len();
        self.append(last as u64);
        self.apply(last);
        checkpoint::run(&self.opened.store).unwrap();
        open::mark_clean(self.opened.store.data.disk(), LogIndex(last as u64)).unwrap();
    }

    /// Closes the store and exports it into `out` in the returned directory. Also returns the exit code and the output.
    fn export(self) -> (tempfile::TempDir, (i32, String, String)) {
        drop((self.applier, self.opened));
        let outcome = export(self.scratch.path());
        (self.scratch, outcome)
    }
}

fn export(scratch: &Path) -> (i32, String, String) {
    let (config, out) = (scratch.join("etc/n1/holdfast.toml"), scratch.join("out"));
    holdfast(&["export", "--config", at(&config), "--out", at(&out)])
}

fn times(path: &Path) -> [(i64, i64); 2] {
    let meta = path.symlink_metadata().unwrap();
    [(meta.atime(), meta.atime_nsec()), (meta.mtime(), meta.mtime_nsec())]
}

fn assert_root() {
    assert!(
        rustix::process::geteuid().is_root(),
        "this test makes devices and sets owners: it needs root"
    );
}

#[test]
fn everything_in_a_store_is_exported() {
    assert_root();
    let mut node = Node::new();
    let dir = node.create(Ino::ROOT, "dir", libc::S_IFDIR | 0o2755, 0, "");
    let file = node.create(dir, "file", libc::S_IFREG | 0o640, 0, "");
    node.write(file, 0, b"begin".to_vec());
    node.write(file, 5 << 20, b"end".to_vec());
    node.do_it(&Op::Link {
        ino: file,
        parent: Ino::ROOT,
        name: "other name".into(),
    });
    node.do_it(&Op::SetXattr {
        ino: file,
        name: "user.note".into(),
        value: Bytes::from_static(b"x\0y"),
        how: SetXattr::Any,
        caller: ROOT,
    });
    let old = SetTime::To(Time {
        secs: 1_234_567_890,
        nanos: 987_654_321,
    });
    let set = SetAttr {
        mode: Some(0o4751),
        mtime: Some(old),
        ..SetAttr::default()
    };
    node.do_it(&Op::SetAttr { ino: file, set });
    node.create(dir, "link", libc::S_IFLNK, 0, "../no/where");
    node.create(dir, "pipe", libc::S_IFIFO | 0o600, 0, "");
    node.create(dir, "device", libc::S_IFCHR | 0o620, 0x0103, "");
    node.create(dir, "empty", libc::S_IFREG | 0o400, 0, "");
    let sparse = node.create(Ino::ROOT, "sparse", libc::S_IFREG | 0o644, 0, "");
    node.do_it(&Op::SetAttr {
        ino: sparse,
        set: SetAttr {
            size: Some(1 << 40),
            ..SetAttr::default()
        },
    });
    let large = node.create(Ino::ROOT, "large", libc::S_IFREG | 0o644, 0, "");
    let bytes: Vec<u8> = (0..3_000_001u32).map(|number| (number % 251) as u8).collect();
    for (number, piece) in bytes.chunks(700_000).enumerate() {
        node.write(large, number as u64 * 700_000, piece.to_vec());
    }
    for number in 0..1500 {
        node.create(dir, &format!("many-{number}"), libc::S_IFREG | 0o600, 0, "");
    }
    node.stop();
    let last = node.entries.len();
    let (scratch, (code, said, complaint)) = node.export();
    assert_eq!(code, 0, "{complaint}");
    assert!(
        said.contains(&format!("as of log entry {last}")) && said.contains("2 directories"),
        "{said}"
    );
    assert!(!complaint.contains("are included"), "{complaint}");

    let out = scratch.path().join("out");
    let file = out.join("dir/file");
    let meta = file.metadata().unwrap();
    assert_eq!(
        (meta.mode() & 0o7777, meta.uid(), meta.gid(), meta.nlink()),
        (0o4751, 1000, 1001, 2)
    );
    assert_eq!(meta.ino(), out.join("other name").metadata().unwrap().ino());
    assert_eq!(times(&file)[1], (1_234_567_890, 987_654_321));
    assert!(
        meta.blocks() * 512 < 1 << 20,
        "the hole is kept: {} blocks",
        meta.blocks()
    );
    let content = fs::read(&file).unwrap();
    assert_eq!(
        (content.len(), &content[..5], &content[5 << 20..]),
        ((5 << 20) + 3, b"begin".as_slice(), b"end".as_slice())
    );
    let mut value = [0; 16];
    assert_eq!(rustix::fs::getxattr(&file, "user.note", &mut value).unwrap(), 3);
    assert_eq!(&value[..3], b"x\0y");
    let [_, modified] = times(&out.join("dir"));
    assert_eq!(
        modified,
        (NOW.secs, NOW.nanos.into()),
        "writing its entries didn't change a directory's time"
    );
    assert_eq!(times(&out.join("dir/link"))[1], (NOW.secs, NOW.nanos.into()));
    assert_eq!(out.join("dir").metadata().unwrap().mode() & 0o7777, 0o2755);
    assert_eq!(fs::read_link(out.join("dir/link")).unwrap(), Path::new("../no/where"));
    assert!(out.join("dir/pipe").metadata().unwrap().file_type().is_fifo());
    let device = out.join("dir/device").metadata().unwrap();
    assert!(device.file_type().is_char_device());
    assert_eq!(device.rdev(), 0x0103);
    assert_eq!(out.join("dir/empty").metadata().unwrap().len(), 0);
    let sparse = out.join("sparse").metadata().unwrap();
    assert_eq!((sparse.len(), sparse.blocks()), (1 << 40, 0));
    assert!(
        fs::read(out.join("large")).unwrap() == bytes,
        "the large file is the same"
    );
    assert_eq!(fs::read_dir(out.join("dir")).unwrap().count(), 1505);

    // A second export is refused, because the first one is there. The store still has its clean-stop marker.
    let (code, _, complaint) = export(scratch.path());
    assert_eq!(code, 1);
    assert!(complaint.contains("is not empty"), "{complaint}");
    assert!(scratch.path().join("store/clean-stop").exists());
}

/// Leaves a store as a power failure does. Its node knows that the entries up to 7 are committed, and has two more.
fn crashed_node() -> Node {
    let mut node = Node::new();
    let file = node.create(Ino::ROOT, "file", libc::S_IFREG | 0o644, 0, "");
    let deleted = node.create(Ino::ROOT, "deleted", libc::S_IFREG | 0o644, 0, "");
    node.write(deleted, 0, vec![b'd'; 5000]);
    node.append(4);
    node.apply(4);
    checkpoint::run(&node.opened.store).unwrap();
    node.write(file, 0, vec![b'a'; 5000]);
    node.do_it(&Op::Unlink {
        parent: Ino::ROOT,
        name: "deleted".into(),
        caller: ROOT,
    });
    node.do_it(&Op::Reap { ino: deleted });
    node.append(7);
    // This write reached the data file, but the crash lost its metadata, which was only in memory.
    node.opened.store.data.write_any(file, &[b'a'; 3000], 0).unwrap();
    node.write(file, 100, vec![b'b'; 50]);
    node.create(Ino::ROOT, "last", libc::S_IFREG | 0o644, 0, "");
    node.append(7);
    node
}

#[test]
fn after_a_crash_the_whole_log_is_exported_and_uncertain_entries_are_named() {
    assert_root();
    let (scratch, (code, said, complaint)) = crashed_node().export();
    assert_eq!(code, 0, "{complaint}");
    assert!(said.contains("as of log entry 9"), "{said}");
    assert!(complaint.contains("log entries 8 to 9 are included"), "{complaint}");
    let content = fs::read(scratch.path().join("out/file")).unwrap();
    assert_eq!(
        (content.len(), content[99], content[100], content[150]),
        (5000, b'a', b'b', b'a')
    );
    assert!(scratch.path().join("out/last").exists() && !scratch.path().join("out/deleted").exists());
}

/// Returns each path below a directory with its change time, and with its content if it is a file.
fn tree(directory: &Path) -> BTreeMap<PathBuf, (i64, i64, Option<Vec<u8>>)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let metadata = path.metadata().unwrap();
        if metadata.is_dir() {
            found.extend(tree(&path));
        }
        let content = fs::read(&path).ok();
        found.insert(path, (metadata.ctime(), metadata.ctime_nsec(), content));
    }
    found
}

#[test]
fn neither_an_export_nor_a_check_changes_the_store() {
    assert_root();
    let node = crashed_node();
    drop((node.applier, node.opened));
    let before = tree(&node.store);
    let (code, _, complaint) = export(node.scratch.path());
    assert_eq!(code, 0, "{complaint}");
    assert!(tree(&node.store) == before, "the export has changed the store");
    let (code, said, complaint) = holdfast(&["check", "--store", at(&node.store)]);
    assert_eq!(code, 0, "{said}{complaint}");
    assert!(tree(&node.store) == before, "the check has changed the store");
}

#[test]
fn a_log_that_cannot_be_replayed_to_its_end_gives_no_state() {
    assert_root();
    let mut node = Node::new();
    let file = node.create(Ino::ROOT, "file", libc::S_IFREG | 0o644, 0, "");
    node.write(file, 0, vec![b'a'; 5000]);
    node.append(3);
    node.apply(3);
    checkpoint::run(&node.opened.store).unwrap();
    node.write(file, 0, vec![b'b'; 50]);
    node.entries[3].data = b"no entry of any release".to_vec().into();
    node.append(4);
    let (scratch, (code, said, complaint)) = node.export();
    assert_eq!(code, 1, "{said}");
    assert!(complaint.contains("cannot be replayed"), "{complaint}");
    assert!(said.contains("NOT a consistent state") && !(said + &complaint).contains("as of log entry"));
    assert_eq!(fs::read(scratch.path().join("out/file")).unwrap(), vec![b'a'; 5000]);
}

#[test]
fn a_name_with_control_characters_is_escaped_in_messages_and_exact_on_disk() {
    assert_root();
    let name = "a\nb\u{1b}[31m\\\u{202e}";
    let mut node = Node::new();
    let file = node.create(Ino::ROOT, name, libc::S_IFREG | 0o644, 0, "");
    node.write(file, 0, vec![b'a'; BLOCK as usize]);
    node.stop();
    node.corrupt(file, 5);
    let shown = r"/a\nb\x1b[31m\\\xe2\x80\xae";

    let (scratch, (_, _, complaint)) = node.export();
    assert!(complaint.contains(&format!("{shown}: corrupt")), "{complaint:?}");
    assert!(scratch.path().join("out").join(name).is_file());

    let store = scratch.path().join("store");
    let (_, _, complaint) = holdfast(&["check", "--store", at(&store)]);
    assert!(
        complaint.contains(&format!("({shown}): checksum mismatch")),
        "{complaint:?}"
    );
}

#[test]
fn a_damaged_block_is_reported_and_the_rest_is_exported() {
    assert_root();
    let mut node = Node::new();
    let file = node.create(Ino::ROOT, "file", libc::S_IFREG | 0o644, 0, "");
    node.write(file, 0, vec![b'a'; 3 * BLOCK as usize]);
    node.create(Ino::ROOT, "sound", libc::S_IFREG | 0o644, 0, "");
    node.stop();
    node.corrupt(file, BLOCK + 5);
    let (scratch, (code, said, complaint)) = node.export();
    assert_eq!(code, 1);
    assert!(
        complaint.contains("/file: corrupt: 1 of its 4096-byte blocks, at 4096:"),
        "{complaint}"
    );
    assert!(said.contains("2 other inodes"), "{said}");
    let content = fs::read(scratch.path().join("out/file")).unwrap();
    assert_eq!(
        (content.len(), content[4096 + 5], content[4096 + 6]),
        (3 * BLOCK as usize, b'X', b'a')
    );
    assert!(scratch.path().join("out/sound").exists());
}

/// The contents of such a directory have their own names and inodes, so they can still be read.
#[test]
fn directories_with_corrupt_attributes_are_exported_with_their_contents() {
    assert_root();
    let mut node = Node::new();
    let directory = node.create(Ino::ROOT, "dir", libc::S_IFDIR | 0o755, 0, "");
    node.create(directory, "inside", libc::S_IFREG | 0o644, 0, "");
    node.stop();
    let meta = &node.opened.store.meta;
    let corrupt = |ino| Change::Put(key::inode(ino), Bytes::from_static(b"rot"));
    meta.write(vec![corrupt(Ino::ROOT), corrupt(directory)]).unwrap();
    meta.flush().unwrap();
    let (scratch, (code, said, complaint)) = node.export();
    assert_eq!(code, 1, "{said}");
    assert!(complaint.contains("/dir: cannot read inode 2"), "{complaint}");
    assert!(scratch.path().join("out/dir/inside").exists(), "{complaint}");
}

/// This store may be the last copy of the files, so the export must not give up.
#[test]
fn a_store_that_cannot_be_opened_is_exported_without_replaying_the_log() {
    assert_root();
    let damages: [&[&str]; 5] = [
        &["log/0000000000000001.seg"],
        &["log/format"],
        &["copying"],
        &["recovering.rest"],
        &["checkpoint.a", "checkpoint.b"],
    ];
    for damage in damages {
        let mut node = Node::new();
        let file = node.create(Ino::ROOT, "file", libc::S_IFREG | 0o644, 0, "");
        node.write(file, 0, vec![b'a'; 5000]);
        let applied = node.entries.len() as u64;
        node.stop();
        node.create(Ino::ROOT, "later", libc::S_IFREG | 0o644, 0, "");
        node.append(applied + 1);
        for path in damage {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(node.store.join(path));
            file.unwrap()
                .write_all_at(b"nothing that was ever written here", 0)
                .unwrap();
        }
        let (scratch, (code, said, complaint)) = node.export();
        assert_eq!(code, 1, "{damage:?}: {said}");
        assert!(
            complaint.contains("without replaying the log"),
            "{damage:?}: {complaint}"
        );
        assert!(said.contains("NOT a consistent state") && !(said + &complaint).contains("as of log entry"));
        assert_eq!(fs::read(scratch.path().join("out/file")).unwrap(), vec![b'a'; 5000]);
        assert!(!scratch.path().join("out/later").exists());
    }
}

#[test]
fn a_store_in_use_or_none_at_all_is_refused() {
    let mut node = Node::new();
    node.stop();
    let lock = File::create(node.store.join("lock")).unwrap();
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).unwrap();
    let (scratch, (code, _, complaint)) = node.export();
    assert_eq!(code, 1);
    assert!(
        complaint.contains("is in use") && complaint.contains("systemctl stop holdfast"),
        "{complaint}"
    );
    assert!(!scratch.path().join("out").exists());
    drop(lock);
    fs::remove_file(scratch.path().join("store/identity")).unwrap();
    let (code, _, complaint) = export(scratch.path());
    assert_eq!(code, 1);
    assert!(complaint.contains("there is no store in"), "{complaint}");
}
