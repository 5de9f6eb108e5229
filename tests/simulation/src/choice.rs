//! Chooses a client's next operation at random, and finds the inodes that an operation touches.

use super::model::{Change, Files};
use super::random::Random;
use bytes::Bytes;
use holdfast_replicator::write::request::Scope;
use holdfast_storage::log::effects::{CheckPart, Effect, Entry};
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::Dirent;
use holdfast_storage::plan::op::{Caller, Fallocate, Op, Rename, SetAttr, SetXattr};
use holdfast_storage::types::Ino;

const CALLER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};
const NAMES: u64 = 7;
const DIRECTORY_NAMES: u64 = 3;
const DIRECTORIES_MAX: usize = 6;
const FILE_MAX: u64 = 40_000;

pub enum Chosen {
    Change(Op, Change),
    Sync(Scope),
    Read(Option<Ino>),
    Check(CheckPart),
}

/// Returns the inode that a log entry creates, if any.
pub fn created(entry: &Entry) -> Option<Ino> {
    entry.effects.iter().find_map(|effect| match effect {
        Effect::Put { key, value } if key.first() == Some(&b'd') => Some(Dirent::decode(value).ok()?.ino),
        Effect::Put { key, .. } if key.first() == key::ORPHANS.first() => key::owner(key),
        _ => None,
    })
}

pub fn touched(change: &Change, files: &Files) -> Vec<Ino> {
    match change {
        Change::Create { dir, ino, .. } | Change::CreateUnnamed { dir, ino } => vec![*dir, *ino],
        Change::Write { ino, .. }
        | Change::SetSize { ino, .. }
        | Change::Range { ino, .. }
        | Change::SetXattr { ino, .. }
        | Change::SetMode { ino, .. }
        | Change::Reap { ino } => vec![*ino],
        Change::Link { ino, dir, .. } => vec![*dir, *ino],
        Change::Rename {
            from: one, to: other, ..
        }
        | Change::Exchange { one, other } => {
            let inos = [files.names.get(one), files.names.get(other)];
            [one.0, other.0]
                .into_iter()
                .chain(inos.into_iter().flatten().copied())
                .collect()
        }
        Change::Unlink { dir, name } => {
            let ino = files.names.get(&(*dir, name.clone()));
            std::iter::once(*dir).chain(ino.copied()).collect()
        }
    }
}

pub fn make((dir, name): (Ino, Bytes), class: Option<Class>, directory: bool) -> Chosen {
    let op = Op::Create {
        parent: dir,
        name: name.clone(),
        mode: if directory {
            libc::S_IFDIR | 0o755
        } else {
            libc::S_IFREG | 0o644
        },
        rdev: 0,
        target: Bytes::new(),
        class,
        caller: CALLER,
    };
    let change = Change::Create {
        dir,
        name,
        ino: Ino(0),
        class,
        directory,
    };
    Chosen::Change(op, change)
}

pub fn write(ino: Ino, offset: u64, len: usize, stamp: u64) -> Chosen {
    let data: Bytes = stamp
        .to_le_bytes()
        .into_iter()
        .cycle()
        .take(len)
        .collect::<Vec<u8>>()
        .into();
    let op = Op::Write {
        ino,
        offset,
        data: data.clone(),
        clear_setid: false,
    };
    Chosen::Change(op, Change::Write { ino, offset, data })
}

fn rename((from, to): ((Ino, Bytes), (Ino, Bytes)), how: Rename) -> Chosen {
    let op = Op::Rename {
        from: from.0,
        from_name: from.1.clone(),
        to: to.0,
        to_name: to.1.clone(),
        how,
        caller: CALLER,
    };
    let change = if how == Rename::Exchange {
        Change::Exchange { one: from, other: to }
    } else {
        let replaces = how == Rename::Replace;
        Change::Rename { from, to, replaces }
    };
    Chosen::Change(op, change)
}

