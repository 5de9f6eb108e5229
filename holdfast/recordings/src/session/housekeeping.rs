//! The active node's periodic work: finds the recordings that need a repair or an upload, and expires kept versions.
//!
//! The mount reports each change, so scans of the inodes are rare. They run after a takeover, after a change of the
//! archive or repair settings, once a day, and to find files that were dropped from a full list or could not be read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use holdfast_config::recordings::{Archive, Recordings as Settings};
use holdfast_fuse_mount::recordings::interrupted::is_digest;
use holdfast_fuse_mount::recordings::{Changed, is_recording};
use holdfast_proto::recordings::ArchivedCopy;
use holdfast_replicator::write::request::Wait;
use holdfast_storage::meta::Meta as _;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::key::{self, Key};
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::{FILES, VERSIONS, Version, file_key};
use holdfast_storage::types::Ino;
use holdfast_system::clock::{boottime_ms, unix_ms};
use holdfast_system::escape::escape;

use super::Session;
use super::header::Outcome;
use super::records::{PAGE, after, attributes, delete, put, unchanged};
use super::renames::Renames;
use crate::clock::is_in_future;
use crate::work::Claim;
use crate::{Volume as _, archive, catalog, hold, retention};

/// The time limit for one kind of work in one tick. Some kinds get four times as long.
const WORK_MS: u64 = 150;
const SCAN_EVERY_MS: u64 = 24 * 3_600_000;
/// The number of inode numbers that a scan covers in one step.
const SCAN_STEP: u64 = 1024;
/// How long a closed file may take to get its seal before it counts as having none.
const SEAL_MS: u64 = 3000;
const RETRY_MS: u64 = 3000;
/// The release af2807b queued its deletions under this prefix. A scan removes those keys.
const DUE: &[u8] = b"mrec/due/";
/// The limit on files that wait in `Housekeeping::later`. A later scan finds the others.
const LATER_MAX: usize = 100_000;
/// The free space is unknown for a moment after a takeover, so the disks count as full only after this long.
const FULL_FOR_MS: u64 = 3000;
/// The bytes of kept versions that one tick deletes while the disks are full.
const RELEASED_WHEN_FULL: u64 = 32 << 20;

/// The reason for examining a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Scan,
    Change,
    /// The file was closed without a seal, and the time for sealing it has passed.
    Unsealed,
    /// The recording was interrupted, and the PBX has had enough time to reopen it.
    Settled,
}

enum Scan {
    /// The inodes are being scanned from the newest down. The inodes below this number remain to be scanned.
    Inodes(u64),
    /// The records of deleted files are being removed, from this key on.
    Records(Key),
    Done {
        at_ms: u64,
    },
    Wanted,
}

pub(crate) struct Housekeeping {
    session: Arc<Session>,
    settings: Settings,
    scan: Scan,
    /// True if some files were dropped from a full list or could not be read, so that another scan must follow.
    has_dropped: bool,
    /// When the disks were last seen to have room.
    had_room_ms: u64,
    later: BTreeMap<Ino, (u64, Cause)>,
    /// The directories whose files must be examined, each with the `readdir` cookie at which to resume.
    directories: Vec<(Ino, u64, Cause)>,
    /// The identity of the archive that was used last. It is empty if there has never been one.
    archive_id: String,
    missing_from: Key,
    renames: Renames,
}

