//! The state of the simulated machine: what programs see, and what its disk would still have after a power failure.

use super::Dice;
use super::content::{Change, Content};
use crate::types::BLOCK;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

#[derive(Clone, Default)]
struct Inode {
    dir: bool,
    named: bool,
    live: Content,
    stable: Content,
    unsynced: Vec<Change>,
    /// True after a failed sync. Some data that programs see never reached the disk, and no later sync writes it.
    is_lost: bool,
}

#[derive(Clone)]
enum NameChange {
    Create { path: String, ino: u64 },
    Remove { path: String, ino: u64 },
    Rename { from: String, to: String, ino: u64 },
}

#[derive(Clone, Default)]
pub(super) struct State {
    inodes: BTreeMap<u64, Inode>,
    names: BTreeMap<String, u64>,
    stable_names: BTreeMap<String, u64>,
    unsynced_names: Vec<NameChange>,
    next_ino: u64,
    pub(super) used: u64,
    pub(super) limit: u64,
    /// The number of restarts of the machine. Files that were opened before the last restart are unusable.
    pub(super) boot: u64,
    /// The number of calls so far that change or sync something.
    pub(super) calls: u64,
    pub(super) bytes_read: u64,
    pub(super) fail_at: Option<u64>,
    pub(super) dead: bool,
    pub(super) hold: bool,
    /// The inode and block number of each unreadable block.
    pub(super) unreadable: BTreeSet<(u64, u64)>,
    /// The number of syncs that will succeed before one fails.
    pub(super) fail_sync: Option<u64>,
}

fn not_found(path: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{path}: no such file or folder on the simulated disk"),
    )
}

pub(super) fn no_space() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOSPC)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

fn forget(names: &mut BTreeMap<String, u64>, path: &str, ino: u64) {
    if names.get(path) == Some(&ino) {
        names.remove(path);
    } else {
        names.retain(|_, other| *other != ino);
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Create { path, ino } => {
                names.insert(path.clone(), *ino);
            }
            Self::Remove { path, ino } => forget(names, path, *ino),
            // An inode has only one name, even if a crash lost the previous rename.
            Self::Rename { from, to, ino } => {
                forget(names, from, *ino);
                names.insert(to.clone(), *ino);
            }
        }
    }

    fn is_in(&self, dir: &str) -> bool {
        match self {
            Self::Create { path, .. } | Self::Remove { path, .. } => parent(path) == dir,
            Self::Rename { from, to, .. } => parent(from) == dir || parent(to) == dir,
        }
    }
}

impl State {
    pub(super) fn new() -> Self {
        Self {
            next_ino: 1,
            limit: 1 << 40,
            ..Self::default()
        }
    }

