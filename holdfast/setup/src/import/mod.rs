//! `holdfast import`: copies an existing directory into the mount, in any number of passes. The earlier passes can run
//! while the PBX still uses the source, and the *final* pass fails if the source changes. Restores and `holdfast leave`
//! copy their trees with the same passes.
//!
//! Each pass copies what differs, and verifies each copy by its hash. A file's modification time is set last, so an
//! equal time shows that the copy was complete and verified. No other progress is stored: an interrupted pass is
//! continued by running it again, on whichever node is active then.

pub mod attributes;
mod file;
mod inode;
mod pass;
mod progress;
mod report;

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;
use rustix::fs::OFlags;

use crate::paths::file_error;

pub use pass::{DeepPaths, Exclusions, measure};

use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::note;

/// The extended attribute that marks the target of an import until its final pass has succeeded. Its value is the
/// source's path and inode number. The number tells the source apart from an empty mount point at the same path.
const MARK: &str = "trusted.holdfast.import";

/// The extended attribute that marks the copy of a *volume*: a directory in the source on which another file system is
/// mounted.
const VOLUME: &str = "trusted.holdfast.import-volume";

pub struct Import<'a> {
    pub source: &'a Path,
    /// The mount of the active node.
    pub mount: &'a Path,
    /// The target, relative to the mount.
    pub into: &'a Path,
    /// True for the final pass, which fails if the source changes.
    pub last: bool,
    /// True if the final pass may finish without the files that cannot be imported.
    pub accept: bool,
    /// True if every file is compared by hash, even if its size and time agree.
    pub thorough: bool,
    /// The file that gets all problems and notes.
    pub report: Option<&'a Path>,
    /// The directories that are imported together with this one. A symbolic link may lead into them.
    pub others: &'a [PathBuf],
    /// True if even a complete final pass leaves the markers, so that it can be repeated until `unmark` is called.
    pub keeps_markers: bool,
}

pub struct Imported {
    /// True if the target matches the source, apart from the accepted losses.
    pub is_whole: bool,
    pub summary: String,
    /// True if some files cannot be imported, as opposed to files that only changed during the pass.
    pub has_problems: bool,
    /// The problems and notes of `summary`, without its advice.
    pub findings: String,
    /// The findings without the files that have changed during the pass, which is normal while the PBX runs.
    pub lasting_findings: String,
    /// The copies of the volumes, relative to the target, which `unmark` needs.
    pub volumes: Vec<OsString>,
}

impl Import<'_> {
    /// Makes one pass.
    pub fn run(&self) -> anyhow::Result<Imported> {
        let source = open_source(self.source)?;
        let mount = RootedPath::open_root(self.mount).map_err(|error| file_error("opening", self.mount, error))?;
        let into = mount.join(relative_target(self.mount, self.into)?);
        ensure_separate(&source.path(), &mount.path())?;
        // The report is created first, so that a wrong path fails before there are findings to lose.
        let file = self.report.map(create_report).transpose()?;
        let (into, _target_lock) = prepare_target(&source, &into)?;
        let plan = pass::Plan {
            source: &source,
            into: &into,
            last: self.last,
            thorough: self.thorough,
            accept: self.accept,
            exclusions: &Exclusions::default(),
            others: self.others,
        };
        let (report, outcome) = pass::run(&plan)?;
        if let (Some(mut file), Some(path)) = (file, &self.report) {
            let written = std::io::Write::write_all(&mut file, report.lines().as_bytes());
            written.map_err(|source| file_error("writing the report to", path, source))?;
        }
        if let Err(error) = outcome {
            note(&report.findings(self.report));
            return Err(error);
        }
        let whole = report.is_whole(self.accept);
        // The files must be durable before the marker is removed, because the import cannot be continued without it.
        sync(
            &into,
            "everything was imported but may not be on two disks yet; see `holdfast status`, then repeat the command:",
        )?;
        let volumes = report.volumes();
        if self.last && whole && !self.keeps_markers {
            finish(&into, &volumes)?;
        }
        Ok(Imported {
            is_whole: whole,
            volumes: volumes.iter().map(|volume| volume.relative().into()).collect(),
            has_problems: report.has_problems(),
            findings: report.findings(self.report),
            lasting_findings: report.lasting_findings(),
            summary: report.summary(self.last, self.accept, &source.path(), self.report),
        })
    }
}

