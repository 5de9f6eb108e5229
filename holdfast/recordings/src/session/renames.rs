//! Lists the kept versions of a renamed recording under its new path, so that an operator's purge (permanent deletion)
//! of that path finds them even after the file has been deleted.

use std::collections::HashMap;

use anyhow::Result;
use bytes::Bytes;
use holdfast_proto::recordings::DirectoryMove;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::{Dirent, Inode};
use holdfast_storage::meta::recordings::Version;
use holdfast_storage::plan::op::Step;
use holdfast_storage::types::{Ino, Time};
use holdfast_system::clock::boottime_ms;

use super::Session;
use super::records::unchanged;
use crate::moves;

/// The limit on renamed files that wait for the next pass. Further files keep their versions under the old path. A
/// purge still finds those by the birth time that they share with the file, as long as the file exists.
const FILES_MAX: usize = 100_000;
/// The minimum time from the start of one pass over the versions to the start of the next, as a multiple of the first
/// pass's duration.
const PAUSE_FACTOR: u64 = 20;

fn relist(session: &Session, mut version: Version, inode: &Inode, path: Bytes) -> Result<()> {
    version.path = path;
    let (key, value) = (version.key(), Some(version.encode()));
    // The `unchanged` step keeps a version that has just been purged from being listed again.
    let steps = vec![unchanged(version.ino, inode), Step::Record { key, value }];
    session.files.commit(steps, Wait::Sequenced)?;
    Ok(())
}

/// Implements `Volume::move_versions`: gives the versions that were kept before a directory rename their new paths.
pub(super) fn move_versions(session: &Session, rename: &DirectoryMove) -> Result<()> {
    for version in session.versions() {
        let version = version?;
        if let Some(path) = moves::destination(rename, &version.path)
            && let Some(inode) = session.inode(version.ino)?
            && let Some(kept) = session.kept()?
            && let Some(entry) = session.value(&key::dirent(kept.directory, version.ino.to_string().as_bytes()))?
            && Dirent::decode(&entry)?.cookie < rename.versions_end
        {
            relist(session, version, &inode, path)?;
        }
    }
    Ok(())
}

#[derive(Default)]
pub(super) struct Renames {
    /// The renamed files, indexed by birth time, which a file shares with its versions.
    files: HashMap<Time, Ino>,
    next_pass_ms: u64,
}

impl Renames {
    pub(super) fn note(&mut self, session: &Session, ino: Ino) -> Result<()> {
        let Some(kept) = session.kept()?.filter(|kept| kept.count > 0) else {
            return Ok(());
        };
        // A file that is younger than the last change to the versions has none, which is the usual case.
        let last_change = session.inode(kept.directory)?.map(|directory| directory.mtime);
        let may_have_versions = |inode: &Inode| Some(inode.btime) <= last_change;
        if let Some(inode) = session.recording(ino)?.filter(may_have_versions)
            && self.files.len() < FILES_MAX
        {
            self.files.insert(inode.btime, ino);
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, session: &Session) -> Result<()> {
        let began_ms = boottime_ms();
        if self.files.is_empty() || began_ms < self.next_pass_ms {
            return Ok(());
        }
        for version in session.versions() {
            let version = version?;
            if let Some(inode) = session.inode(version.ino)?
                && let Some(&file) = self.files.get(&inode.btime)
                && session.recording(file)?.is_some()
                && let Some(place) = session.files.place_of(file)?
                && place.path != version.path
            {
                // Wait until all recorded directory moves are applied. Otherwise one of them would later be applied to
                // this path, which is newer than the move.
                if !moves::pending(session)?.is_empty() {
                    return Ok(());
                }
                relist(session, version, &inode, place.path)?;
            }
        }
        self.files = HashMap::new();
        self.next_pass_ms = began_ms + (boottime_ms() - began_ms) * PAUSE_FACTOR;
        Ok(())
    }
}
