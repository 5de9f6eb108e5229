//! Repairs the header of a WAV recording. The new sizes, the original header and the seal are one log entry.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use holdfast_fuse_mount::recordings::wav::{self, Wav};
use holdfast_proto::recordings::{HeaderRepair, Patch};
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::file_key;
use holdfast_storage::plan::op::{Op, Refusal, Step};
use holdfast_storage::types::Ino;
use holdfast_system::clock::unix_ms;

use super::Session;
use super::records::{put, unchanged};
use crate::Volume as _;

/// The limit on the bytes of the original header that are saved. The ranges that the repair changes are always saved.
const HEADER_MAX: u64 = 16 << 10;
const IS_OPEN: &str = "it is open for writing";

pub(crate) enum Outcome {
    Changed,
    /// The file needs no change.
    Unchanged,
    Skipped(&'static str),
}

impl Session {
    pub(super) fn wav(&self, ino: Ino, inode: &Inode) -> Result<Option<Wav>> {
        Ok(wav::inspect(
            &|offset, len| self.content(ino.0, offset, len),
            inode.size,
        )?)
    }

    /// Corrects the sizes and seals the file. A file that has correct sizes but no seal, because its recording was
    /// interrupted, is only sealed.
    pub(crate) fn repair(&self, ino: Ino, inode: &Inode, dry_run: bool) -> Result<Outcome> {
        if self.files.is_written(ino) {
            return Ok(Outcome::Skipped(IS_OPEN));
        }
        let Some(wav) = self.wav(ino, inode)? else {
            return Ok(Outcome::Skipped("it is not a WAV file with a complete header"));
        };
        let patches = match wav.patches {
            Ok(patches) if patches.is_empty() && inode.seal.is_some() => return Ok(Outcome::Unchanged),
            Ok(patches) => patches,
            Err(why) => return Ok(Outcome::Skipped(why)),
        };
        if self.files.is_too_sparse(ino, inode)? {
            return Ok(Outcome::Skipped("it is very large, and nearly all of it are holes"));
        }
        if dry_run {
            return Ok(Outcome::Changed);
        }
        let original = |patch: &Patch| {
            let (offset, data) = (patch.offset, self.read(ino, patch.offset, patch.data.len())?);
            Ok(Patch { offset, data })
        };
        let repair = HeaderRepair {
            unix_ms: unix_ms(),
            original_header: self.read(ino, 0, wav.audio_at.min(HEADER_MAX) as usize)?,
            undo: patches.iter().map(original).collect::<Result<_>>()?,
        };
        self.patch(ino, inode, patches, Some(repair))
    }

    /// Writes the original header back.
    pub(crate) fn undo_repair(&self, ino: Ino, inode: &Inode, dry_run: bool) -> Result<Outcome> {
        match self.current_record(ino, inode)?.repair {
            None => Ok(Outcome::Unchanged),
            Some(_) if self.files.is_written(ino) => Ok(Outcome::Skipped(IS_OPEN)),
            Some(_) if dry_run => Ok(Outcome::Changed),
            Some(repair) => self.patch(ino, inode, repair.undo, None),
        }
    }

    fn patch(&self, ino: Ino, inode: &Inode, patches: Vec<Patch>, repair: Option<HeaderRepair>) -> Result<Outcome> {
        let (before, hash) = self.hash(ino, inode.size, &patches)?;
        let _editing = self.editing.lock();
        if self.files.is_written(ino) {
            return Ok(Outcome::Skipped(IS_OPEN));
        }
        let is_intact = inode.seal.is_none_or(|seal| seal == before);
        ensure!(
            is_intact,
            "it has just changed or does not match its seal; run `holdfast recordings verify`"
        );
        let mut record = self.current_record(ino, inode)?;
        (record.sealed_as, record.repair) = (Bytes::copy_from_slice(&hash), repair);
        let write = |Patch { offset, data }| {
            Step::Op(Op::Write {
                ino,
                offset,
                data,
                clear_setid: false,
            })
        };
        let mut steps = vec![unchanged(ino, inode)];
        steps.extend(patches.into_iter().map(write));
        steps.extend([Step::Seal { ino, hash }, put(file_key(ino), &record)]);
        match self.files.commit_write(ino, steps) {
            Err(Failure::Refused(Refusal::Invalid)) => bail!("it changed during the repair; try again"),
            outcome => Ok(outcome.map(|()| Outcome::Changed)?),
        }
    }
}
