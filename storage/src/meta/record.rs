//! The values in the metadata database. Each has a fixed little-endian layout that starts with a version byte.

use crate::error::BadRecord;
use crate::meta::class::Class;
use crate::types::{Ino, Time};
use bytes::{Buf, BufMut, Bytes, BytesMut};

fn bad(what: &'static str, value: &[u8]) -> BadRecord {
    BadRecord { what, len: value.len() }
}

/// An inode: the attributes that `stat` shows, and the counts that the planner needs to decide without a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    /// Type and permission bits as in `st_mode`.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The number of links. For a directory, it is 2 plus the number of subdirectories.
    pub nlink: u32,
    /// The size in bytes. It is `DIRECTORY_SIZE` for a directory, and the length of the target for a symbolic link.
    pub size: u64,
    pub rdev: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    pub btime: Time,
    /// The parent directory; the root is its own parent. For an inode that is not a directory, it is the directory in
    /// which the inode got its first name or into which it was last renamed.
    pub parent: Ino,
    /// For a directory, the number of entries without `.` and `..`.
    pub entries: u64,
    /// For a directory, the cookie of the next new entry. Cookies start at 3, after `.` and `..`.
    pub next_cookie: u64,
    pub class: Class,
    /// True for a directory whose class was assigned to it and not inherited.
    pub own_class: bool,
    /// The BLAKE3 hash of a closed file's content. Any change of the content or the size removes it.
    pub seal: Option<[u8; 32]>,
    /// For a symbolic link, the target.
    pub target: Bytes,
}

const OWN_CLASS: u8 = 1;
const SEALED: u8 = 2;

pub const FIRST_COOKIE: u64 = 3;

fn put_time(out: &mut BytesMut, time: Time) {
    out.put_i64_le(time.secs);
    out.put_u32_le(time.nanos);
}

fn get_time(from: &mut Bytes) -> Time {
    Time {
        secs: from.get_i64_le(),
        nanos: from.get_u32_le(),
    }
}

impl Inode {
    const FIXED: usize = 1 + 4 * 5 + 8 * 4 + 12 * 4 + 2;
    const VERSION: u8 = 2;
    /// The fixed length of version 1, which store format 1 used. It has no class and no flags.
    const FIXED_1: usize = Self::FIXED - 2;

    /// Returns an empty inode with one name, which belongs to root and was created in the root directory at `now`.
    pub(crate) fn new(mode: u32, now: Time) -> Self {
        Self {
            mode,
            uid: 0,
            gid: 0,
            nlink: 1,
            size: 0,
            rdev: 0,
            atime: now,
            mtime: now,
            ctime: now,
            btime: now,
            parent: Ino::ROOT,
            entries: 0,
            next_cookie: FIRST_COOKIE,
            class: Class::Default,
            own_class: false,
            seal: None,
            target: Bytes::new(),
        }
    }

    pub fn encode(&self) -> Bytes {
        let seal = self.seal.as_ref().map_or(&[][..], |seal| seal);
        let mut out = BytesMut::with_capacity(Self::FIXED + seal.len() + self.target.len());
        out.put_u8(Self::VERSION);
        for value in [self.mode, self.uid, self.gid, self.nlink, self.rdev] {
            out.put_u32_le(value);
        }
        for value in [self.size, self.parent.0, self.entries, self.next_cookie] {
            out.put_u64_le(value);
        }
        for time in [self.atime, self.mtime, self.ctime, self.btime] {
            put_time(&mut out, time);
        }
        out.put_u8(self.class.number());
        out.put_u8(if self.own_class { OWN_CLASS } else { 0 } | if self.seal.is_some() { SEALED } else { 0 });
        out.put_slice(seal);
        out.put_slice(&self.target);
        out.freeze()
    }

    pub fn decode(value: &Bytes) -> Result<Self, BadRecord> {
        let mut from = value.clone();
        let version = from.first().copied().unwrap_or(0);
        let fixed = match version {
            1 => Self::FIXED_1,
            Self::VERSION => Self::FIXED,
            _ => return Err(bad("inode", value)),
        };
        if from.len() < fixed {
            return Err(bad("inode", value));
        }
        from.advance(1);
        let [mode, uid, gid, nlink, rdev] = std::array::from_fn(|_| from.get_u32_le());
        let [size, parent, entries, next_cookie] = std::array::from_fn(|_| from.get_u64_le());
        let [atime, mtime, ctime, btime] = std::array::from_fn(|_| get_time(&mut from));
        let (class, flags) = match version {
            1 => (Class::Default, 0),
            _ => {
                let class = Class::numbered(from.get_u8());
                (class.ok_or_else(|| bad("inode", value))?, from.get_u8())
            }
        };
        let seal = if flags & SEALED == 0 {
            None
        } else if from.len() < 32 {
            return Err(bad("inode", value));
        } else {
            let mut seal = [0; 32];
            from.copy_to_slice(&mut seal);
            Some(seal)
        };
        Ok(Self {
            mode,
            uid,
            gid,
            nlink,
            size,
            rdev,
            atime,
            mtime,
            ctime,
            btime,
            parent: Ino(parent),
            entries,
            next_cookie,
            class,
            own_class: flags & OWN_CLASS != 0,
            seal,
            target: from,
        })
    }

