//! Inspects and repairs blocks and keys between two batches of the apply worker, when nothing else changes the store.
//! Snapshots are taken here too, because they need the same pause.
//!
//! `Applier::look` compares a block with its checksum, and
//! `RepairOutcome` is the outcome of one repair. `Since` lists what later entries have changed, which a repair must not
//! overwrite.

use crate::node::{ReplyTo, Shared};
use holdfast_storage::apply::Applier;
use holdfast_storage::disk::Disk;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::integrity::repair::{self, RepairOutcome, Since, State};
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::Meta;
use holdfast_storage::meta::digest::Mismatch;
use holdfast_storage::types::{Ino, LogIndex};
use std::any::Any;
use std::sync::Arc;

/// A disk may retry one sector for many seconds. After this time the remaining blocks are left for a later request, so
/// that entries can be applied in between.
const INSPECT_MAX_MS: u64 = 5000;

/// Work that must not run concurrently with applying. The last field of each variant receives the result.
pub enum RepairWork {
    /// Compares blocks on the disk with their checksums. Each block is given by its inode and its number.
    Inspect(Vec<(Ino, u64)>, ReplyTo<Vec<State>>),
    /// Writes blocks that were correct at this log index, unless they have changed since. Without an index, a block is
    /// written only if it matches its stored checksum.
    Blocks(Option<LogIndex>, Vec<repair::Block>, ReplyTo<Vec<RepairOutcome>>),
    /// Writes metadata keys that were correct at this log index, unless they have changed since.
    Keys(LogIndex, Vec<repair::Key>, ReplyTo<Vec<RepairOutcome>>),
    /// Corrects the stored digest of the replica.
    Digest(Mismatch, ReplyTo<()>),
    /// Calls `Applier::snapshot` with this directory. The type of the snapshot depends on the driver's disk.
    Snapshot(String, ReplyTo<Option<Arc<dyn Any + Send + Sync>>>),
}

/// Does one piece of work, and sends the result to its caller.
pub(super) fn run<D: Disk, M: Meta>(
    work: RepairWork,
    applier: &mut Applier<D, M>,
    log: &LogReader<D>,
    shared: &Shared<D, M>,
) -> Result<(), StoreError> {
    let changes_since = |as_of| changes_between(log, as_of, shared.store.applied());
    match work {
        RepairWork::Inspect(blocks, mut caller) => {
            let until_ms = shared.health.running_ms() + INSPECT_MAX_MS;
            let mut states = Vec::with_capacity(blocks.len());
            for (ino, number) in blocks {
                if caller.is_gone() {
                    return Ok(());
                }
                // At least one block is inspected, so that repeated requests make progress.
                let is_late = !states.is_empty() && shared.health.running_ms() > until_ms;
                states.push(if is_late {
                    State::NotYet
                } else {
                    applier.look(ino, number)?
                });
            }
            caller.send(states);
        }
        RepairWork::Blocks(as_of, blocks, mut caller) => {
            caller.send(match as_of.map_or_else(|| Some(Since::anything()), changes_since) {
                Some(since) => applier.repair_blocks(&blocks, &since)?,
                None => vec![RepairOutcome::Changed; blocks.len()],
            });
        }
        RepairWork::Keys(as_of, keys, mut caller) => {
            caller.send(match changes_since(as_of) {
                Some(since) => applier.repair_keys(&keys, &since)?,
                None => vec![RepairOutcome::Changed; keys.len()],
            });
        }
        RepairWork::Digest(mismatch, mut caller) => {
            applier.correct_digest(mismatch)?;
            caller.send(());
        }
        RepairWork::Snapshot(directory, mut caller) => {
            caller.send(applier.snapshot(directory).map(|snapshot| snapshot as _));
        }
    }
    Ok(())
}

/// Returns what the entries after `as_of` have changed. Returns `None` if they exceed the limits of `Since::read`, or
/// if the log lacks them or cannot be read. The caller then skips the repair, and reports `RepairOutcome::Changed`. A
/// read error is no reason to stop applying, so it is only logged.
fn changes_between<D: Disk>(log: &LogReader<D>, as_of: LogIndex, applied: LogIndex) -> Option<Since> {
    Since::read(log, as_of, applied).unwrap_or_else(|error| {
        tracing::warn!(%as_of, error = chain(&error), "cannot read the later changes from the log; the repair is postponed");
        None
    })
}