    fn find(&self, path: &str) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| not_found(path))
    }

    fn is_dir(&self, path: &str) -> bool {
        path.is_empty() || self.names.get(path).is_some_and(|ino| self.inodes[ino].dir)
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    fn unname(&mut self, ino: u64) {
        let inode = self.inodes.get_mut(&ino).expect("names lead to inodes");
        inode.named = false;
        self.used -= inode.live.allocated();
    }

    fn make(&mut self, path: &str, dir: bool) -> io::Result<u64> {
        if !self.is_dir(parent(path)) {
            return Err(not_found(parent(path)));
        }
        let ino = self.next_ino;
        self.next_ino += 1;
        self.inodes.insert(
            ino,
            Inode {
                dir,
                named: true,
                ..Inode::default()
            },
        );
        self.change_name(NameChange::Create {
            path: path.to_owned(),
            ino,
        });
        Ok(ino)
    }

    pub(super) fn open_existing(&self, path: &str) -> io::Result<u64> {
        let ino = self.find(path)?;
        if self.inodes[&ino].dir {
            Err(io::Error::from_raw_os_error(libc::EISDIR))
        } else {
            Ok(ino)
        }
    }

    pub(super) fn open_or_make(&mut self, path: &str) -> io::Result<u64> {
        if self.names.contains_key(path) {
            self.open_existing(path)
        } else {
            self.make(path, false)
        }
    }

    pub(super) fn create_dir(&mut self, path: &str) -> io::Result<()> {
        if self.is_dir(path) {
            Ok(())
        } else {
            self.make(path, true).map(drop)
        }
    }

    pub(super) fn remove(&mut self, path: &str) -> io::Result<()> {
        let ino = self.open_existing(path)?;
        self.unname(ino);
        self.change_name(NameChange::Remove {
            path: path.to_owned(),
            ino,
        });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let ino = self.open_existing(from)?;
        if !self.is_dir(parent(to)) {
            return Err(not_found(parent(to)));
        }
        if from == to {
            return Ok(());
        }
        if let Some(&replaced) = self.names.get(to) {
            self.unname(replaced);
        }
        self.change_name(NameChange::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
            ino,
        });
        Ok(())
    }

    pub(super) fn list(&self, path: &str) -> io::Result<Vec<String>> {
        if !self.is_dir(path) {
            return Err(not_found(path));
        }
        let inside = self.names.keys().filter(|name| parent(name) == path);
        Ok(inside
            .map(|name| name.rsplit('/').next().unwrap_or(name).to_owned())
            .collect())
    }

    pub(super) fn live(&self, ino: u64) -> &Content {
        &self.inodes[&ino].live
    }

    pub(super) fn change_data(&mut self, ino: u64, change: Change) -> io::Result<()> {
        if let Change::Write { offset, data } = &change {
            self.write_over_unreadable(ino, *offset, offset + data.len() as u64)?;
        }
        let inode = self.inodes.get_mut(&ino).expect("inodes stay until a crash");
        if let Change::Write { offset, data } = &change
            && self.used + inode.live.missing(*offset, data.len() as u64) > self.limit
        {
            return Err(no_space());
        }
        if let Change::Reserve { offset, len } = &change
            && self.used + inode.live.missing(*offset, *len) > self.limit
        {
            return Err(no_space());
        }
        let before = inode.live.allocated();
        inode.live.apply(&change);
        if inode.named {
            self.used = self.used - before + inode.live.allocated();
        }
        inode.unsynced.push(change);
        Ok(())
    }

    /// Makes unreadable blocks readable when they are overwritten, as a disk does by remapping the sector. A write to
    /// only a part of such a block fails, because the kernel has to read the rest first.
    fn write_over_unreadable(&mut self, ino: u64, from: u64, to: u64) -> io::Result<()> {
        let touched = (ino, from / BLOCK)..(ino, to.div_ceil(BLOCK));
        let is_whole = |block: u64| from <= block * BLOCK && (block + 1) * BLOCK <= to;
        let blocks: Vec<_> = self.unreadable.range(touched).copied().collect();
        if blocks.iter().any(|(_, block)| !is_whole(*block)) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.unreadable.retain(|block| !blocks.contains(block));
        Ok(())
    }

    /// Returns the contents that a direct read sees. The kernel writes dirty pages back before such a read, so only the
    /// data that a failed sync has lost is missing.
    pub(super) fn on_disk(&self, ino: u64) -> Cow<'_, Content> {
        let inode = &self.inodes[&ino];
        if !inode.is_lost {
            return Cow::Borrowed(&inode.live);
        }
        let mut content = inode.stable.clone();
        inode.unsynced.iter().for_each(|change| content.apply(change));
        Cow::Owned(content)
    }

    /// Returns true if this sync is the one that must fail. Like Linux, the simulation reports the error once and then
    /// treats the unwritten pages as clean.
    pub(super) fn fails_to_sync(&mut self, is_for: impl Fn(u64) -> bool) -> bool {
        let fails = self.fail_sync == Some(0);
        self.fail_sync = self.fail_sync.and_then(|left| left.checked_sub(1));
        if fails {
            for (_, inode) in self.inodes.iter_mut().filter(|(ino, _)| is_for(**ino)) {
                inode.is_lost |= !inode.unsynced.is_empty();
                inode.unsynced.clear();
            }
        }
        fails
    }

    pub(super) fn sync_data(&mut self, ino: u64) {
        let inode = self.inodes.get_mut(&ino).expect("inodes stay until a crash");
        for change in inode.unsynced.drain(..) {
            inode.stable.apply(&change);
        }
    }

    pub(super) fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        if !self.is_dir(dir) {
            return Err(not_found(dir));
        }
        let (inside, others) = std::mem::take(&mut self.unsynced_names)
            .into_iter()
            .partition(|c| c.is_in(dir));
        self.unsynced_names = others;
        let inside: Vec<NameChange> = inside;
        inside.iter().for_each(|change| change.apply(&mut self.stable_names));
        Ok(())
    }

    pub(super) fn sync_all(&mut self) {
        let inos: Vec<u64> = self.inodes.keys().copied().collect();
        inos.into_iter().for_each(|ino| self.sync_data(ino));
        for change in std::mem::take(&mut self.unsynced_names) {
            change.apply(&mut self.stable_names);
        }
    }

    pub(super) fn is_blank(&self, path: &str) -> io::Result<bool> {
        let ino = self.find(path)?;
        Ok(self.inodes[&ino].live.is_blank())
    }

    pub(super) fn corrupt(&mut self, path: &str, offset: u64) -> io::Result<()> {
        let ino = self.find(path)?;
        let inode = self.inodes.get_mut(&ino).expect("names lead to inodes");
        let before = inode.live.allocated();
        let (in_live, _) = (inode.live.flip(offset), inode.stable.flip(offset));
        self.used = self.used - before + inode.live.allocated();
        if in_live {
            Ok(())
        } else {
            Err(io::Error::from(io::ErrorKind::UnexpectedEof))
        }
    }

    /// Restarts the machine after a power failure. `dice` decides which unsynced changes survive.
    pub(super) fn crash(&mut self, dice: &mut Dice) {
        for change in std::mem::take(&mut self.unsynced_names) {
            if dice.below(2) == 0 {
                change.apply(&mut self.stable_names);
            }
        }
        for inode in self.inodes.values_mut() {
            for change in std::mem::take(&mut inode.unsynced) {
                inode.stable.apply_what_survives(&change, dice);
            }
            inode.live = inode.stable.clone();
            inode.is_lost = false;
        }
        self.names = BTreeMap::new();
        // A directory sorts before its contents. If the crash lost the directory's own name, its contents are lost too.
        for (path, ino) in std::mem::take(&mut self.stable_names) {
            if self.is_dir(parent(&path)) {
                self.names.insert(path, ino);
            }
        }
        self.stable_names = self.names.clone();
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        self.inodes.retain(|ino, _| named.contains(ino));
        self.used = self.inodes.values().map(|inode| inode.live.allocated()).sum();
        self.boot += 1;
        self.fail_at = None;
        self.dead = false;
        self.hold = false;
    }
}
