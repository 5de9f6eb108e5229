//! The scrub reads everything that a running replica has stored, and finds the blocks that fail their checksum. These
//! are only suspects, because a block that is being applied can fail too. The apply thread decides (`Applier::look`).
//!
//! A *group* is the checksums of 128 blocks, stored under one key. `meta::key` has the table of all keys.

use crate::data::sums::{self, GROUP, GROUP_MAX, Sum};
use crate::disk::Disk;
use crate::error::StoreError;
use crate::integrity::stretch::{self, Stretch};
use crate::meta::record::Inode;
use crate::meta::{Meta, key};
use crate::store::Store;
use crate::types::{BLOCK, Ino};
use bytes::Bytes;

/// One step reads at most `KEYS` keys, and the blocks of at most `GROUPS` checksum groups.
const KEYS: u64 = 4096;
const GROUPS: usize = 8;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// The key at which the next step begins, or `None` after the last step.
    pub next: Option<Bytes>,
    pub keys: u64,
    /// The number of bytes read from data files.
    pub bytes: u64,
    pub suspects: Vec<(Ino, u64)>,
    /// The blocks that were already marked as damaged, and so have no checksum to compare with.
    pub damaged: Vec<(Ino, u64)>,
    /// The inodes whose record cannot be decoded.
    pub unreadable: Vec<Ino>,
}

/// Scrubs a limited number of keys from `from` on, and the blocks whose checksums those keys hold. The metadata
/// database verifies its own checksums as it reads, and a failure there is returned as an error.
pub fn step<D: Disk, M: Meta>(store: &Store<D, M>, from: &[u8]) -> Result<Step, StoreError> {
    let mut step = Step::default();
    let mut groups = Vec::new();
    store.meta.scan(b"", from, &mut |key, value| {
        if step.keys == KEYS || groups.len() == GROUPS {
            step.next = Some(Bytes::copy_from_slice(key));
            return false;
        }
        step.keys += 1;
        match (key.first(), key::owner(key), key::tail_number(key)) {
            (Some(&key::kind::SUMS), Some(ino), Some(group)) if group <= GROUP_MAX => {
                groups.push((ino, group, Bytes::copy_from_slice(value)));
            }
            (Some(&key::kind::INODE), Some(ino), _) if Inode::decode(&Bytes::copy_from_slice(value)).is_err() => {
                step.unreadable.push(ino);
            }
            _ => {}
        }
        true
    })?;
    let mut stretches = Vec::new();
    for (ino, group, value) in groups {
        let stored = sums::Group::decode(&value).0;
        let has_bytes = |sum: &&Sum| **sum != sums::HOLE && **sum != sums::DAMAGED;
        step.bytes += stored.iter().filter(has_bytes).count() as u64 * BLOCK;
        stretches.extend(Stretch::all(ino, group * GROUP, &stored[..], (GROUP * BLOCK) as usize));
    }
    for (stretch, wrong) in stretches.iter().zip(stretch::verify(store, &stretches)) {
        for number in wrong {
            let found = if stretch.sum_of(number) == sums::DAMAGED {
                &mut step.damaged
            } else {
                &mut step.suspects
            };
            found.push((stretch.ino, number));
        }
    }
    Ok(step)
}
