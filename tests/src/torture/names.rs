//! A worker that tests a small directory tree. It creates, links, removes and renames in valid and invalid ways, and
//! sets modes, owners, times and extended attributes. It compares the results with a model in memory.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use rustix::fs::{
    AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags,
    chownat, fsync, lgetxattr, linkat, lsetxattr, mkdirat, openat, readlinkat, renameat_with, statat, symlinkat,
    unlinkat, utimensat,
};
use rustix::io::Errno;

use super::failure::{Failure, failure, wrong};
use super::place::{MOST_UNSYNCED, Place};
use super::story::Story;
use super::tree::{Given, Kind, Listing, Node, Op, Path, Shown, Tree, difference};
use super::work::Work;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "a-name-of-some-length.wav", "ü"];
const DEEPEST: usize = 4;

/// How an operation failed. The model decides whether an errno is the expected one.
enum Said {
    Errno(Errno),
    Wrong(String),
}

impl From<Failure> for Said {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Lost(errno) => Self::Errno(errno),
            Failure::Wrong(what) => Self::Wrong(what),
        }
    }
}

pub(super) struct Names {
    place: Place,
    directory: OwnedFd,
    tree: Tree,
    /// The tree before each unsynced operation, and whether that operation changed a name. This is tracked only in
    /// classes in which a failover may return to such a state.
    unsynced: Vec<(Tree, bool)>,
    /// The inode number of each model node that was seen. It must never change, even after a failover.
    inodes: BTreeMap<usize, u64>,
    random: StdRng,
    story: Story,
}