/// Chooses a mkdir, rmdir or rename of a directory, which may be nested or replace another one. Many of these
/// operations are refused, because they would create a loop or remove a directory that is not empty.
fn choose_directory(files: &Files, random: &mut Random) -> Chosen {
    let all: Vec<Ino> = files.directories.keys().copied().collect();
    let entry = |random: &mut Random| {
        let letter = b'A' + random.between(0, DIRECTORY_NAMES) as u8;
        (random.one_of(&all), Bytes::from(vec![letter]))
    };
    let is_one = |((_, name), ino): &(&(Ino, Bytes), &Ino)| name.len() == 1 && files.directories.contains_key(ino);
    let named = files.names.iter().filter(is_one).map(|(entry, _)| entry.clone());
    let named: Vec<(Ino, Bytes)> = named.collect();
    if named.is_empty() || (named.len() < DIRECTORIES_MAX && random.chance(400)) {
        return make(entry(random), None, true);
    }
    let from = named[random.between(0, named.len() as u64) as usize].clone();
    if random.chance(400) {
        let op = Op::Rmdir {
            parent: from.0,
            name: from.1.clone(),
            caller: CALLER,
        };
        let (dir, name) = from;
        return Chosen::Change(op, Change::Unlink { dir, name });
    }
    let to = entry(random);
    if to == from {
        return Chosen::Read(None);
    }
    rename((from, to), Rename::Replace)
}

fn choose_attribute(ino: Ino, stamp: u64, random: &mut Random) -> Chosen {
    let name = Bytes::from_static(b"user.stamp");
    match random.between(0, 4) {
        0 => {
            let op = Op::RemoveXattr {
                ino,
                name: name.clone(),
            };
            Chosen::Change(op, Change::SetXattr { ino, name, value: None })
        }
        1 => {
            // With two modes, a chmod often changes nothing but the ctime.
            let mode = 0o700 + random.between(0, 0o1000) as u32 % 2;
            let set = SetAttr {
                mode: Some(mode),
                ..SetAttr::default()
            };
            Chosen::Change(Op::SetAttr { ino, set }, Change::SetMode { ino, mode })
        }
        _ => {
            let value = Bytes::from(stamp.to_le_bytes().to_vec());
            let op = Op::SetXattr {
                ino,
                name: name.clone(),
                value: value.clone(),
                how: SetXattr::Any,
                caller: CALLER,
            };
            let value = Some(value);
            Chosen::Change(op, Change::SetXattr { ino, name, value })
        }
    }
}

/// Chooses to create an unnamed file, or to link or reap an orphan. The orphan may also be a file that was unlinked and
/// is about to be reaped.
fn choose_unnamed(files: &Files, (dir, name): (Ino, Bytes), random: &mut Random) -> Chosen {
    let orphans = files.orphans.iter().filter(|ino| files.files.contains_key(ino));
    let orphans: Vec<Ino> = orphans.copied().collect();
    if orphans.is_empty() || random.chance(400) {
        let op = Op::CreateUnnamed {
            parent: dir,
            mode: 0o600,
            caller: CALLER,
        };
        return Chosen::Change(op, Change::CreateUnnamed { dir, ino: Ino(0) });
    }
    let ino = random.one_of(&orphans);
    if random.chance(300) {
        return Chosen::Change(Op::Reap { ino }, Change::Reap { ino });
    }
    let op = Op::Link {
        ino,
        parent: dir,
        name: name.clone(),
    };
    Chosen::Change(op, Change::Link { ino, dir, name })
}

fn fallocate(ino: Ino, size: u64, random: &mut Random) -> Chosen {
    let (offset, len) = (random.between(0, size), random.between(1, 9000));
    let how = random.one_of(&[
        Fallocate::Punch,
        Fallocate::Punch,
        Fallocate::Allocate,
        Fallocate::KeepSize,
        Fallocate::Zero { keep_size: false },
        Fallocate::Zero { keep_size: true },
    ]);
    let op = Op::Fallocate {
        ino,
        offset,
        len,
        how,
        clear_setid: false,
    };
    let change = Change::Range {
        ino,
        offset,
        len,
        zeroes: matches!(how, Fallocate::Punch | Fallocate::Zero { .. }),
        extends: matches!(how, Fallocate::Allocate | Fallocate::Zero { keep_size: false }),
    };
    Chosen::Change(op, change)
}

