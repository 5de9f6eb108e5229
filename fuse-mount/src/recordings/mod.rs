//! Handles recordings in the mount. It keeps their previous content, and lets the daemon change them without going
//! through the kernel.
//!
//! Inode numbers here are the store's, except for those named `known_as` or passed through `in_kernel`. `aliases`
//! explains why the kernel may know a file by another one.

mod aliases;
mod backend;
pub mod directories;
pub mod interrupted;
mod keep;
pub mod moves;
mod names;
pub mod sparse;
pub mod wav;

pub use crate::options::RecordingRules;
pub(crate) use backend::Keeping;
pub use names::Place;

use crate::backend::Backend;
use crate::cache::invalidation::WHOLE_FILE;
use crate::cache::kernel::Kernel;
use crate::cache::open_files::OpenFiles;
use crate::cache::orphans::Orphans;
use crate::options::{ClassRule, Options, SharedClasses};
use crate::protocol::class;
use aliases::Aliases;
use bytes::Bytes;
use directories::Directory;
use holdfast_replicator::write::request::{Failure, Request, Scope, Wait};
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::meta::recordings::Version;
use holdfast_storage::plan::op::{Caller, Op, Refusal, Reply, Step};
use holdfast_storage::types::Ino;
use names::Names;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, OnceLock, Weak};
use tracing::{debug, warn};

/// The limit on changes that wait for `take_changes`. Beyond it, the daemon scans all inodes instead.
const CHANGES_MAX: usize = 64 << 10;

const ROOT: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};

/// A file that may be a recording and may need the daemon's attention.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Changed {
    File(Ino),
    Name(Ino, Bytes),
    /// The program has ended without closing the file, whose WAV header is wrong.
    Abandoned(Ino),
    /// The file has been created with the previous content of a truncated recording.
    Part(Ino),
}

/// The changes since the last call of `take_changes`.
#[derive(Default)]
pub struct Changes {
    pub files: HashSet<Changed>,
    /// True if there were more changes than `files` may hold.
    pub overflowed: bool,
    /// The last recording whose content could not be kept, and why.
    pub not_kept: Option<String>,
}

pub struct Recordings {
    backend: Arc<dyn Backend>,
    open_files: Arc<OpenFiles>,
    orphans: Arc<Orphans>,
    forgotten: Sender<Ino>,
    kernel: OnceLock<Weak<Kernel>>,
    deadline_ms: u64,
    rules: Mutex<RecordingRules>,
    classes: SharedClasses,
    aliases: Aliases,
    names: Names,
    changes: Mutex<Changes>,
    /// The number for the next record of a directory rename, or `None` until it has been read from the store. The lock
    /// is held during such a rename.
    next_move: Mutex<Option<u64>>,
}

/// True if the file has the class `recordings`, which it keeps when it is moved. See `Recordings::holds_recordings`.
pub fn is_recording(inode: &Inode) -> bool {
    inode.is_file() && inode.class == Class::Recordings && inode.nlink > 0
}

/// A running deletion. Dropping it answers the opens that wait for the deletion, so that they do not hang after a
/// panic.
struct Deletion<'a> {
    open_files: &'a OpenFiles,
    known_as: Ino,
    is_deleted: bool,
}

impl Drop for Deletion<'_> {
    fn drop(&mut self) {
        self.open_files.deletions.end(self.known_as, self.is_deleted);
    }
}

impl Recordings {
    pub fn new(
        backend: Arc<dyn Backend>,
        open_files: Arc<OpenFiles>,
        (orphans, forgotten): (Arc<Orphans>, Sender<Ino>),
        options: &Options,
    ) -> Self {
        Self {
            backend,
            open_files,
            orphans,
            forgotten,
            kernel: OnceLock::new(),
            deadline_ms: u64::try_from(options.deadline.as_millis()).unwrap_or(u64::MAX),
            rules: Mutex::new(options.recordings),
            classes: options.classes.clone(),
            aliases: Aliases::default(),
            names: Names::default(),
            changes: Mutex::default(),
            next_move: Mutex::default(),
        }
    }

    pub(crate) fn mounted(&self, kernel: &Arc<Kernel>) {
        let _ = self.kernel.set(Arc::downgrade(kernel));
    }

    pub fn set_rules(&self, rules: RecordingRules) {
        *self.rules.lock() = rules;
    }

    pub fn take_changes(&self) -> Changes {
        std::mem::take(&mut self.changes.lock())
    }

    fn report(&self, changed: Changed) {
        let mut changes = self.changes.lock();
        if changes.files.len() < CHANGES_MAX {
            changes.files.insert(changed);
        } else {
            changes.overflowed = true;
        }
    }

    fn report_not_kept(&self, path: &[u8], why: impl std::fmt::Display) {
        let path = holdfast_system::escape::escape(path);
        warn!(path, %why, "the previous content of a recording was not kept");
        self.changes.lock().not_kept = Some(format!("{path}: {why}"));
    }

