//! Compares the kernel's cached listings and attributes with what is stored.

use crate::fixture::{Fixture, eventually};
use holdfast_fuse_mount::Backend;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::plan::op::{Caller, Op, Step};
use holdfast_storage::types::Ino;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rustix::fs::{AtFlags, CWD, RawDir, SeekFrom, StatxFlags, XattrFlags, seek, setxattr, statx};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::mem::MaybeUninit;

type Names = BTreeSet<String>;
type Change = fn(&Fixture);

/// An open directory, with the names that it has had ever since it was opened or rewound.
struct Reader {
    handle: File,
    must_show: Names,
    /// Each name that was shown, with the position after it.
    shown: Vec<(String, u64)>,
}

impl Reader {
    fn new(handle: File, names: &Names) -> Self {
        seek(&handle, SeekFrom::Start(0)).unwrap();
        Self {
            handle,
            must_show: names.clone(),
            shown: Vec::new(),
        }
    }

    /// Makes one system call, and returns false at the end.
    fn read(&mut self, present: &Names) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 2048];
        let mut entries = RawDir::new(&self.handle, &mut buffer);
        while let Some(entry) = entries.next() {
            let entry = entry.unwrap();
            let name = entry.file_name().to_str().unwrap().to_owned();
            if !name.starts_with('.') {
                assert!(present.contains(&name), "stale: {name}");
                assert!(self.shown.iter().all(|(shown, _)| *shown != name), "twice: {name}");
                self.shown.push((name, entry.next_entry_cookie()));
            }
            if entries.is_buffer_empty() {
                return true;
            }
        }
        let shown: Names = self.shown.iter().map(|(name, _)| name.clone()).collect();
        assert_eq!(self.must_show.difference(&shown).next(), None, "missing");
        false
    }
}

/// Deletes a file behind the kernel's back, as retention does.
fn delete_in_daemon(fs: &Fixture, name: &str) {
    let op = Op::Unlink {
        parent: Ino::ROOT,
        name: name.to_owned().into(),
        caller: Caller {
            uid: 0,
            gid: 0,
            umask: 0,
        },
    };
    let recordings = fs.mounted.as_ref().unwrap().recordings().unwrap();
    recordings.commit(vec![Step::Op(op)], Wait::Committed).unwrap();
}

fn run_listings(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut fs = Fixture::new();
    let mut unused = (0..).map(|number| format!("{number:x<200}"));
    let mut names: Names = unused.by_ref().take(60).collect();
    names.iter().for_each(|name| fs::write(fs.path(name), "").unwrap());
    let mut readers: Vec<Reader> = Vec::new();
    for _ in 0..1500 {
        let old = names.iter().choose(&mut random).unwrap().clone();
        let new = unused.next().unwrap();
        let chosen = (0..readers.len()).choose(&mut random);
        match (random.random_range(0..100), chosen) {
            (0..4, _) => {
                fs::write(fs.path(&new), "").unwrap();
                names.insert(new);
            }
            (4..6, _) if names.len() > 1 => fs::remove_file(fs.path(&names.take(&old).unwrap())).unwrap(),
            (6..9, _) => {
                fs::rename(fs.path(&names.take(&old).unwrap()), fs.path(&new)).unwrap();
                names.insert(new);
            }
            (9..11, _) if names.len() > 1 => {
                delete_in_daemon(&fs, &names.take(&old).unwrap());
                // Only a handle that is open already depends on the invalidation.
                if chosen.is_some() {
                    let recordings = fs.mounted.as_ref().unwrap().recordings().unwrap();
                    recordings.invalidate_directory(Ino::ROOT);
                }
            }
            (11, _) if random.random_ratio(1, 4) => {
                readers.clear();
                fs.fail_over();
            }
            (12..24, Some(at)) => drop(readers.swap_remove(at)),
            (24..28, Some(at)) => {
                let handle = readers.swap_remove(at).handle;
                readers.push(Reader::new(handle, &names));
            }
            (28..34, Some(at)) if !readers[at].shown.is_empty() => {
                let reader = &mut readers[at];
                reader.shown.truncate(random.random_range(1..=reader.shown.len()));
                seek(&reader.handle, SeekFrom::Start(reader.shown.last().unwrap().1)).unwrap();
            }
            (34..50, Some(at)) => while readers[at].read(&names) {},
            (50..90, Some(at)) => drop(readers[at].read(&names)),
            _ if readers.len() < 3 => readers.push(Reader::new(File::open(fs.path(".")).unwrap(), &names)),
            _ => {}
        }
        for reader in &mut readers {
            reader.must_show.retain(|name| names.contains(name));
        }
    }
}

