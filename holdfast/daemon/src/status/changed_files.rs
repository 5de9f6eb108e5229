//! Finds the names of the files whose last changes may be lost, for the status and the daemon's log.

use holdfast_replicator::Handle;
use holdfast_replicator::node::dropped::Dropped;
use holdfast_storage::types::Ino;
use parking_lot::Mutex;
use std::sync::OnceLock;

/// The maximum number of file names in one status message. `FILES_LOGGED` is the maximum in one log line.
const FILES_NAMED: usize = 8;
const FILES_LOGGED: usize = 50;
/// The maximum number of directory entries that are read to find names.
const ENTRIES_READ_MAX: usize = 5_000_000;

const IN_THE_LOG: &str = " (`journalctl -u holdfast` names each)";

pub(crate) struct ChangedFiles {
    handle: Handle,
    before_crash: OnceLock<String>,
    /// The last set of discarded log entries with its file names, so that the names are looked up only once.
    dropped: Mutex<Option<(Dropped, String)>>,
    /// The lists of files that have not been logged yet, each with its log message.
    unlogged: Mutex<Vec<(&'static str, Vec<Ino>)>>,
}

impl ChangedFiles {
    pub(crate) fn new(handle: Handle) -> Self {
        Self {
            handle,
            before_crash: OnceLock::new(),
            dropped: Mutex::default(),
            unlogged: Mutex::default(),
        }
    }

    /// Returns the names of the files that were changed last before an unclean shutdown. The names are cached only once
    /// redo is over, because some files have no name until then.
    pub(crate) fn last_changed_files(&self) -> String {
        if self.handle.store().applied() < self.handle.last_before() {
            return self.names(self.handle.last_changed());
        }
        let find_names = || {
            self.queue_for_log(
                "writes to these files just before the crash may be missing",
                self.handle.last_changed(),
            );
            self.names(self.handle.last_changed())
        };
        self.before_crash.get_or_init(find_names).clone()
    }

    /// Queues the files for `log_files` if there are more than the status can name.
    fn queue_for_log(&self, what: &'static str, files: &[Ino]) {
        if files.len() > FILES_NAMED {
            let mut unlogged = self.unlogged.lock();
            unlogged.push((what, files.to_vec()));
        }
    }

    /// Logs the names that status has left out. This reads directories and may block.
    pub(crate) fn log_files(&self) {
        let unlogged = std::mem::take(&mut *self.unlogged.lock());
        for (what, files) in unlogged {
            let (names, unfound) =
                holdfast_cluster::server::paths::of_files(self.handle.store(), &files, ENTRIES_READ_MAX);
            for chunk in names.chunks(FILES_LOGGED) {
                tracing::warn!(files = %chunk.join(", "), "{what}");
            }
            if unfound > 0 {
                tracing::warn!(files = unfound, "{what}; their names were not found");
            }
        }
    }

    /// Returns the names of the files that discarded entries changed. A file that those entries created is identified
    /// only by its name, because its inode number may have been reused.
    pub(crate) fn dropped_files(&self, dropped: &Dropped) -> String {
        let mut known = self.dropped.lock();
        if let Some((_, names)) = known.as_ref().filter(|(of, _)| of == dropped) {
            return names.clone();
        }
        let changed = &dropped.changed;
        let created = changed.named.values();
        let created: Vec<String> = created.map(holdfast_system::escape::quoted).collect();
        let files = changed.files.iter().copied();
        let existing: Vec<Ino> = files.filter(|ino| !changed.named.contains_key(ino)).collect();
        self.queue_for_log("changes to these files were discarded", &existing);
        for chunk in created.chunks(FILES_LOGGED).filter(|_| created.len() > FILES_NAMED) {
            tracing::warn!(
                names = %chunk.join(", "),
                "the creation of files with these names was discarded"
            );
        }
        let first_names = created[..created.len().min(FILES_NAMED)].join(", ");
        let created_names = match created.len().saturating_sub(FILES_NAMED) {
            0 => format!("new names: {first_names}"),
            more => format!("new names: {first_names}, and {more} more{IN_THE_LOG}"),
        };
        let names = match (existing.is_empty(), created.is_empty()) {
            (_, true) => self.names(&existing),
            (true, false) => created_names,
            (false, false) => format!("{}; {created_names}", self.names(&existing)),
        };
        *known = Some((dropped.clone(), names.clone()));
        names
    }

    fn is_file(&self, ino: Ino) -> bool {
        let inode = self.handle.store().inode(ino);
        inode.is_ok_and(|inode| inode.is_file() && inode.nlink > 0)
    }

    /// Returns the paths of the first few of these inodes that are regular files.
    pub(crate) fn names(&self, files: &[Ino]) -> String {
        let files: Vec<_> = files.iter().filter(|ino| self.is_file(**ino)).collect();
        let names: Vec<_> = files
            .iter()
            .filter_map(|ino| holdfast_cluster::server::paths::path(self.handle.store(), **ino).ok())
            .map(|path| format!("/{path}"))
            .take(FILES_NAMED)
            .collect();
        match (names.len(), files.len() - names.len()) {
            (0, 0) => "none according to its log".to_owned(),
            (0, more) => format!("{more}, none of which has a name any more"),
            (_, 0) => names.join(", "),
            (_, more) => format!("{}, and {more} more{IN_THE_LOG}", names.join(", ")),
        }
    }
}
