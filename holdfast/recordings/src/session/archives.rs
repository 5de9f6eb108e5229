//! Opens the archives and checks their copies, under the locks that order this with the other work on recordings.

use holdfast_config::recordings::Archive as Settings;
use holdfast_proto::recordings::{ArchivedCopy, KnownArchive};
use holdfast_system::clock::boottime_ms;

use super::Session;
use crate::archive::{self, Archive};
use crate::catalog::{self, Listed};
use crate::work::MISSING_MAX;
use crate::{Error, Result, Volume as _, moves, store};

impl Session {
    /// Applies the pending renames of directories to the paths of copies and kept versions. It waits for a running
    /// purge only if a rename is pending.
    pub(crate) async fn follow_directories(&self) -> Result<()> {
        if moves::pending(self)?.is_empty() {
            return Ok(());
        }
        let _shared = self.work.catalog.read().await;
        catalog::follow_directories(self)
    }

    /// Opens the configured archive. `is_replaced` accepts a missing or different marker; see `Archive::attach`.
    pub(crate) async fn attach(&self, is_replaced: bool) -> Result<Archive> {
        let _attaching = self.work.attaching.lock().await;
        let settings = self
            .settings()
            .archive
            .ok_or_else(|| Error::Settings("[archive] is not configured".into()))?;
        let address = KnownArchive {
            id: format!("{:032x}", rand::random::<u128>()),
            ..store::address(&settings)
        };
        Archive::attach(self, store::open(&settings)?, address, is_replaced).await
    }

    /// Returns the configured archive, if there is one. Its `id` is empty until its marker has been read.
    pub(crate) fn configured_archive(&self) -> Result<Option<KnownArchive>> {
        let Some(address) = self.settings().archive.as_ref().map(store::address) else {
            return Ok(None);
        };
        Ok(Some(archive::known_at(self, &address)?.unwrap_or(address)))
    }

    /// Returns the archives to which the copy may have been uploaded. Each comes with settings for opening it, which
    /// combine its address with the current credentials.
    pub(crate) fn origins(&self, copy: &ArchivedCopy) -> Result<Vec<(KnownArchive, Settings)>> {
        let with_settings = |known: KnownArchive| {
            let plain = Settings::at(&known.url)?;
            let settings = Settings {
                location: plain.location.clone(),
                endpoint: Some(known.endpoint.clone()).filter(|endpoint| !endpoint.is_empty()),
                ..self.settings().archive.unwrap_or(plain)
            };
            Some((known, settings))
        };
        let known = archive::all_known(self)?.into_iter();
        Ok(known
            .filter(|known| archive::holds(known, copy))
            .filter_map(with_settings)
            .collect())
    }

    /// Checks a copy with `Archive::audit`, and returns true if the archive has its object. A missing copy is reported,
    /// and is uploaded again if its file exists.
    pub(crate) async fn audit(&self, archive: &Archive, listed: &Listed, must_read: bool) -> Result<bool> {
        let _shared = self.work.catalog.read().await;
        // Read the record again, because a purge may have removed it before the lock was granted.
        let mut listed = catalog::get(self, &listed.key)?.ok_or(Error::Changed)?;
        let outcome = archive.audit(self, &mut listed, must_read).await;
        // A copy must be in this archive if it was uploaded there, or if Holdfast has deleted its local file.
        let must_be_here = archive::holds(&archive.known, &listed.copy) || !listed.copy.left_to_user;
        if listed.copy.missing && must_be_here {
            let mut missing = self.work.missing.lock();
            if missing.len() < MISSING_MAX {
                missing.insert(listed.key.clone());
            }
            drop(missing);
            let files = self.recordings(&listed.path)?.into_iter().flatten();
            for file in files.filter(|file| file.seal == Some(listed.hash)) {
                self.work
                    .backlog
                    .lock()
                    .add(file.ino, file.attributes.size, boottime_ms());
            }
        }
        outcome
    }
}