#[test]
fn listings_show_what_the_model_demands_through_changes_seeks_and_failovers() {
    for seed in 0..8 {
        println!("seed {seed}");
        run_listings(seed);
    }
}

#[test]
fn a_seek_to_a_removed_name_continues_whatever_the_length_of_the_listing() {
    // With 126 of these names, the kernel's cache ends exactly at the end of a page.
    for count in 126..129 {
        let fs = Fixture::new();
        let mut names: Names = (0..count).map(|number| format!("f{number:03}")).collect();
        names.iter().for_each(|name| fs::write(fs.path(name), "").unwrap());
        let mut reader = Reader::new(File::open(fs.path(".")).unwrap(), &names);
        while reader.read(&names) {}
        let (removed, position) = reader.shown[9].clone();
        fs::remove_file(fs.path(&names.take(&removed).unwrap())).unwrap();
        for _ in 0..2 {
            reader = Reader::new(reader.handle, &names);
            while reader.read(&names) {}
        }
        reader.shown.truncate(9);
        seek(&reader.handle, SeekFrom::Start(position)).unwrap();
        while reader.read(&names) {}
    }
}

#[test]
fn the_blocks_of_a_file_that_has_just_changed_are_asked_for_again() {
    let fs = Fixture::new();
    fs::write(fs.path("file"), vec![1; 1 << 20]).unwrap();
    let file = File::open(fs.path("file")).unwrap();
    let blocks = || rustix::fs::fstat(&file).unwrap().st_blocks;
    assert_eq!(blocks(), 2048);
    // The store frees the blocks after the reply, which the kernel does not learn.
    fs.backend.free_blocks(Ino(rustix::fs::fstat(&file).unwrap().st_ino));
    eventually("the kernel has the new count", || blocks() == 0);
}

#[test]
fn a_moved_directory_lists_its_new_parent() {
    let fs = Fixture::new();
    fs::create_dir_all(fs.path("old/moved")).unwrap();
    let parent_of = |name| {
        let entries = rustix::fs::Dir::new(File::open(fs.path(name)).unwrap()).unwrap();
        let all: Vec<_> = entries.map(Result::unwrap).collect();
        all.iter().find(|entry| entry.file_name() == c"..").unwrap().ino()
    };
    assert_ne!(parent_of("old/moved"), Ino::ROOT.0);
    let mut open = rustix::fs::Dir::new(File::open(fs.path("old/moved")).unwrap()).unwrap();
    assert_eq!(open.by_ref().count(), 2);
    fs::rename(fs.path("old/moved"), fs.path("moved")).unwrap();
    eventually("the open directory has its new parent", || {
        open.rewind();
        open.by_ref().flatten().any(|entry| entry.ino() == Ino::ROOT.0)
    });
    assert_eq!(parent_of("moved"), Ino::ROOT.0);
}

#[test]
fn attributes_that_arrive_after_a_change_do_not_stay() {
    let changes: [(&str, Change); 4] = [
        ("dir", |fs| fs::create_dir(fs.path("dir/new")).unwrap()),
        ("dir", |fs| fs::remove_file(fs.path("dir/file")).unwrap()),
        ("dir/file", |fs| {
            fs::rename(fs.path("dir/file"), fs.path("moved")).unwrap();
        }),
        ("dir/file", |fs| {
            setxattr(fs.path("dir/file"), "user.a", b"b", XattrFlags::empty()).unwrap();
        }),
    ];
    for (queried, change) in changes {
        let mut fs = Fixture::new();
        fs::create_dir(fs.path("dir")).unwrap();
        fs::write(fs.path("dir/file"), "").unwrap();
        fs.fail_over();
        let handle = File::open(fs.path(queried)).unwrap();
        let path = fs.path(queried);
        fs.backend.suspend();
        std::thread::scope(|scope| {
            scope.spawn(|| statx(CWD, &path, AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS).unwrap());
            eventually("the reply is held", || fs.backend.held() == 1);
            fs.backend.answer_later_requests();
            change(&fs);
            fs.backend.resume();
        });
        // `metadata` also wants the time of birth, and so would ask the daemon again.
        let cached = || rustix::fs::fstat(&handle).unwrap();
        let stored = fs.backend.getattr(Ino(cached().st_ino)).unwrap().ctime;
        eventually("the kernel has the new ctime", || {
            (cached().st_ctime, cached().st_ctime_nsec) == (stored.secs, stored.nanos.into())
        });
    }
}