impl Names {
    pub(super) fn new(place: &Place, seed: u64) -> anyhow::Result<Self> {
        let root = Node {
            kind: Kind::Directory,
            given: Given::at_first(0),
            children: BTreeMap::new(),
        };
        Ok(Self {
            place: place.clone(),
            directory: place.open()?,
            tree: Tree(vec![root]),
            unsynced: Vec::new(),
            inodes: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed),
            story: Story::default(),
        })
    }

    fn draw(&mut self) -> Op {
        if self.unsynced.len() >= MOST_UNSYNCED && self.unsynced.iter().any(|(_, names)| *names) {
            return Op::SyncDirectory;
        }
        let mut path = || self.random_path();
        let (one, other) = (path(), path());
        match self.random.random_range(0..100) {
            0..12 => Op::Create(one),
            12..16 => Op::CreateUnnamed(one),
            16..28 => Op::MakeDirectory(one),
            28..33 => Op::Symlink(one),
            33..41 => Op::Link { from: one, to: other },
            41..51 => Op::Unlink(one),
            51..57 => Op::RemoveDirectory(one),
            57..70 => Op::Rename {
                from: one,
                to: other,
                how: RenameFlags::empty(),
            },
            70..74 => Op::Rename {
                from: one,
                to: other,
                how: RenameFlags::NOREPLACE,
            },
            74..79 => Op::Rename {
                from: one,
                to: other,
                how: RenameFlags::EXCHANGE,
            },
            79..82 => Op::Mode(one, self.random.random_range(0o500..=0o777)),
            82..85 => Op::Owner(one, self.random.random_range(1000..1010)),
            85..87 => Op::Time(one, self.random.random_range(1..1_000_000)),
            87..90 => Op::Colour(one, self.random.random()),
            90..91 => Op::SyncDirectory,
            91..96 => Op::Look(one),
            _ => Op::List,
        }
    }

    /// Returns a random path, which usually leads through existing directories.
    fn random_path(&mut self) -> Path {
        let mut path = Vec::new();
        let mut at = 0;
        loop {
            let name = NAMES[self.random.random_range(0..NAMES.len())];
            path.push(name);
            let child = self.tree.0[at].children.get(name).copied();
            match child {
                Some(child) if self.tree.0[child].kind == Kind::Directory => at = child,
                _ if self.random.random_bool(0.97) => return path,
                _ => {}
            }
            if path.len() == DEEPEST || self.random.random_bool(0.5) {
                return path;
            }
        }
    }

    fn carry_out(&mut self, op: &Op) -> Result<(), Said> {
        let directory = self.directory.as_fd();
        let said = match op {
            Op::Create(path) => {
                let how = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                openat(directory, path.join("/"), how, Mode::from_raw_mode(0o600)).map(drop)
            }
            Op::CreateUnnamed(path) => {
                let how = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
                openat(directory, ".", how, Mode::from_raw_mode(0o600)).and_then(|file| {
                    let made = format!("/proc/self/fd/{}", file.as_raw_fd());
                    linkat(CWD, made, directory, path.join("/"), AtFlags::SYMLINK_FOLLOW)
                })
            }
            Op::MakeDirectory(path) => mkdirat(directory, path.join("/"), Mode::from_raw_mode(0o700)),
            Op::Symlink(path) => symlinkat("somewhere", directory, path.join("/")),
            Op::Link { from, to } => linkat(directory, from.join("/"), directory, to.join("/"), AtFlags::empty()),
            Op::Unlink(path) => unlinkat(directory, path.join("/"), AtFlags::empty()),
            Op::RemoveDirectory(path) => unlinkat(directory, path.join("/"), AtFlags::REMOVEDIR),
            Op::Rename { from, to, how } => renameat_with(directory, from.join("/"), directory, to.join("/"), *how),
            Op::Mode(path, mode) => {
                rustix::fs::chmodat(directory, path.join("/"), Mode::from_raw_mode(*mode), AtFlags::empty())
            }
            Op::Owner(path, id) => {
                let (user, group) = (Uid::from_raw(*id), Gid::from_raw(*id));
                chownat(
                    directory,
                    path.join("/"),
                    Some(user),
                    Some(group),
                    AtFlags::SYMLINK_NOFOLLOW,
                )
            }
            Op::Time(path, seconds) => {
                let at = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
                let times = Timestamps {
                    last_access: at(0, UTIME_OMIT),
                    last_modification: at(*seconds, 0),
                };
                utimensat(directory, path.join("/"), &times, AtFlags::SYMLINK_NOFOLLOW)
            }
            Op::Colour(path, colour) => lsetxattr(by_path(directory, path), COLOUR, &[*colour], XattrFlags::empty()),
            Op::SyncDirectory => fsync(directory),
            Op::Look(path) => return self.look(path).map_err(Said::from),
            Op::List => return self.verify().map_err(Said::from),
        };
        said.map_err(Said::Errno)
    }

    fn look(&self, path: &Path) -> Result<(), Failure> {
        let shown = statat(&self.directory, path.join("/"), AtFlags::SYMLINK_NOFOLLOW);
        match (shown, self.tree.find(path)) {
            (Ok(shown), Ok(number)) if kind(shown.st_mode) == Some(self.tree.0[number].kind) => Ok(()),
            (Ok(shown), expected) => wrong!("stat shows mode {:o}; expected {expected:?}", shown.st_mode),
            (Err(said), Err(right)) if said == right => Ok(()),
            (Err(said), expected) => match failure("stat", said) {
                Failure::Wrong(what) => wrong!("{what}; expected {expected:?}"),
                lost @ Failure::Lost(_) => Err(lost),
            },
        }
    }

    fn verify(&mut self) -> Result<(), Failure> {
        let mut found = Listing::new();
        list(self.directory.as_fd(), "", &mut found)?;
        match difference(&self.tree.listing(), &found, &mut self.inodes) {
            None => Ok(()),
            Some(what) => wrong!("{what}"),
        }
    }

    /// Recovers from an interrupted operation. The tree must be in its state before the operation, after it, or before
    /// an earlier unsynced one. That state becomes the model.
    fn settle(&mut self, after: Tree, errno: Errno) -> Result<(), String> {
        self.story.open += 1;
        self.story.tell(&format!("lost: {errno}"));
        let found = loop {
            self.directory = self.place.open().map_err(|error| format!("{error:#}"))?;
            let mut found = Listing::new();
            // Sync first: the same node may still be active, and a later failover could undo what is found now.
            let synced = if self.place.sequenced {
                sync_all(self.directory.as_fd())
            } else {
                Ok(())
            };
            match synced.and_then(|()| list(self.directory.as_fd(), "", &mut found)) {
                Ok(()) => break found,
                Err(Failure::Lost(errno)) => self.story.tell(&format!("lost again: {errno}")),
                Err(Failure::Wrong(what)) => return Err(what),
            }
        };
        let unsynced = std::mem::take(&mut self.unsynced);
        let Some(from_before) = difference(&self.tree.listing(), &found, &mut self.inodes) else {
            return Ok(());
        };
        let is = |tree: &Tree| difference(&tree.listing(), &found, &mut self.inodes).is_none();
        if let Some(earlier) = unsynced.into_iter().map(|(tree, _)| tree).find(is) {
            self.tree = earlier;
            return Ok(());
        }
        match difference(&after.listing(), &found, &mut self.inodes) {
            None if errno == Errno::AGAIN => Err("an operation returned EAGAIN but took effect".into()),
            None => {
                self.tree = after;
                Ok(())
            }
            Some(from_after) => Err(format!(
                "after {errno}, the tree matches neither its old nor its new state:\n    {from_before}\n    \
                 {from_after}"
            )),
        }
    }
}