impl Housekeeping {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self {
            session,
            settings: Settings::default(),
            scan: Scan::Wanted,
            has_dropped: false,
            had_room_ms: boottime_ms(),
            later: BTreeMap::new(),
            directories: Vec::new(),
            archive_id: String::new(),
            missing_from: Key::new(),
            renames: Renames::default(),
        }
    }

    /// Calls `replace_archiver` if the archive or its settings have changed.
    pub(crate) fn follow_settings(&mut self, replace_archiver: impl FnOnce(Option<Archive>)) {
        let settings = self.session.settings();
        self.session.files.set_rules(super::rules(&settings));
        let before = std::mem::replace(&mut self.settings, settings);
        let mut is_new_archive = before.archive != self.settings.archive;
        if let Ok(Some(current)) = archive::current(&*self.session) {
            let last_id = std::mem::replace(&mut self.archive_id, current.id);
            is_new_archive |= !last_id.is_empty() && last_id != self.archive_id;
        }
        if is_new_archive {
            self.session.work.backlog.lock().clear();
            self.session.work.missing.lock().clear();
            let mut report = self.session.work.report.lock();
            (report.outage, report.expiry_failure, report.reindex_failure) = (None, None, None);
            (report.protected_files, report.misdated_files, report.is_scan_done) = (0, 0, false);
            (report.census, report.last_upload_unix_ms) = (None, 0);
            drop(report);
            replace_archiver(self.settings.archive.clone());
        }
        if is_new_archive || before.repair_after_failover != self.settings.repair_after_failover {
            self.scan = Scan::Wanted;
        }
    }

    /// Does a limited amount of each kind of work.
    pub(crate) fn tick(&mut self) -> Result<()> {
        let followed = self.count_time().and(self.follow_directories());
        self.take_changes();
        self.look_again();
        let outcome = (self.expire_versions().and(self.scan())).and(self.walk_directories());
        let outcome = outcome.and(self.take_used()).and(self.review_missing());
        let outcome = outcome.and(followed).and(self.renames.apply(&self.session));
        let age_ms = self.session.work.backlog.lock().age_ms(boottime_ms());
        let mut report = self.session.work.report.lock();
        report.backlog_age_ms = age_ms;
        report.is_scan_done = matches!(self.scan, Scan::Done { .. } | Scan::Records(_))
            && self.later.is_empty()
            && self.directories.is_empty();
        outcome
    }

    /// Advances the history of the clock. A cluster with nothing that could expire writes none.
    fn count_time(&self) -> Result<()> {
        let (session, settings) = (&*self.session, &self.settings);
        let now_unix_ms = unix_ms();
        let later = session
            .page(VERSIONS, &[VERSIONS, &now_unix_ms.to_be_bytes()].concat(), PAGE)?
            .pop();
        let later = later.map(|(key, value)| Version::decode(&key, &value)).transpose()?;
        session.work.report.lock().has_misdated_version =
            later.is_some_and(|it| is_in_future(it.kept_unix_ms, now_unix_ms));
        if settings.archive.is_none() && session.kept()?.is_none_or(|kept| kept.count == 0) {
            return Ok(());
        }
        let delete_after = settings.archive.as_ref().and_then(|it| it.delete_after);
        let period = delete_after.map_or(settings.keep_for, |it| it.min(settings.keep_for));
        // Readers must not wait for the commit.
        let mut clock = session.clock.lock().clone();
        let outcome = clock.tick(session, boottime_ms(), period.as_millis() as u64);
        *session.clock.lock() = clock;
        Ok(outcome?)
    }

    /// Applies the recorded directory renames to the catalog. While a purge removes a recording, this is left to a
    /// later tick.
    fn follow_directories(&self) -> Result<()> {
        if let Ok(_shared) = self.session.work.catalog.try_read() {
            catalog::follow_directories(&*self.session)?;
        }
        Ok(())
    }

    fn take_changes(&mut self) {
        let changes = self.session.files.take_changes();
        self.has_dropped |= changes.overflowed;
        if let Some(why) = changes.not_kept {
            self.session.work.report.lock().not_kept = Some((why, unix_ms()));
        }
        for changed in changes.files {
            if let Err(error) = self.take_change(changed)
                && !std::mem::replace(&mut self.has_dropped, true)
            {
                tracing::warn!("cannot read a changed recording; scanning again: {error:#}");
            }
        }
    }

    fn take_change(&mut self, changed: Changed) -> Result<()> {
        match changed {
            Changed::File(ino) if self.session.inode(ino)?.is_some_and(|inode| inode.is_dir()) => {
                self.directories.push((ino, 0, Cause::Change));
            }
            Changed::File(ino) => self.look(ino, Cause::Change),
            Changed::Abandoned(ino) => {
                let at_ms = boottime_ms() + self.settings.settle.as_millis() as u64;
                self.defer(ino, at_ms, Cause::Settled);
            }
            // No recorder reopens a part, so it needs no time to settle.
            Changed::Part(ino) => {
                self.defer(ino, 0, Cause::Settled);
                if let Some(inode) = self.session.inode(ino)? {
                    self.session.files.invalidate_directory(inode.parent);
                }
            }
            Changed::Name(parent, name) => {
                let matters = self.settings.archive.is_some() || self.session.kept()?.is_some_and(|it| it.count > 0);
                // The name may have been removed in the meantime.
                if matters && let Some(ino) = self.session.named(parent, &name)? {
                    self.look_at_name(ino, parent, &name, Cause::Change)?;
                }
            }
        }
        Ok(())
    }

    /// Records the use of archived files, and looks at closed recordings that the mount does not seal.
    fn take_used(&mut self) -> Result<()> {
        let session = Arc::clone(&self.session);
        // `take_used` clears the mount's note that a file was used, before `note_use` stores that in the file's record.
        // The lock keeps the file from being deleted as unused in between.
        let editing = session.editing.lock();
        let used = session
            .files
            .take_used(!self.archive_id.is_empty() || self.settings.archive.is_some());
        let note = |inos: &[Ino]| retention::note_use(&*session, inos.iter().map(|ino| ino.0));
        used.chunks(PAGE)
            .try_for_each(note)
            .inspect_err(|_| session.files.return_used(&used))?;
        drop(editing);
        for ino in used {
            let is_unsealed = session
                .recording(ino)?
                .is_some_and(|it| it.seal.is_none() && !is_recording(&it));
            if is_unsealed && !self.later.contains_key(&ino) {
                self.look(ino, Cause::Change);
            }
        }
        Ok(())
    }

    fn look_at_name(&mut self, ino: Ino, parent: Ino, name: &[u8], cause: Cause) -> Result<()> {
        let Some(inode) = self.session.inode(ino)? else {
            return Ok(());
        };
        if inode.is_dir() {
            // A scan skips a subdirectory that has its own class, because the scan already starts from every directory
            // that was given the class `recordings`.
            self.directories
                .extend((cause != Cause::Scan || !inode.own_class).then_some((ino, 0, cause)));
            return Ok(());
        }
        self.session.note_name(ino, &inode, parent, name)?;
        if cause != Cause::Scan {
            self.renames.note(&self.session, ino)?;
        }
        // The scan of the inodes finds the files that were created as recordings.
        if cause != Cause::Scan || !is_recording(&inode) || inode.parent != parent {
            self.look(ino, cause);
        }
        Ok(())
    }

    fn walk_directories(&mut self) -> Result<()> {
        let until_ms = boottime_ms() + WORK_MS;
        while boottime_ms() < until_ms
            && let Some((directory, after, cause)) = self.directories.pop()
        {
            let page = self.session.handle.store().readdir(directory, after, PAGE);
            let page = page.inspect_err(|_| self.has_dropped = true)?;
            self.directories
                .extend(page.last().map(|(last, _)| (directory, *last, cause)));
            for (_, child) in page {
                self.has_dropped |= self.look_at_name(child.ino, directory, &child.name, cause).is_err();
            }
        }
        Ok(())
    }

    /// Stops reporting archived copies as missing once they have been repaired or purged. Each tick checks one page of
    /// the list.
    fn review_missing(&mut self) -> Result<()> {
        let session = &*self.session;
        let keys = Vec::from_iter(
            session
                .work
                .missing
                .lock()
                .range(self.missing_from.clone()..)
                .take(PAGE)
                .cloned(),
        );
        self.missing_from = keys.get(PAGE - 1).cloned().unwrap_or_default();
        for key in keys {
            let is_needed =
                |copy: &ArchivedCopy| !copy.left_to_user || ["", &self.archive_id].contains(&&*copy.archive);
            if !catalog::get(session, &key)?.is_some_and(|listed| listed.copy.missing && is_needed(&listed.copy)) {
                session.work.missing.lock().remove(&key);
            }
        }
        Ok(())
    }

    /// Lists the file's archived copies under its current path.
    fn follow_rename(&self, ino: Ino) -> Result<()> {
        let session = &*self.session;
        if !session.record(ino)?.copies.is_empty()
            && let Some(file) = session.file(ino.0)?
        {
            let _shared = session.work.catalog.try_read()?;
            let _claim = Claim::try_new(&session.work, ino.0).context("its archived copy is in use")?;
            catalog::follow(session, &file)?;
        }
        Ok(())
    }

    fn look_again(&mut self) {
        let now_ms = boottime_ms();
        let due = self.later.iter().filter(|(_, (at_ms, _))| *at_ms <= now_ms);
        for (ino, cause) in Vec::from_iter(due.map(|(ino, (_, cause))| (*ino, *cause))) {
            if boottime_ms() > now_ms + 4 * WORK_MS {
                break;
            }
            self.later.remove(&ino);
            self.look(ino, cause);
        }
    }

    fn defer(&mut self, ino: Ino, at_ms: u64, cause: Cause) {
        if self.later.len() < LATER_MAX {
            self.later.insert(ino, (at_ms, cause));
        } else {
            self.has_dropped = true;
        }
    }

    fn look(&mut self, ino: Ino, cause: Cause) {
        // A file that waits for its repair must not be archived first, unless the PBX has finished it meanwhile.
        if matches!(self.later.get(&ino), Some((_, Cause::Settled))) {
            let is_sealed = |inode: Option<Inode>| inode.is_some_and(|inode| inode.seal.is_some());
            if !self.session.inode(ino).is_ok_and(is_sealed) {
                return;
            }
            self.later.remove(&ino);
        }
        if let Err(error) = self.follow_rename(ino).and(self.try_look(ino, cause)) {
            tracing::debug!(%ino, "cannot look after a recording; retrying: {error:#}");
            self.defer(ino, boottime_ms() + RETRY_MS, cause);
        }
    }

    fn try_look(&mut self, ino: Ino, cause: Cause) -> Result<()> {
        let session = Arc::clone(&self.session);
        // Skip a file that is still being written. The mount reports it again when it seals it.
        let is_finished = |inode: &Inode| inode.seal.is_some() || !session.files.is_written(ino);
        let Some(inode) = session.recording(ino)?.filter(is_finished) else {
            return Ok(());
        };
        let needs_settling = match (inode.seal, cause) {
            (None, Cause::Change) => {
                self.defer(ino, boottime_ms() + SEAL_MS, Cause::Unsealed);
                return Ok(());
            }
            (None, _) => self.note_unsealed(ino, &inode)?,
            (Some(_), _) => false,
        };
        if needs_settling && cause != Cause::Settled {
            if self.settings.repair_after_failover || self.settings.archive.is_some() {
                let at_ms = session.began_ms + self.settings.settle.as_millis() as u64;
                self.defer(ino, at_ms, Cause::Settled);
            }
            return Ok(());
        }
        if cause == Cause::Settled && self.settings.repair_after_failover && inode.seal.is_none() {
            self.repair_interrupted(ino, &inode)?;
        }
        if self.settings.archive.is_none() {
            return Ok(());
        }
        let is_archived = !session.record(ino)?.copies.is_empty()
            && match session.file(ino.0)? {
                // A copy that release af2807b uploaded names no archive and has no index entry. It needs no upload,
                // because the archive's audit writes that entry.
                Some(file) => session.archived(&file)?.is_some_and(|it| {
                    it.is_intact() && (it.copy.indexed_path == file.path || it.copy.archive.is_empty())
                }),
                None => true,
            };
        if !is_archived {
            session.work.backlog.lock().add(ino.0, inode.size, boottime_ms());
        }
        Ok(())
    }

    fn repair_interrupted(&self, ino: Ino, inode: &Inode) -> Result<()> {
        let Some(place) = self.session.files.place_of(ino)? else {
            return Ok(());
        };
        // A rename changes only the ctime. Without one, the name is older than the audio and cannot be its digest.
        let is_finished = is_digest(&place.name) && inode.ctime != inode.mtime;
        let dry_run = false;
        if !is_finished && matches!(self.session.repair(ino, inode, dry_run)?, Outcome::Changed) {
            tracing::info!(
                path = escape(place.path),
                "repaired and sealed an interrupted recording"
            );
        }
        Ok(())
    }

    /// Records that the file is closed and has no seal, so that the missing seal is not attributed to a later failover.
    /// Returns true if a failover interrupted the recording.
    fn note_unsealed(&self, ino: Ino, inode: &Inode) -> Result<bool> {
        let _editing = self.session.editing.lock();
        let mut record = self.session.current_record(ino, inode)?;
        if record.found.is_none() {
            record.found = Some(attributes(inode));
            let steps = vec![unchanged(ino, inode), put(file_key(ino), &record)];
            self.session.files.commit(steps, Wait::Sequenced)?;
        }
        Ok(record.interrupted_by.is_some())
    }

    fn scan(&mut self) -> Result<()> {
        let until_ms = boottime_ms() + WORK_MS;
        while boottime_ms() < until_ms {
            self.scan = match &self.scan {
                Scan::Done { at_ms } => {
                    let has_room = self.has_dropped && self.later.len() < LATER_MAX / 2;
                    if !has_room
                        && boottime_ms() < at_ms + SCAN_EVERY_MS
                        && !self.session.work.backlog.lock().needs_scan()
                    {
                        break;
                    }
                    Scan::Wanted
                }
                Scan::Wanted => self.begin_scan()?,
                Scan::Inodes(0) => Scan::Records(Bytes::from_static(FILES)),
                &Scan::Inodes(end) => Scan::Inodes(self.scan_inodes(end)?),
                Scan::Records(from) => self.remove_obsolete_records(from)?,
            };
        }
        Ok(())
    }

    fn begin_scan(&mut self) -> Result<Scan> {
        let next = self.session.value(&key::own(key::NEXT_INO))?;
        let next = next
            .map(|value| value.as_ref().try_into())
            .transpose()
            .context("the next inode number is corrupt")?;
        let end = next.map_or(0, u64::from_le_bytes);
        self.session.unscanned_below.fetch_min(end, Ordering::Relaxed);
        self.has_dropped = false;
        self.session.work.backlog.lock().begin_scan();
        let links = self.session.links.lock().clone();
        for (ino, (parent, name)) in links {
            if self.session.named(parent, &name)? != Some(ino) {
                self.session.links.lock().remove(&ino);
            }
        }
        self.directories.retain(|(.., cause)| *cause != Cause::Scan);
        if self.settings.archive.is_some() {
            let mut roots = self.session.files.configured()?;
            let given = self.session.handle.store().class_roots()?.into_iter();
            roots.extend(given.map(|(ino, root)| (ino, root.class)));
            let roots = roots.into_iter().filter(|(_, class)| *class == Class::Recordings);
            self.directories.extend(roots.map(|(ino, _)| (ino, 0, Cause::Scan)));
        }
        // `scan_inodes` reads the metadata database, which lacks the inodes whose creation is not applied yet. Those
        // newest inodes are therefore looked up one by one.
        let mut ino = end;
        while ino > Ino::ROOT.0
            && self
                .session
                .handle
                .store()
                .meta
                .get(&key::inode(Ino(ino - 1)))?
                .is_none()
        {
            ino -= 1;
            self.look(Ino(ino), Cause::Scan);
            if end - ino >= 16 * SCAN_STEP {
                break;
            }
        }
        Ok(Scan::Inodes(ino))
    }

    /// Examines the recordings among the `SCAN_STEP` inode numbers below `end`, and returns the lowest of those
    /// numbers.
    fn scan_inodes(&mut self, end: u64) -> Result<u64> {
        let (start, mut found) = (end.saturating_sub(SCAN_STEP), Vec::new());
        let wants_sealed = self.settings.archive.is_some();
        let mut each = |key: &[u8], value: &[u8]| {
            let Some(ino) = key::owner(key).filter(|ino| ino.0 < end) else {
                return false;
            };
            let inode = Inode::decode(&Bytes::copy_from_slice(value));
            match inode {
                Ok(inode) if is_recording(&inode) && (wants_sealed || inode.seal.is_none()) => found.push(ino),
                Ok(_) => {}
                Err(error) => tracing::warn!(%ino, %error, "cannot tell whether an inode is a recording"),
            }
            true
        };
        // `i` is the prefix of the inode keys; see the table in `holdfast_storage::meta::key`.
        (self.session.handle.store().meta).scan(b"i", &key::inode(Ino(start)), &mut each)?;
        for ino in found {
            self.look(ino, Cause::Scan);
        }
        self.session.unscanned_below.fetch_min(start, Ordering::Relaxed);
        Ok(start)
    }

    fn remove_obsolete_records(&self, from: &Key) -> Result<Scan> {
        let page = self.session.page(FILES, from, PAGE)?;
        let mut steps = Vec::from_iter(
            self.session
                .page(DUE, DUE, PAGE)?
                .into_iter()
                .map(|(key, _)| delete(key)),
        );
        for (key, _) in &page {
            let ino = Ino(u64::from_be_bytes(key[FILES.len()..].try_into()?));
            if self.session.inode(ino)?.is_none() {
                steps.push(delete(key.clone()));
            }
        }
        if !steps.is_empty() {
            self.session.files.commit(steps, Wait::Sequenced)?;
        }
        Ok(match page.last() {
            Some((last, _)) => Scan::Records(after(last)),
            None => Scan::Done { at_ms: boottime_ms() },
        })
    }

    /// Deletes the oldest versions while they are too old or take too much space, or while space is short.
    fn expire_versions(&mut self) -> Result<()> {
        let session = &self.session;
        let until_ms = boottime_ms() + 4 * WORK_MS;
        let oldest_unix_ms = session.horizon_unix_ms(self.settings.keep_for.as_millis() as u64);
        let mut bytes_max = self.settings.keep_bytes;
        let view = session.handle.view().latest();
        // Versions are not deleted early during a switchover, because the next active node may have room for them.
        if !view.must_release_versions || view.handover.is_some() {
            self.had_room_ms = boottime_ms();
        } else if boottime_ms() > self.had_room_ms + FULL_FOR_MS {
            let kept_bytes = session.kept()?.map_or(0, |kept| kept.bytes);
            bytes_max = bytes_max.min(kept_bytes.saturating_sub(RELEASED_WHEN_FULL));
            if kept_bytes > 0 {
                tracing::warn!(
                    kept_bytes,
                    "deleting the oldest kept versions early, because space is short"
                );
            }
        }
        let mut from = Key::from(VERSIONS);
        while let Some(kept) = session.kept()? {
            let mut report = session.work.report.lock();
            (report.kept_versions, report.kept_bytes) = (kept.count, kept.bytes);
            drop(report);
            if kept.count == 0 || boottime_ms() > until_ms {
                break;
            }
            let Some((key, value)) = session.page(VERSIONS, &from, 1)?.pop() else {
                break;
            };
            let version = Version::decode(&key, &value)?;
            if kept.bytes <= bytes_max && version.kept_unix_ms >= oldest_unix_ms {
                break;
            }
            from = after(&key);
            let _editing = session.edit();
            if let Some(inode) = session.inode(version.ino)?
                && hold::is_held(&**session, super::volume::identity(&inode))?
            {
                continue;
            }
            session.files.commit_release(&version, Wait::Sequenced)?;
        }
        Ok(())
    }
}