/// Removes the markers that an import with `keeps_markers` has left, once the source has been retired.
pub(crate) fn unmark(into: &Path, volumes: &[OsString]) -> Result<()> {
    let into = &RootedPath::open_root(into).map_err(|error| file_error("opening", into, error))?;
    if read_marker(into)?.is_some() {
        let is_marked = |path: &RootedPath| matches!(path.node().and_then(|node| node.attribute(VOLUME)), Ok(Some(_)));
        finish(
            into,
            &Vec::from_iter(volumes.iter().map(|volume| into.join(volume)).filter(is_marked)),
        )?;
    }
    Ok(())
}

/// Makes `into` a verified copy of `source`, except for the `exclusions`. Both paths must have been opened as roots.
/// Only the `last` pass fails if the source changes.
pub fn copy_tree(
    source: &RootedPath,
    into: &RootedPath,
    exclusions: &Exclusions<'_>,
    last: bool,
) -> anyhow::Result<()> {
    let plan = pass::Plan {
        last,
        ..pass::Plan::new(source, into, exclusions)
    };
    let (report, outcome) = pass::run(&plan)?;
    // Only the root cause is kept, because the advice in the pass's error is meant for `holdfast import`.
    outcome.map_err(|error| anyhow::anyhow!("copying to {}: {}", escape::path(into.path()), error.root_cause()))?;
    let has_succeeded = if last {
        report.is_whole(false)
    } else {
        !report.has_problems()
    };
    anyhow::ensure!(has_succeeded, "some files were not copied:\n{}", report.findings(None));
    Ok(())
}

/// Creates the report file. It names private files, so a new one is closed to other users.
fn create_report(path: &Path) -> Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC;
    let created = match path.to_str() {
        // These are links into /proc, which `RootedPath` cannot follow.
        Some("/dev/stdout") => std::io::stdout().as_fd().try_clone_to_owned().map(File::from),
        Some("/dev/stderr") => std::io::stderr().as_fd().try_clone_to_owned().map(File::from),
        _ => RootedPath::anywhere(path).and_then(|path| path.open(flags)),
    };
    created.map_err(|source| file_error("creating the report", path, source))
}

fn read_marker(path: &RootedPath) -> Result<Option<Vec<u8>>> {
    let mark = path.node().and_then(|node| node.attribute(MARK));
    mark.map_err(|error| file_error("reading the attributes of", &path.path(), error))
}

/// Returns true if an import into this directory is unfinished.
pub fn is_unfinished(directory: &Path) -> bool {
    RootedPath::open_root(directory).is_ok_and(|root| matches!(read_marker(&root), Ok(Some(_))))
}

