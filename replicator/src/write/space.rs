//! Decides which operations are refused when the disks fill. This module does no I/O.
//!
//! The *reserve* is the free space that a node keeps so that it can always apply its log. A *floor* is an amount of
//! free space above the reserve. As the free space shrinks, each of these rules is added to the ones before it:
//!
//! 1. Below the floor for snapshots, the daemon ends snapshots and deletes the kept versions of recordings. Nothing is
//!    refused.
//! 2. Below the floor for logs, everything that needs space is refused in the class `logs`.
//! 3. Below the floor for recordings, nothing can be created in the class `recordings`. Existing files can be finished.
//! 4. Below the reserve, everything that needs space is refused in every class, except overwrites.
//! 5. When the part of the reserve for overwrites is spent, they are refused too.
//!
//! Deleting, shrinking, renaming and sealing are never refused.

use holdfast_storage::disk::Space;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Fallocate, Op};
use holdfast_storage::plan::view::{Seen, View};

/// The floors, as amounts of [`headroom`] in descending order. Zero turns a floor off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Floors {
    /// Below this floor, snapshots end and kept versions are deleted.
    pub snapshots_bytes: u64,
    /// Below this floor, the class `logs` gets ENOSPC.
    pub logs_bytes: u64,
    /// Below this floor, new recordings get ENOSPC.
    pub recordings_bytes: u64,
}

/// The lowest floor that the free space has fallen below.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    #[default]
    None,
    Snapshots,
    Logs,
    Recordings,
}

impl Floors {
    /// Shrinks the floors in proportion if the highest is more than a tenth of the volume.
    #[must_use]
    pub fn fitted(self, volume_bytes: u64) -> Self {
        let highest = self.snapshots_bytes.min(volume_bytes / 10);
        Self {
            snapshots_bytes: highest,
            logs_bytes: scale(self.logs_bytes, highest, self.snapshots_bytes),
            recordings_bytes: scale(self.recordings_bytes, highest, self.snapshots_bytes),
        }
    }

    pub(crate) fn shortage(self, headroom: u64) -> Shortage {
        match headroom {
            _ if headroom < self.recordings_bytes => Shortage::Recordings,
            _ if headroom < self.logs_bytes => Shortage::Logs,
            _ if headroom < self.snapshots_bytes => Shortage::Snapshots,
            _ => Shortage::None,
        }
    }

    /// Returns true if a switchover would restore writes. That is so if the active node, whose headroom is `own`,
    /// refuses recordings or all writes, and a standby in its place would not.
    ///
    /// Both standbys need room, because the new active node could not commit with this node's full disk. The margin of
    /// half the reserve prevents a switchover when all disks fill together.
    pub(crate) fn switchover_restores_writes(self, own: u64, standbys: [u64; 2], reserve: u64) -> bool {
        let has_room = |headroom| headroom > self.recordings_bytes + reserve / 2;
        (own == 0 || own < self.recordings_bytes) && standbys.into_iter().all(has_room)
    }
}

/// Returns the free bytes above the reserve, or less if inodes are scarcer. A share of the volume's inodes counts as
/// the same share of its bytes.
pub fn headroom(space: Space, reserve: u64) -> u64 {
    space
        .above(reserve)
        .min(scale(space.total, space.files_above(reserve), space.files))
}

/// Returns the share `part / whole` of `value`, rounded up.
fn scale(value: u64, part: u64, whole: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(part)).div_ceil(whole.max(1).into());
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// What an operation asks of the disks, and in which class.
#[derive(Clone, Copy, Debug)]
pub(super) enum Demand {
    Nothing,
    /// A write within the file's size. It takes new space only if it fills a hole.
    Overwrite(Class),
    /// More data or metadata for an existing file, with the bytes that are appended to it.
    Extend(Class, u64),
    Create(Class),
}

impl Demand {
    /// Classifies an operation. An inode that is absent or not in memory is left to the planner, which refuses the
    /// operation or has it submitted again once the inode is read.
    pub(super) fn of(store: &impl View, op: &Op) -> Self {
        let inode = |ino| match store.get(&key::inode(ino)) {
            Seen::Value(value) => Inode::decode(&value).ok(),
            Seen::Absent | Seen::NotInMemory => None,
        };
        let class_of = |ino| inode(ino).map_or(Class::Default, |inode| inode.class);
        match op {
            Op::Create { class: Some(class), .. } => Self::Create(*class),
            Op::Create { parent, name, .. } => Self::Create(class_of(*parent).for_name(name)),
            Op::CreateUnnamed { parent, .. } => Self::Create(class_of(*parent)),
            Op::Write { ino, offset, data, .. } => inode(*ino).map_or(Self::Overwrite(Class::Default), |inode| {
                let len = data.len() as u64;
                match offset.saturating_add(len).saturating_sub(inode.size) {
                    0 => Self::Overwrite(inode.class),
                    beyond => Self::Extend(inode.class, beyond.min(len)),
                }
            }),
            Op::Fallocate {
                how: Fallocate::Punch, ..
            }
            | Op::Rename { .. }
            | Op::Unlink { .. }
            | Op::Rmdir { .. }
            | Op::SetAttr { .. }
            | Op::RemoveXattr { .. }
            | Op::SetClass { .. }
            | Op::Seal { .. }
            | Op::Steps(_)
            | Op::Reap { .. } => Self::Nothing,
            Op::Fallocate { ino, .. } | Op::Link { ino, .. } | Op::SetXattr { ino, .. } => {
                Self::Extend(class_of(*ino), 0)
            }
        }
    }

    /// Returns true if a floor refuses the operation. Overwrites of logs count, because a preallocated file is sparse.
    pub(super) fn is_below_floor(self, shortage: Shortage) -> bool {
        match self {
            Self::Overwrite(Class::Logs) | Self::Extend(Class::Logs, _) | Self::Create(Class::Logs) => {
                shortage >= Shortage::Logs
            }
            Self::Create(Class::Recordings) => shortage >= Shortage::Recordings,
            _ => false,
        }
    }

    /// Returns true if the operation is allowed below the reserve. A database that cannot overwrite its files can
    /// neither shut down nor start, and a refused page of a mapping is lost when the kernel reclaims it.
    pub(super) fn fits_reserve(self, is_spent: bool) -> bool {
        match self {
            Self::Nothing => true,
            Self::Overwrite(_) => !is_spent,
            Self::Extend(..) | Self::Create(_) => false,
        }
    }
}

/// Returns true if the operation may free disk space.
pub(super) fn makes_room(op: &Op) -> bool {
    match op {
        Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. } | Op::Reap { .. } => true,
        Op::SetAttr { set, .. } => set.size.is_some(),
        Op::Fallocate { how, .. } => matches!(how, Fallocate::Punch),
        _ => false,
    }
}

/// The data and files that this node has admitted since its start, for each class in the order of `Class::ALL`.
/// Deletions are not subtracted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    pub appended_bytes: [u64; Class::ALL.len()],
    pub created_files: [u64; Class::ALL.len()],
}

impl Growth {
    pub(super) fn add(&mut self, demand: Demand) {
        match demand {
            Demand::Extend(class, bytes) => self.appended_bytes[usize::from(class.number())] += bytes,
            Demand::Create(class) => self.created_files[usize::from(class.number())] += 1,
            Demand::Nothing | Demand::Overwrite(_) => {}
        }
    }
}

#[cfg(test)]
mod tests;
