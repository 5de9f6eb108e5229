//! The planner turns an operation into effects, based on a view of the metadata. It is a pure function, and plans one
//! operation at a time.
//!
//! It does no I/O and uses no clock or random numbers. It behaves like ext4 in everything that the kernel leaves to a
//! FUSE file system with `default_permissions`. The kernel has already checked permissions, sticky bits and the group
//! membership for S_ISGID. Checksums (`b` keys) are never planned: the applier computes them from the data.

pub mod acl;
mod attr;
mod class;
mod data;
mod names;
pub mod op;
mod rename;
mod scratch;
mod steps;
pub mod view;
mod xattr;

use self::op::{Op, Refusal, Reply};
use self::view::View;
use crate::log::effects::Effect;
use crate::meta::class::Class;
use crate::meta::key::{self, Key};
use crate::meta::record::Inode;
use crate::types::{Ino, Time};
use scratch::{Scratch, Stop};

/// The `st_size` of every directory. The space that a directory really uses means nothing to an application.
pub const DIRECTORY_SIZE: u64 = 4096;

/// The most hard links to an inode that is not a directory, as in ext4. The number of subdirectories is unlimited.
pub const MAX_LINKS: u32 = 65_000;

/// The longest target of a symbolic link. The kernel limits a path to 4096 bytes, including the terminating NUL.
pub const MAX_TARGET: usize = 4095;

/// The result of planning an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Planned {
    /// The operation is allowed. `effects` has the metadata changes in key order, and then the data changes in the
    /// order of the operation. It is empty if nothing changes.
    Do {
        effects: Vec<Effect>,
        reply: Reply,
        /// The strictest class among the inodes that are created or updated, or `None` if there are none. An inode that
        /// is only deleted, as by `Op::Reap`, does not count.
        class: Option<Class>,
    },
    Refused(Refusal),
    /// The caller must load these keys into memory and plan again. The list is unsorted and has no duplicates.
    Need(Vec<Key>),
}

/// Plans `op` against `view` at the time `now`. The same arguments always give the same result.
pub fn plan(view: &impl View, now: Time, op: &Op) -> Planned {
    let mut scratch = Scratch::new(view, now);
    match decide(&mut scratch, op) {
        Ok(reply) => Planned::Do {
            class: scratch.class(),
            effects: scratch.into_effects(),
            reply,
        },
        Err(Stop::Refused(refusal)) => Planned::Refused(refusal),
        Err(Stop::Need(keys)) => Planned::Need(keys),
    }
}

/// Runs the rules for one operation, which collect its changes in `scratch`.
fn decide(scratch: &mut Scratch<'_>, op: &Op) -> Result<Reply, Stop> {
    match op {
        Op::Create {
            parent,
            name,
            mode,
            rdev,
            target,
            class,
            caller,
        } => names::create(scratch, (*parent, name), *mode, *rdev, target, *class, *caller),
        Op::CreateUnnamed { parent, mode, caller } => names::create_unnamed(scratch, *parent, *mode, *caller),
        Op::Link { ino, parent, name } => names::link(scratch, *ino, *parent, name),
        Op::Unlink { parent, name, .. } => names::unlink(scratch, *parent, name),
        Op::Rmdir { parent, name, .. } => names::rmdir(scratch, *parent, name),
        Op::Rename {
            from,
            from_name,
            to,
            to_name,
            how,
            ..
        } => rename::rename(scratch, (*from, from_name), (*to, to_name), *how),
        Op::SetAttr { ino, set } => attr::set(scratch, *ino, set),
        Op::Write {
            ino,
            offset,
            data,
            clear_setid,
        } => data::write(scratch, *ino, *offset, data, *clear_setid),
        Op::Fallocate {
            ino,
            offset,
            len,
            how,
            clear_setid,
        } => data::fallocate(scratch, *ino, (*offset, *len), *how, *clear_setid),
        Op::SetXattr {
            ino,
            name,
            value,
            how,
            caller,
        } => xattr::set(scratch, *ino, name, value, *how, *caller),
        Op::RemoveXattr { ino, name } => xattr::remove(scratch, *ino, name),
        Op::SetClass { ino, class } => class::set(scratch, *ino, *class),
        Op::Seal { ino, size, ctime, hash } => class::seal(scratch, *ino, (*size, *ctime), *hash),
        Op::Reap { ino } => names::reap(scratch, *ino),
        Op::Steps(steps) => steps::all(scratch, steps),
    }
}

/// Returns the effects that create the root directory of a new file system, with mode 0755 and owner 0:0.
pub fn root(now: Time) -> Vec<Effect> {
    vec![Effect::Put {
        key: key::inode(Ino::ROOT),
        value: unnamed_directory(0o755, now).encode(),
    }]
}

/// Returns an empty directory that is owned by root and has no entry in any other directory.
fn unnamed_directory(permissions: u32, now: Time) -> Inode {
    Inode {
        nlink: 2,
        size: DIRECTORY_SIZE,
        ..Inode::new(libc::S_IFDIR | permissions, now)
    }
}