/// Creates and locks the target, and marks it as the import of this source. It refuses a target that has anything but
/// an earlier pass from the same source. Returns the target, opened as a root, and its lock.
fn prepare_target(source: &RootedPath, target: &RootedPath) -> Result<(RootedPath, File)> {
    let into = &target.path();
    let refuse = |problem| Error::Path {
        path: into.to_owned(),
        problem,
    };
    let top = source.metadata();
    let top = top.map_err(|error| file_error("reading the attributes of", &source.path(), error))?;
    // The PBX's users must be able to pass through new parents. They may list them only if they may list the source.
    let mut open_parent = |new: &RootedPath| match new.relative() == target.relative() {
        true => Ok(()),
        false => new.node()?.set_mode(0o711 | top.mode() & 0o044),
    };
    let root = target
        .create_directories(&mut open_parent)
        .and_then(|()| target.to_root());
    let root = root.map_err(|error| file_error("creating", into, error))?;
    if !matches!(
        root.node().and_then(|node| node.attribute("holdfast.class")),
        Ok(Some(_))
    ) {
        return Err(refuse(
            "is not on the Holdfast mount; check the mount with `holdfast status`",
        ));
    }
    for above in std::iter::successors(target.parent(), RootedPath::parent) {
        if read_marker(&above)?.is_some() {
            return Err(refuse(
                "an import into a parent directory is unfinished and would delete these files; finish that import \
                 first",
            ));
        }
    }
    let held = crate::directory_lock::take(&root).map_err(|error| file_error("locking", into, error))?;
    let held = held.ok_or_else(|| refuse("another import into this directory is running; wait until it ends"))?;
    let is_empty = |path: &RootedPath| {
        // A newly formatted volume has only lost+found, and counts as empty.
        let is_empty = path.is_empty_except(&[pass::LOST_FOUND]);
        is_empty.map_err(|error| file_error("reading", &path.path(), error))
    };
    let own_marker = [
        source.path().as_os_str().as_encoded_bytes(),
        b"\0",
        top.ino().to_string().as_bytes(),
    ]
    .concat();
    let known = read_marker(&root)?;
    let empty = is_empty(&root)?;

    // An import from this source is continued, unless the source looks unmounted: the pass would then delete all
    // copies.
    if known.as_ref() == Some(&own_marker) {
        if !empty && is_empty(source)? {
            return Err(Error::Path {
                path: source.path(),
                problem: "is empty, but an earlier pass imported files from it; check that its volume is mounted. If the \
                     imported files should be removed, delete them manually",
            });
        }
        return Ok((root, held));
    }
    if !empty {
        return Err(match known {
            Some(other) => Error::Begun {
                into: into.to_owned(),
                from: escape::escape(other.split(|byte| *byte == 0).next().unwrap_or_default()),
            },
            None => refuse(
                "is not empty, and no import into it is in progress; name an empty directory with --into. A finished \
                 import is never overwritten",
            ),
        });
    }
    let marked = root.node().and_then(|node| node.set_attribute(MARK, &own_marker));
    marked.map_err(|error| file_error("marking", into, error))?;
    Ok((root, held))
}

/// Removes the import's markers, and keeps the times of their directories. Those then have only the source's
/// attributes.
fn finish(into: &RootedPath, volumes: &[RootedPath]) -> Result<()> {
    for (path, name) in volumes.iter().map(|volume| (volume, VOLUME)).chain([(into, MARK)]) {
        let unmarked = path.node().and_then(|node| {
            let meta = node.metadata()?;
            node.remove_attribute(name)?;
            attributes::times(&node, &meta)
        });
        unmarked.map_err(|error| file_error("removing the import marker from", &path.path(), error))?;
    }
    sync(
        into,
        "the import is complete and on two disks, but syncing the removal of its marker failed in",
    )
}

/// Makes everything that was imported durable. Syncing the top directory is enough, because all changes on the mount
/// form one log.
fn sync(into: &RootedPath, failure_message: &'static str) -> Result<()> {
    let synced = into.open_directory().and_then(|directory| directory.sync_all());
    synced.map_err(|source| file_error(failure_message, &into.path(), source))
}

fn open_source(path: &Path) -> Result<RootedPath> {
    let unreadable = |source| file_error("reading the directory", path, source);
    let root = RootedPath::open_root(path).map_err(unreadable)?;
    root.entries().map_err(unreadable)?;
    Ok(root)
}

/// Returns the target relative to the mount.
fn relative_target<'a>(mount: &Path, into: &'a Path) -> Result<&'a Path> {
    let inside = into.strip_prefix(mount).unwrap_or(into);
    let plain = inside
        .components()
        .all(|part| matches!(part, std::path::Component::Normal(_)));
    if inside.is_absolute() || !plain {
        return Err(Error::Path {
            path: into.to_owned(),
            problem: "expected a directory below the mount, such as `--into pbx`",
        });
    }
    Ok(inside)
}

/// Fails if the source and the mount contain each other.
fn ensure_separate(source: &Path, mount: &Path) -> Result<()> {
    if source.starts_with(mount) || mount.starts_with(source) {
        return Err(Error::Path {
            path: source.to_owned(),
            problem: "the source and the mount contain each other; move the source, or mount its volume elsewhere",
        });
    }
    Ok(())
}