    pub fn is_dir(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }
    pub fn is_file(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFREG
    }
    pub fn is_symlink(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFLNK
    }
}

/// A directory entry, stored under its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dirent {
    pub ino: Ino,
    pub cookie: u64,
    /// Type bits of `st_mode` (S_IFDIR, ...).
    pub kind: u32,
}

impl Dirent {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(21);
        out.put_u8(1);
        out.put_u64_le(self.ino.0);
        out.put_u64_le(self.cookie);
        out.put_u32_le(self.kind);
        out.freeze()
    }

    pub fn decode(value: &[u8]) -> Result<Self, BadRecord> {
        let mut from = value;
        if from.len() != 21 || from.get_u8() != 1 {
            return Err(bad("directory entry", value));
        }
        Ok(Self {
            ino: Ino(from.get_u64_le()),
            cookie: from.get_u64_le(),
            kind: from.get_u32_le(),
        })
    }
}

/// A directory entry, stored under its cookie for `readdir`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    pub ino: Ino,
    pub kind: u32,
    pub name: Bytes,
}

impl Child {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(13 + self.name.len());
        out.put_u8(1);
        out.put_u64_le(self.ino.0);
        out.put_u32_le(self.kind);
        out.put_slice(&self.name);
        out.freeze()
    }

    pub fn decode(value: &Bytes) -> Result<Self, BadRecord> {
        let mut from = value.clone();
        if from.len() < 13 || from.get_u8() != 1 {
            return Err(bad("child", value));
        }
        Ok(Self {
            ino: Ino(from.get_u64_le()),
            kind: from.get_u32_le(),
            name: from,
        })
    }
}

/// The record of a directory to which a class was assigned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassRoot {
    pub class: Class,
    /// True if the class was set with `setfattr` or `holdfast classes set`. False if the configuration listed the
    /// directory's path when it was created.
    pub by_hand: bool,
    pub since: Time,
}

impl ClassRoot {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(15);
        out.put_u8(1);
        out.put_u8(self.class.number());
        out.put_u8(u8::from(self.by_hand));
        put_time(&mut out, self.since);
        out.freeze()
    }

    pub fn decode(value: &Bytes) -> Result<Self, BadRecord> {
        let mut from = value.clone();
        if from.len() != 15 || from.get_u8() != 1 {
            return Err(bad("class", value));
        }
        Ok(Self {
            class: Class::numbered(from.get_u8()).ok_or_else(|| bad("class", value))?,
            by_hand: from.get_u8() != 0,
            since: get_time(&mut from),
        })
    }
}

/// All extended attributes of an inode, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Xattrs(pub std::collections::BTreeMap<Bytes, Bytes>);

impl Xattrs {
    /// The limit on the total size of one inode's attribute names and values, in bytes.
    pub const MAX: usize = 64 << 10;

    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(1);
        for (name, value) in &self.0 {
            out.put_u16_le(u16::try_from(name.len()).expect("names are at most 255 bytes"));
            out.put_u32_le(u32::try_from(value.len()).expect("values are at most 64 KiB"));
            out.put_slice(name);
            out.put_slice(value);
        }
        out.freeze()
    }

    pub fn decode(value: &Bytes) -> Result<Self, BadRecord> {
        let mut from = value.clone();
        if from.is_empty() || from.get_u8() != 1 {
            return Err(bad("xattr", value));
        }
        let mut all = std::collections::BTreeMap::new();
        while from.has_remaining() {
            if from.remaining() < 6 {
                return Err(bad("xattr", value));
            }
            let (name, len) = (from.get_u16_le() as usize, from.get_u32_le() as usize);
            if from.remaining() < name + len {
                return Err(bad("xattr", value));
            }
            let name = from.split_to(name);
            all.insert(name, from.split_to(len));
        }
        Ok(Self(all))
    }

    /// Returns the number of bytes that count against `MAX`.
    pub fn len(&self) -> usize {
        self.0.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