    /// Implements `Backend::abandon`.
    fn abandon(&self, ino: Ino) -> bool {
        let read = |offset, len| self.backend.read(ino, offset, len);
        let patches = || {
            let size = self.backend.getattr(ino).ok()?.size;
            wav::inspect(&read, size).ok()??.patches.ok()
        };
        let repairs = self.rules.lock().repairs;
        let needs_repair = repairs && patches().is_some_and(|patches| !patches.is_empty());
        if needs_repair {
            self.report(Changed::Abandoned(ino));
        }
        needs_repair
    }

    pub fn is_too_sparse(&self, ino: Ino, inode: &Inode) -> Result<bool, Failure> {
        sparse::is_too_sparse(inode.size, || self.backend.taken(ino, inode.size))
    }

    /// True while a program has the file open or mapped for writing.
    pub fn is_written(&self, ino: Ino) -> bool {
        self.open_files.writers_of(self.aliases.in_kernel(ino)) > 0
    }

    /// True while a program has the file open, and afterwards until `take_used` has returned it.
    pub fn is_in_use(&self, ino: Ino) -> bool {
        let ino = self.aliases.in_kernel(ino);
        self.open_files.is_open(ino) || self.open_files.used().as_ref().is_some_and(|used| used.contains(&ino))
    }

    /// Returns the files that were opened or closed since the last call. `goes_on` sets whether to keep collecting
    /// them.
    pub fn take_used(&self, goes_on: bool) -> Vec<Ino> {
        let used = std::mem::replace(&mut *self.open_files.used(), goes_on.then(HashSet::new));
        used.into_iter()
            .flatten()
            .map(|ino| self.aliases.in_store(ino))
            .collect()
    }

    /// Puts back files from `take_used` whose use could not be recorded, so that the next call returns them again.
    pub fn return_used(&self, inos: &[Ino]) {
        let known_as = Vec::from_iter(inos.iter().map(|ino| self.aliases.in_kernel(*ino)));
        self.open_files.used().get_or_insert_default().extend(known_as);
    }

    /// Returns the inodes that are now at the `[classes]` paths for recordings, each with its configured class.
    pub fn configured(&self) -> Result<HashMap<Ino, Class>, Failure> {
        let mut found = HashMap::new();
        let classes = self.classes.get();
        let roots = || classes.iter().filter(|rule| rule.class == Class::Recordings);
        let matters = |rule: &&ClassRule| roots().any(|root| rule.path.starts_with(&root.path));
        for rule in classes.iter().filter(matters) {
            found.extend(class::resolve(&*self.backend, &rule.path)?.map(|ino| (ino, rule.class)));
        }
        Ok(found)
    }

    /// True if the files that are in this directory now are recordings. A directory that was moved to a path in
    /// `[classes]` counts as having that class, unless it has one of its own.
    pub fn holds_recordings(&self, directory: Ino) -> Result<bool, Failure> {
        let configured = self.configured()?;
        directories::holds_recordings(directory, |ino| match self.backend.getattr(ino) {
            Ok(inode) if inode.own_class || inode.parent == ino => Ok(Directory::Classified {
                is_recordings: inode.class == Class::Recordings,
            }),
            Ok(_) if configured.contains_key(&ino) => Ok(Directory::Classified {
                is_recordings: configured[&ino] == Class::Recordings,
            }),
            Err(Failure::Refused(Refusal::NotFound)) => Ok(Directory::Classified { is_recordings: false }),
            found => Ok(Directory::Below(found?.parent)),
        })
    }

    /// Returns the full path of a name in a directory, or `None` if no path leads to the directory.
    pub fn place_at(&self, parent: Ino, name: Bytes) -> Result<Option<Place>, Failure> {
        self.names.locate_at(&*self.backend, parent, name)
    }

    /// Finds a name of the file. Returns `None` if it has none below the root.
    pub fn place_of(&self, ino: Ino) -> Result<Option<Place>, Failure> {
        self.names.locate(&*self.backend, ino)
    }

    /// Reads bytes of a file, and waits for the repair of corrupt blocks.
    pub fn read(&self, ino: Ino, offset: u64, len: usize) -> Result<Bytes, Failure> {
        match self.backend.read(ino, offset, len) {
            Err(Failure::Corrupt) => {
                let (repaired, wait) = channel::<()>();
                self.backend
                    .repair_range(ino, offset, len, Box::new(move || drop(repaired)));
                let _ = wait.recv();
                self.backend.read(ino, offset, len)
            }
            read => read,
        }
    }

    fn submit_and_wait(&self, op: Op, wait: Wait, deadline_ms: u64) -> Result<Reply, Failure> {
        let (done, outcome) = channel();
        self.backend.submit(Request {
            op,
            wait,
            deadline_ms,
            done: Box::new(move |result| drop(done.send(result))),
        });
        outcome.recv().unwrap_or(Err(Failure::Lost))
    }