/// Chooses a client's next operation, based on the files that exist now.
pub fn choose(files: &Files, stamp: u64, random: &mut Random) -> Chosen {
    let classes = [
        ("db", Class::Database),
        ("rec", Class::Recordings),
        ("log", Class::Logs),
        ("durable", Class::Durable),
    ];
    for (name, class) in classes {
        let name = Bytes::from_static(name.as_bytes());
        if !files.names.contains_key(&(Ino::ROOT, name.clone())) && random.chance(300) {
            return make((Ino::ROOT, name), Some(class), true);
        }
    }
    let directories: Vec<Ino> = files.directories.keys().copied().collect();
    let named: Vec<(Ino, Bytes, Ino)> = files
        .names
        .iter()
        .filter(|(_, ino)| files.files.contains_key(ino))
        .map(|((dir, name), ino)| (*dir, name.clone(), *ino))
        .collect();
    let some_name = |random: &mut Random| {
        let letter = b'a' + random.between(0, NAMES) as u8;
        (random.one_of(&directories), Bytes::from(vec![letter]))
    };
    let number = random.between(0, 100);
    if named.is_empty() || number < 8 {
        return make(some_name(random), None, false);
    }
    let (dir, name, ino) = named[random.between(0, named.len() as u64) as usize].clone();
    let size = files.files[&ino].len() as u64;
    match number {
        8..=49 => {
            let longest = random.one_of(&[100, 3000, 9000]);
            let len = random.between(1, longest) as usize;
            let offset = match random.between(0, 4) {
                0 => size,
                1 => random.between(0, size + 1) / 4096 * 4096,
                2 => random.between(0, size + 5000),
                _ => random.between(0, size + 1),
            };
            let offset = if offset > FILE_MAX {
                random.between(0, FILE_MAX)
            } else {
                offset
            };
            write(ino, offset, len, stamp)
        }
        55..=59 => {
            let size = random.between(0, size + 3000).min(FILE_MAX);
            let set = SetAttr {
                size: Some(size),
                ..SetAttr::default()
            };
            Chosen::Change(Op::SetAttr { ino, set }, Change::SetSize { ino, size })
        }
        50..=51 => choose_directory(files, random),
        52 => {
            let (dir, name) = some_name(random);
            let op = Op::Link {
                ino,
                parent: dir,
                name: name.clone(),
            };
            Chosen::Change(op, Change::Link { ino, dir, name })
        }
        53 => choose_attribute(ino, stamp, random),
        54 if random.chance(500) => choose_unnamed(files, some_name(random), random),
        54 => {
            let other = random.between(0, named.len() as u64) as usize;
            let other = (named[other].0, named[other].1.clone());
            rename(((dir, name), other), Rename::Exchange)
        }
        60..=62 if size > 0 => fallocate(ino, size, random),
        63..=66 => {
            let to = some_name(random);
            if to == (dir, name.clone()) {
                return Chosen::Read(Some(ino));
            }
            let how = random.one_of(&[Rename::Replace, Rename::Replace, Rename::NoReplace]);
            rename(((dir, name), to), how)
        }
        67..=69 => {
            let op = Op::Unlink {
                parent: dir,
                name: name.clone(),
                caller: CALLER,
            };
            Chosen::Change(op, Change::Unlink { dir, name })
        }
        70..=79 => Chosen::Sync(Scope::File(ino)),
        80..=81 => Chosen::Sync(Scope::All),
        82 => Chosen::Check(match random.between(0, 3) {
            0 => CheckPart::Data {
                ino,
                offset: 0,
                len: FILE_MAX * 2,
            },
            // A limit of 0 checks only the digest. The large limit checks all keys.
            of_all => CheckPart::Meta {
                from: Bytes::new(),
                limit: if of_all == 1 { 0 } else { 100_000 },
            },
        }),
        83..=84 => Chosen::Read(None),
        _ => Chosen::Read(Some(ino)),
    }
}
