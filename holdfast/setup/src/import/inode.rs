//! Imports one inode that is not a directory: first its data, link target or device number, then its attributes.
//!
//! The modification time is set last. A later pass can therefore take an equal size and time as proof that the copy is
//! complete.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use holdfast_system::escape;
use holdfast_system::safe_path::{Node, RootedPath};
use rustix::fs::{FileType, RenameFlags};

use super::attributes::{self, Attributes, is_copied};
use super::file::{Copy, Failure, Outcome};
use super::pass::{Job, Pass, same_kind, wall_ms};
use super::report::add;

/// A file that was written less than this long ago may be written again without getting another modification time. File
/// times advance in steps of milliseconds or seconds, and a write through a mapping shows only half a minute later.
/// Before the final pass, the copy of such a file does not get its time, so the next pass compares it again.
const RECENT_MS: i64 = 60_000;

/// The suffix for a file that could be imported only in part, so that no program takes it for the whole file.
pub(super) const INCOMPLETE: &str = ".holdfast-incomplete";

impl Pass<'_> {
    /// Handles an error of the target. One that concerns only this file is reported, and the pass goes on. Any other
    /// ends the pass.
    pub(super) fn handle_target_error(&self, from: &RootedPath, to: &RootedPath, error: io::Error) {
        match error.raw_os_error() {
            Some(libc::EMLINK | libc::ENAMETOOLONG | libc::EFBIG | libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP) => {
                self.report
                    .problem(from, &format!("cannot write it to the mount: {error}"));
            }
            _ => self.abort(to, error),
        }
    }

    /// Makes `to` a hard link to `first`, which is the copy of the inode's first name.
    pub(super) fn link(&self, first: &RootedPath, to: &RootedPath, source: &Metadata) -> io::Result<()> {
        if let Some(meta) = to.find()? {
            let Some(first_meta) = first.find()? else {
                self.set_aside_partial_copy(to, source);
                return Ok(());
            };
            if first_meta.ino() == meta.ino() {
                add(&self.report.links, 1);
                return Ok(());
            }
            self.remove(to, &meta)?;
        }
        match to.create_hard_link(first) {
            Ok(()) => add(&self.report.links, 1),
            // The first name could not be imported, which has been reported.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Adds a note if a symbolic link leads outside the imported directories, because its target may not exist on the
    /// node that takes over in a failover.
    fn note_outside_link(&self, link: &RootedPath, target: &Path) {
        // The kernel provides these on every machine.
        const EVERYWHERE: [&str; 3] = ["/dev", "/proc", "/sys"];
        let Ok(resolved) = fs::canonicalize(link.path()) else {
            return;
        };
        let is_here = [self.plan.source, self.plan.into]
            .iter()
            .any(|tree| resolved.starts_with(tree.path()));
        let is_imported = (self.plan.others.iter().flat_map(fs::canonicalize)).any(|tree| resolved.starts_with(tree));
        if !is_here && !is_imported && !EVERYWHERE.iter().any(|tree| resolved.starts_with(tree)) {
            let what = format!(
                "points to {}, which is outside the import and must exist on the other nodes too",
                escape::path(target)
            );
            self.report.note(link, &what);
        }
    }

    /// Imports anything but a directory, and adds the outcome to the report.
    pub(super) fn import_file(&self, job: &Job) {
        let Job { from, to, meta } = job;
        self.progress.inode(from);
        let began_ms = wall_ms();
        let done = if meta.is_file() {
            self.copy_regular_file(job)
        } else if meta.is_symlink() {
            self.symlink(from, to).map(|target| {
                self.note_outside_link(from, &target);
                Some(meta.clone())
            })
        } else {
            self.special(to, meta).map(|()| Some(meta.clone()))
        };
        match done {
            Ok(Some(state)) => {
                let counter = if meta.is_file() {
                    &self.report.files
                } else {
                    &self.report.others
                };
                add(counter, 1);
                self.copy_attributes(from, to, &state, began_ms);
            }
            Ok(None) => {}
            Err(Failure::Source(error)) if error.kind() == ErrorKind::NotFound => {
                // The file was removed after its directory was read. The next pass removes the copy.
                self.report.changing(from);
            }
            Err(Failure::Source(error)) => {
                self.report.problem(from, &format!("cannot be read: {error}"));
                self.set_aside_partial_copy(to, meta);
            }
            Err(Failure::Mount(error)) => {
                self.handle_target_error(from, to, error);
                self.set_aside_partial_copy(to, meta);
            }
            Err(Failure::Differs) => {
                let what = "the data read back differs from the data written; run `holdfast check`";
                self.report.problem(to, what);
                self.set_aside_partial_copy(to, meta);
            }
        }
    }

    /// Renames the copy of a file that could not be imported, if the operator accepts such losses (`--accept`).
    ///
    /// No later pass will finish that copy, and a partial copy has the size of the whole file, so it must not keep its
    /// name. It is not deleted, because it may have the last bytes that could be read. A copy with the source's size
    /// and time stays as it is: the time is set last, so that copy is complete.
    fn set_aside_partial_copy(&self, to: &RootedPath, source: &Metadata) {
        let time = |meta: &Metadata| (meta.len(), meta.mtime(), meta.mtime_nsec());
        let is_partial = |meta: Metadata| time(&meta) != time(source);
        if !self.plan.accept || !to.find().is_ok_and(|there| there.is_some_and(is_partial)) {
            return;
        }
        let set_aside = match to.rename(&to.with_suffix(INCOMPLETE), RenameFlags::NOREPLACE) {
            // The file that an earlier pass has set aside has at least as much, so that one stays.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => to.remove_file(),
            done => done,
        };
        match set_aside {
            Ok(()) => self.report.note(
                to,
                &format!(
                    "the readable part, or the file from an earlier pass, is kept in the same directory as \
                     {INCOMPLETE}"
                ),
            ),
            Err(error) => self.report.problem(
                to,
                &format!("is incomplete and cannot be renamed to {INCOMPLETE}: {error}"),
            ),
        }
    }

    /// Copies a regular file, unless its size and time show that the copy is current. Returns the metadata of the
    /// source as it was copied, or `None` if the source may still be changing.
    fn copy_regular_file(&self, job: &Job) -> Result<Option<Metadata>, Failure> {
        let Job { from, to, meta } = job;
        let copy = Copy {
            from,
            to,
            listed: meta,
            report: &self.report,
            progress: &self.progress,
        };
        let there = to.find().map_err(Failure::Mount)?;
        let unchanged = there.as_ref().is_some_and(|there| {
            there.len() == meta.len() && (there.mtime(), there.mtime_nsec()) == (meta.mtime(), meta.mtime_nsec())
        });
        if unchanged && (!self.plan.thorough || copy.compare()?) {
            if !self.plan.thorough {
                add(&self.report.unchanged, 1);
                self.progress.bytes(meta.len().min(meta.blocks() * 512), from);
            }
            return Ok(Some(meta.clone()));
        }
        if there.is_some() {
            attributes::restrict(to, meta).map_err(Failure::Mount)?;
        }
        let now_ms = wall_ms();
        match copy.run()? {
            Outcome::Copied(state) if self.plan.last || !is_recent(&state, now_ms) => Ok(Some(state)),
            Outcome::Copied(_) | Outcome::Changing => {
                add(&self.report.files, 1);
                self.report.changing(from);
                Ok(None)
            }
        }
    }

    /// Gives the copy the source's attributes, and then its times. `state` is the source's metadata, and `began_ms` is
    /// when the work on this file began.
    pub(super) fn copy_attributes(&self, from: &RootedPath, to: &RootedPath, state: &Metadata, began_ms: i64) {
        let Some(wanted) = self.source_attributes(from) else {
            return;
        };
        let set = |node: Node| {
            attributes::set(&node, state, &wanted)?;
            // A recently written file gets its time only once the final pass has found that nothing writes any more,
            // because a later pass would take an equal time for an equal copy.
            if self.plan.last && state.is_file() && is_recent(state, began_ms) {
                let mut recent = self.recent.lock();
                recent.push((to.clone(), state.clone()));
                return Ok(());
            }
            set_times(&node, state)
        };
        if let Err(error) = open_same_kind(to, state).and_then(set) {
            self.attributes_failed(to, error);
        }
    }

    /// Sets the times that `copy_attributes` has postponed.
    pub(super) fn set_postponed_times(&self) {
        let recent = std::mem::take(&mut *self.recent.lock());
        for (to, state) in recent {
            if let Err(error) = open_same_kind(&to, &state).and_then(|node| set_times(&node, &state)) {
                self.attributes_failed(&to, error);
            }
        }
    }

    fn attributes_failed(&self, to: &RootedPath, error: io::Error) {
        match error.raw_os_error() {
            Some(libc::EPERM | libc::EOPNOTSUPP | libc::E2BIG | libc::EINVAL | libc::ENOENT) => {
                self.report
                    .problem(to, &format!("cannot set its owner, mode, attributes or times: {error}"));
            }
            _ => self.abort(to, error),
        }
    }

    /// Reads the source's extended attributes, and notes those that are not imported. Returns `None` after it has
    /// reported a failure.
    fn source_attributes(&self, from: &RootedPath) -> Option<Attributes> {
        match from.node().and_then(|node| attributes::all(&node)) {
            Ok(all) => {
                for name in all.keys().filter(|name| !is_copied(name)) {
                    // Some attributes need no note: SELinux labels belong to the machine's policy, the markers are
                    // Holdfast's own, and XFS shows ACLs twice.
                    let own = [&b"trusted.holdfast."[..], b"trusted.SGI_"];
                    let is_own = own.iter().any(|begin| name.as_encoded_bytes().starts_with(begin));
                    if name != "security.selinux" && !is_own {
                        self.report
                            .note(from, &format!("its attribute {} is not imported", escape::path(name)));
                    }
                }
                Some(all)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.report.changing(from);
                None
            }
            Err(error) => {
                self.report
                    .problem(from, &format!("cannot read its extended attributes: {error}"));
                None
            }
        }
    }
}

/// Opens the copy. It fails if something of another type has taken its name.
fn open_same_kind(to: &RootedPath, state: &Metadata) -> io::Result<Node> {
    let node = to.node()?;
    match same_kind(&node.metadata()?, state) {
        true => Ok(node),
        false => Err(rustix::io::Errno::NOENT.into()),
    }
}

fn set_times(node: &Node, state: &Metadata) -> io::Result<()> {
    let there = node.metadata()?;
    if (there.mtime(), there.mtime_nsec()) == (state.mtime(), state.mtime_nsec()) {
        return Ok(());
    }
    attributes::times(node, state)
}

/// Returns true if the modification time is within `RECENT_MS` of now, in either direction.
fn is_recent(state: &Metadata, now_ms: i64) -> bool {
    let written_ms = state
        .mtime()
        .saturating_mul(1000)
        .saturating_add(state.mtime_nsec() / 1_000_000);
    now_ms.saturating_sub(written_ms) < RECENT_MS && written_ms.saturating_sub(now_ms) < RECENT_MS
}

impl Pass<'_> {
    /// Copies a symbolic link, and returns its target.
    fn symlink(&self, from: &RootedPath, to: &RootedPath) -> Result<PathBuf, Failure> {
        let target = from.read_link().map_err(Failure::Source)?;
        if to.read_link().is_ok_and(|existing| existing == target) {
            return Ok(target);
        }
        if let Some(meta) = to.find().map_err(Failure::Mount)? {
            self.remove(to, &meta).map_err(Failure::Mount)?;
        }
        to.create_symlink(&target).map_err(Failure::Mount)?;
        Ok(target)
    }

    /// Copies a pipe, socket or device.
    fn special(&self, to: &RootedPath, meta: &Metadata) -> Result<(), Failure> {
        let device = meta.file_type().is_block_device() || meta.file_type().is_char_device();
        if let Some(there) = to.find().map_err(Failure::Mount)? {
            if same_kind(&there, meta) && (!device || there.rdev() == meta.rdev()) {
                return Ok(());
            }
            self.remove(to, &there).map_err(Failure::Mount)?;
        }
        to.create_special(FileType::from_raw_mode(meta.mode()), meta.rdev())
            .map_err(Failure::Mount)
    }
}