impl Work for Names {
    fn step(&mut self) -> Result<(), String> {
        let op = self.draw();
        self.story.operation(&op);
        let mut after = self.tree.clone();
        let expected = after.apply(&op);
        match (self.carry_out(&op), expected) {
            (Ok(()), Ok(())) => {
                let before = std::mem::replace(&mut self.tree, after);
                if matches!(op, Op::SyncDirectory) {
                    // A directory sync makes all name changes durable, and everything before the last of them.
                    let last = self.unsynced.iter().rposition(|(_, names)| *names);
                    self.unsynced.drain(..last.map_or(0, |last| last + 1));
                } else if self.place.sequenced {
                    let names = op.is_of_names() && before != self.tree;
                    self.unsynced.push((before, names));
                }
                Ok(())
            }
            (Err(Said::Wrong(what)), _) => Err(what),
            (Err(Said::Errno(said)), Err(right)) if said == right => Ok(()),
            (Err(Said::Errno(said)), expected) => match failure("it", said) {
                Failure::Lost(errno) if self.place.fails_over() => self.settle(after, errno),
                _ => Err(format!("returns {said}; expected {expected:?}")),
            },
            (Ok(()), Err(right)) => Err(format!("succeeds; expected {right}")),
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        match self.verify() {
            Ok(()) => Ok(()),
            Err(Failure::Lost(errno)) if self.place.fails_over() => self.settle(self.tree.clone(), errno),
            Err(failure) => Err(format!("{failure:?}")),
        }
    }

    fn story(self) -> Story {
        self.story
    }
}

const COLOUR: &str = "user.colour";

/// Makes all earlier changes durable. A directory sync covers attribute changes only if a name changed after them, so
/// this first creates and removes a directory.
fn sync_all(directory: BorrowedFd<'_>) -> Result<(), Failure> {
    const NAME: &str = "sync";
    match mkdirat(directory, NAME, Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => {}
        Err(errno) => return Err(failure("mkdir", errno)),
    }
    let removed = unlinkat(directory, NAME, AtFlags::REMOVEDIR).and_then(|()| fsync(directory));
    removed.map_err(|errno| failure("rmdir and fsync", errno))
}

/// Builds a path through `/proc/self/fd`, because the calls for extended attributes take no directory descriptor.
fn by_path(directory: BorrowedFd<'_>, path: &[&str]) -> String {
    format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), path.join("/"))
}

fn colour(directory: BorrowedFd<'_>, name: &str, kind: Kind) -> Result<Option<u8>, Failure> {
    let mut value = [0; 2];
    match lgetxattr(by_path(directory, &[name]), COLOUR, &mut value) {
        Ok(1) => Ok(Some(value[0])),
        Ok(len) => wrong!("{name} has a colour of {len} bytes"),
        Err(Errno::NODATA) => Ok(None),
        Err(Errno::PERM) if kind == Kind::Link => Ok(None),
        Err(errno) => Err(failure("getxattr", errno)),
    }
}

fn kind(mode: u32) -> Option<Kind> {
    match FileType::from_raw_mode(mode) {
        FileType::Directory => Some(Kind::Directory),
        FileType::RegularFile => Some(Kind::File),
        FileType::Symlink => Some(Kind::Link),
        _ => None,
    }
}

fn list(directory: BorrowedFd<'_>, path: &str, out: &mut Listing<u64>) -> Result<(), Failure> {
    let mut seen = BTreeSet::new();
    for entry in Dir::read_from(directory).map_err(|errno| failure("opendir", errno))? {
        let entry = entry.map_err(|errno| failure("readdir", errno))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "." || name == ".." {
            continue;
        }
        if !seen.insert(name.clone()) {
            wrong!("readdir of {path}/ shows {name} twice");
        }
        let shown = statat(directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|errno| failure("stat of a name that readdir shows", errno))?;
        let below = format!("{path}/{name}");
        let Some(kind) = kind(shown.st_mode) else {
            wrong!("{below} has mode {:o}", shown.st_mode);
        };
        if entry.ino() != shown.st_ino {
            wrong!("readdir shows inode {} of {below}, stat {}", entry.ino(), shown.st_ino);
        }
        match kind {
            Kind::Directory => {
                let how = OFlags::DIRECTORY | OFlags::CLOEXEC;
                let inner =
                    openat(directory, entry.file_name(), how, Mode::empty()).map_err(|errno| failure("open", errno))?;
                list(inner.as_fd(), &below, out)?;
            }
            Kind::Link => {
                let target =
                    readlinkat(directory, entry.file_name(), Vec::new()).map_err(|errno| failure("readlink", errno))?;
                if target.to_bytes() != b"somewhere" {
                    wrong!("{below} leads to {target:?}");
                }
            }
            Kind::File => {}
        }
        out.insert(
            below,
            Shown {
                node: shown.st_ino,
                kind,
                given: Given {
                    mode: shown.st_mode & 0o7777,
                    owner: shown.st_uid,
                    time: Some(shown.st_mtime),
                    colour: colour(directory, &name, kind)?,
                },
                links: shown.st_nlink as u64,
            },
        );
    }
    Ok(())
}