    /// Carries out steps that change nothing that the kernel caches, in one log entry.
    pub fn commit(&self, steps: Vec<Step>, wait: Wait) -> Result<Reply, Failure> {
        let deadline_ms = self.backend.now_ms().saturating_add(self.deadline_ms);
        self.submit_and_wait(Op::Steps(steps), wait, deadline_ms)
    }

    /// Waits until all changes so far are committed.
    pub fn sync(&self) -> Result<(), Failure> {
        let (done, outcome) = channel();
        let deadline_ms = self.backend.now_ms().saturating_add(self.deadline_ms);
        self.backend
            .sync(Scope::All, deadline_ms, Box::new(move |result| _ = done.send(result)));
        outcome.recv().unwrap_or(Err(Failure::Lost))
    }

    fn tell_kernel(&self, tell: impl FnOnce(&Kernel) -> std::io::Result<()>) {
        if let Some(kernel) = self.kernel.get().and_then(Weak::upgrade)
            && let Err(error) = tell(&kernel)
        {
            debug!(%error, "cannot invalidate the kernel's cache");
        }
    }

    /// Makes the kernel list and query a directory again that no request of its own has changed.
    pub fn invalidate_directory(&self, directory: Ino) {
        self.tell_kernel(|kernel| kernel.invalidate_pages(directory, &WHOLE_FILE));
    }

    /// Commits steps that write to this file, and then invalidates the file in the kernel's cache.
    pub fn commit_write(&self, ino: Ino, steps: Vec<Step>) -> Result<(), Failure> {
        let outcome = self.commit(steps, Wait::Committed);
        // This waits for the directory's lookups and listings, which could still bring the old attributes.
        if let Ok(inode) = self.backend.getattr(ino) {
            self.tell_kernel(|kernel| kernel.invalidate_name(inode.parent, OsStr::new(".")));
        }
        self.tell_kernel(|kernel| kernel.invalidate_pages(self.aliases.in_kernel(ino), &WHOLE_FILE));
        self.report(Changed::File(ino));
        outcome.map(drop)
    }

    /// Carries out the steps and deletes the file, without keeping a version of it. Fails if the file is open for
    /// writing.
    pub fn commit_unlink(&self, ino: Ino, place: &Place, mut steps: Vec<Step>) -> Result<(), Failure> {
        let (parent, name, caller) = (place.parent, place.name.clone(), ROOT);
        // The caller decided on the deletion for this path, so the deletion must fail if a directory on it has moved.
        steps.extend(self.require_directories(place)?);
        steps.push(Step::Named {
            parent,
            name: name.clone(),
            ino,
        });
        steps.push(Step::Op(Op::Unlink { parent, name, caller }));
        let known_as = self.aliases.in_kernel(ino);
        if !self.open_files.deletions.begin(known_as, || self.is_written(ino)) {
            return Err(Refusal::Invalid.into());
        }
        let mut deletion = Deletion {
            open_files: &self.open_files,
            known_as,
            is_deleted: false,
        };
        let invalidate_name = |kernel: &Kernel| kernel.invalidate_name(parent, OsStr::from_bytes(&place.name));
        self.tell_kernel(invalidate_name);
        let outcome = self.commit(steps, Wait::Committed);
        deletion.is_deleted = self
            .backend
            .getattr(ino)
            .map_or(outcome.is_ok(), |inode| inode.nlink == 0);
        drop(deletion);
        // This waits for lookups in the directory, so the kernel cannot learn of the inode again after it is reaped.
        self.tell_kernel(invalidate_name);
        self.invalidate_directory(parent);
        self.tell_kernel(|kernel| kernel.invalidate_attributes(known_as));
        self.reap_when_closed(ino);
        outcome.map(drop)
    }

    /// Returns the steps that make a log entry fail unless `place.path` still leads through the same directories to
    /// `place.parent`.
    fn require_directories(&self, place: &Place) -> Result<Vec<Step>, Failure> {
        let mut names = place.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty());
        names.next_back();
        let (mut steps, mut parent) = (Vec::new(), Ino::ROOT);
        for name in names.map(Bytes::copy_from_slice) {
            let ino = match self.backend.lookup(parent, &name) {
                Err(Failure::Refused(_)) => return Err(Refusal::Invalid.into()),
                found => found?.0,
            };
            steps.push(Step::Named { parent, name, ino });
            parent = ino;
        }
        (parent == place.parent).then_some(steps).ok_or(Refusal::Invalid.into())
    }

    /// Deletes a kept version.
    pub fn commit_release(&self, version: &Version, wait: Wait) -> Result<(), Failure> {
        let outcome = self.commit(vec![Step::Release(version.clone())], wait);
        self.reap_when_closed(version.ino);
        outcome.map(drop)
    }

    /// Hands the inode to the thread that reaps orphans, which first checks that it is one.
    fn reap_when_closed(&self, ino: Ino) {
        let known_as = self.aliases.in_kernel(ino);
        self.orphans.add(known_as);
        // This fails only when the mount has ended.
        let _ = self.forgotten.send(known_as);
    }
}
