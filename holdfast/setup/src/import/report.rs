//! Collects the counts and findings of a pass from all its threads, and formats them for the operator.
//!
//! A *problem* is something that could not be imported. A *changing* file was written during the pass. A *note* is only
//! for information.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_health::status::words::{bytes, count};
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use parking_lot::Mutex;

/// The most problems, and the most notes, that are printed. The report file has all.
const SHOWN: usize = 10;

#[derive(Default)]
pub(super) struct Report {
    pub(super) directories: AtomicU64,
    pub(super) files: AtomicU64,
    pub(super) links: AtomicU64,
    pub(super) others: AtomicU64,
    pub(super) removed: AtomicU64,
    /// The number of bytes that were written. Of a changed file, only the pieces that differ are written.
    pub(super) written: AtomicU64,
    /// The number of files whose copies were read back and compared by hash in this pass.
    pub(super) verified: AtomicU64,
    /// The number of files that were skipped, because their size and time agree with a copy that an earlier pass has
    /// verified.
    pub(super) unchanged: AtomicU64,
    /// The paths of the files that changed while they were copied.
    changing: Mutex<Vec<String>>,
    problems: Mutex<Vec<String>>,
    notes: Mutex<Vec<String>>,
    /// The copies of the directories on which another file system is mounted.
    volumes: Mutex<Vec<RootedPath>>,
}

pub(super) fn add(to: &AtomicU64, number: u64) {
    to.fetch_add(number, Ordering::Relaxed);
}

fn get(from: &AtomicU64) -> u64 {
    from.load(Ordering::Relaxed)
}

impl Report {
    pub(super) fn problem(&self, path: &RootedPath, what: &str) {
        self.problems
            .lock()
            .push(format!("{}: {what}", escape::path(path.path())));
    }

    pub(super) fn note(&self, path: &RootedPath, what: &str) {
        self.notes.lock().push(format!("{}: {what}", escape::path(path.path())));
    }

    pub(super) fn changing(&self, path: &RootedPath) {
        self.changing.lock().push(escape::path(path.path()));
    }

    pub(super) fn volume(&self, copy: &RootedPath) {
        self.volumes.lock().push(copy.clone());
    }

    pub(super) fn volumes(&self) -> Vec<RootedPath> {
        self.volumes.lock().clone()
    }

    /// Returns true if nothing has changed during the pass, and everything was imported or the losses are `accepted`.
    pub(super) fn is_whole(&self, accepted: bool) -> bool {
        self.changing.lock().is_empty() && (accepted || self.problems.lock().is_empty())
    }

    pub(super) fn has_problems(&self) -> bool {
        !self.problems.lock().is_empty()
    }

    /// Returns the content of the report file, with one finding on each line.
    pub(super) fn lines(&self) -> String {
        let mut out = String::new();
        for (kind, list) in [
            ("problem", &self.problems),
            ("changing", &self.changing),
            ("note", &self.notes),
        ] {
            for line in list.lock().iter() {
                out.push_str(&format!("{kind}\t{line}\n"));
            }
        }
        out
    }

    /// Returns the counts, the findings and the advice on what to do next. `file` is the path of the report file.
    pub(super) fn summary(&self, last: bool, accept: bool, source: &Path, file: Option<&Path>) -> String {
        let mut out = format!(
            "{}, {}, {} and {} imported; {} written, {} verified by hash, {} unchanged since an earlier pass, {} \
             removed\n",
            count_of(get(&self.directories), "directory", "directories"),
            count(get(&self.files), "file"),
            count(get(&self.links), "hard link"),
            count_of(
                get(&self.others),
                "symbolic link or special file",
                "symbolic links or special files"
            ),
            bytes(get(&self.written)),
            count(get(&self.verified), "file"),
            get(&self.unchanged),
            get(&self.removed),
        );
        out.push_str(&self.findings(file));
        let (problems, changing) = (self.problems.lock(), self.changing.lock());
        out.push_str(&match (last, problems.is_empty(), changing.is_empty()) {
            (true, true, true) => format!(
                "The import is complete{} and on two disks. Keep the source until you no longer need a rollback.\nDo \
                 not start the PBX yet, because it would still use {}. Continue with \"Import by hand\" in \
                 docs/migrate.md; vip-agent then starts the PBX.\n",
                if self.notes.lock().is_empty() {
                    ""
                } else {
                    ", except for the notes above,"
                },
                escape::path(source)
            ),
            (true, true, false) => format!(
                "Not final: something still writes to {}. Stop the PBX, then repeat the command.\n",
                escape::path(source)
            ),
            (false, true, _) => format!(
                "When you are ready, stop the PBX and repeat the command with --final. That pass transfers only the \
                 changes in {}.\n",
                escape::path(source)
            ),
            (true, false, true) if accept => format!(
                "The import is complete and on two disks, except for the files listed above. Keep the source, and \
                 recover those files manually if you can.\nDo not start the PBX yet, because it would still use {}. \
                 Continue with \"Import by hand\" in docs/migrate.md; vip-agent then starts the PBX.\n",
                escape::path(source)
            ),
            (_, false, _) => {
                "Not everything was imported. Fix the problems listed above and repeat the command; it transfers \
                 only what is missing. To finish without those files, use --final --accept.\nDo not start the PBX on \
                 the mount until then: the next pass would delete what it writes.\n"
                    .to_owned()
            }
        });
        out
    }

    /// Returns the first problems and notes, which a further pass would find too.
    pub(super) fn lasting_findings(&self) -> String {
        let mut out = String::new();
        let (problems, notes) = (self.problems.lock(), self.notes.lock());
        for (what, list) in [("not imported", &problems), ("note", &notes)] {
            for line in list.iter().take(SHOWN) {
                out.push_str(&format!("{what}: {line}\n"));
            }
            if list.len() > SHOWN {
                out.push_str(&format!("{what}: {} more\n", list.len() - SHOWN));
            }
        }
        out
    }

    /// Returns the findings for the operator, including the changing files. They also apply to a pass that ended early.
    pub(super) fn findings(&self, file: Option<&Path>) -> String {
        let mut out = self.lasting_findings();
        let changing = self.changing.lock();
        if !changing.is_empty() {
            out.push_str(&format!(
                "changed during the import: {}, such as {}\n",
                count(changing.len() as u64, "file"),
                changing[0]
            ));
        }
        if let Some(file) = file {
            out.push_str(&format!("full report: {}\n", escape::path(file)));
        }
        out
    }
}

fn count_of(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}
