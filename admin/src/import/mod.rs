//! `holdfast import`: brings an existing directory into the mount, in as many passes as one likes.
//!
//! Each pass copies what differs and verifies each copy by hash; a file's modification time is set last, so a time
//! that agrees says that the copy was complete and verified. That is all the state there is: an interrupted pass is
//! continued by calling it again, on whatever node is active then.

mod attributes;
mod file;
mod inode;
mod pass;
mod progress;
mod report;

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, XattrFlags};

use crate::error::{Error, Result};
use crate::{Observer, escape};

/// On the directory that is imported into, with the source's path and the number of its inode, until the final pass has
/// succeeded: an empty mount point of the same name is another one.
const MARK: &str = "trusted.holdfast.import";

/// On a copy of a directory on which another file system was mounted.
const VOLUME: &str = "trusted.holdfast.import-volume";

pub struct Import<'a> {
    pub source: &'a Path,
    /// The mount of the active node.
    pub mount: &'a Path,
    /// The target, relative to the mount.
    pub into: &'a Path,
    /// This is the final pass, which fails if the source changes.
    pub last: bool,
    /// The final pass may finish without the files that cannot be imported.
    pub accept: bool,
    /// Every file is compared by hash.
    pub thorough: bool,
    /// The file that gets all problems and notes.
    pub report: Option<&'a Path>,
}

pub struct Imported {
    /// The target matches the source.
    pub is_whole: bool,
    pub summary: String,
    /// Some files cannot be imported, as opposed to files that only changed during the pass.
    pub has_problems: bool,
    /// The problems and notes of `summary`, without its advice.
    pub findings: String,
}

impl Import<'_> {
    /// Makes one pass.
    pub fn run(&self, observer: &dyn Observer) -> anyhow::Result<Imported> {
        self.run_then(observer, || Ok(()))
    }

    /// Like `run`. A complete final pass calls `retire_source`, and can be repeated until that has succeeded.
    pub fn run_then(
        &self,
        observer: &dyn Observer,
        retire_source: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Imported> {
        let source = absolute(self.source)?;
        let into = place(self.mount, self.into)?;
        apart(&source, &into, self.mount)?;
        // First, so that nothing is found out that can't be told.
        let file = self.report.map(create_report).transpose()?;
        let _held_until_the_end = begin(&source, &into, self.mount)?;
        let plan = pass::Plan {
            source: &source,
            into: &into,
            last: self.last,
            thorough: self.thorough,
            accept: self.accept,
            keep: &HashSet::new(),
        };
        let (report, outcome) = pass::run(&plan, observer)?;
        if let (Some(mut file), Some(path)) = (file, &self.report) {
            let written = std::io::Write::write_all(&mut file, report.lines().as_bytes());
            written.map_err(|source| failed("writing the report to", path, source))?;
        }
        if let Err(error) = outcome {
            observer.note(&report.found(self.report));
            return Err(error);
        }
        let whole = report.is_whole(self.accept);
        // Durable first: without its mark it can't be continued.
        sync(
            &into,
            "everything was imported but may not be on two disks yet; see `holdfast status`, then repeat the command:",
        )?;
        if self.last && whole {
            retire_source()?;
            finish(&into, &report)?;
        }
        Ok(Imported {
            is_whole: whole,
            has_problems: report.has_problems(),
            findings: report.found(self.report),
            summary: report.text(self.last, self.accept, &source, self.report),
        })
    }
}

/// Ends an import that was interrupted after its source had been retired.
pub fn unmark(into: &Path) -> Result<()> {
    if mark(into)?.is_some() {
        finish(into, &report::Report::default())?;
    }
    Ok(())
}

/// Makes `into` a verified copy of `source`, except for the paths in `keep`.
pub fn mirror(source: &Path, into: &Path, keep: &HashSet<PathBuf>, observer: &dyn Observer) -> anyhow::Result<()> {
    let plan = pass::Plan {
        source,
        into,
        last: true,
        thorough: false,
        accept: false,
        keep,
    };
    let (report, outcome) = pass::run(&plan, observer)?;
    // The pass's advice is meant for `holdfast import`.
    outcome.map_err(|error| anyhow::anyhow!("copying into the mount: {}", error.root_cause()))?;
    anyhow::ensure!(
        report.is_whole(false),
        "some files were not copied:\n{}",
        report.found(None)
    );
    Ok(())
}

fn failed(what: &'static str, path: &Path, source: impl Into<std::io::Error>) -> Error {
    Error::File {
        what,
        path: path.to_owned(),
        source: source.into(),
    }
}

fn create_report(path: &Path) -> Result<File> {
    File::create(path).map_err(|source| failed("creating the report", path, source))
}

fn mark(path: &Path) -> Result<Option<Vec<u8>>> {
    let mut mark = vec![0; 8192];
    match rustix::fs::lgetxattr(path, MARK, &mut mark[..]) {
        Ok(len) => {
            mark.truncate(len);
            Ok(Some(mark))
        }
        Err(rustix::io::Errno::NODATA) => Ok(None),
        Err(error) => Err(failed("reading the attributes of", path, error)),
    }
}

/// Marks the place as this source's; a place that holds anything else is refused.
fn begin(source: &Path, into: &Path, mount: &Path) -> Result<File> {
    let refuse = |problem| Error::Path {
        path: into.to_owned(),
        problem,
    };
    fs::create_dir_all(into).map_err(|error| failed("creating", into, error))?;
    let (real, top) = (fs::canonicalize(into), fs::canonicalize(mount));
    let inside = matches!((&real, &top), (Ok(real), Ok(top)) if real.starts_with(top));
    if !inside || rustix::fs::lgetxattr(into, "holdfast.class", &mut [0; 64][..]).is_err() {
        return Err(refuse(
            "is not on the Holdfast mount; check the mount with `holdfast status`",
        ));
    }
    for above in into.ancestors().skip(1).take_while(|above| above.starts_with(mount)) {
        if mark(above)?.is_some() {
            return Err(refuse(
                "an import into a parent directory is unfinished and would delete these files; finish that import \
                 first",
            ));
        }
    }
    let held = File::open(into).map_err(|error| failed("opening", into, error))?;
    match rustix::fs::flock(&held, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            return Err(refuse(
                "another import into this directory is running; wait until it ends",
            ));
        }
        Err(error) => return Err(failed("locking", into, error)),
    }
    let is_empty = |path: &Path| match fs::read_dir(path) {
        // A volume that was just made has that alone.
        Ok(entries) => {
            for entry in entries {
                if entry.map_err(|error| failed("reading", path, error))?.file_name() != pass::LOST_FOUND {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Err(error) => Err(failed("reading", path, error)),
    };
    let inode = fs::metadata(source)
        .map_err(|error| failed("reading the attributes of", source, error))?
        .ino();
    let own = [
        source.as_os_str().as_encoded_bytes(),
        b"\0",
        inode.to_string().as_bytes(),
    ]
    .concat();
    let (known, empty) = (mark(into)?, is_empty(into)?);
    if known.as_ref() == Some(&own) {
        if !empty && is_empty(source)? {
            return Err(Error::Path {
                path: source.to_owned(),
                problem: "is empty, but an earlier pass imported files from it; check that its volume is mounted. If the \
                     imported files should be removed, delete them manually",
            });
        }
        return Ok(held);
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
    rustix::fs::setxattr(into, MARK, &own, XattrFlags::empty()).map_err(|error| failed("marking", into, error))?;
    Ok(held)
}

/// The directory's own attributes are the source's from here on.
fn finish(into: &Path, report: &report::Report) -> Result<()> {
    for volume in report.volumes() {
        let meta = fs::metadata(&volume).map_err(|error| failed("reading the attributes of", &volume, error))?;
        let done = rustix::fs::removexattr(&volume, VOLUME).and_then(|()| attributes::times(&volume, &meta));
        done.map_err(|error| failed("removing the import marker from", &volume, error))?;
    }
    let meta = fs::metadata(into).map_err(|error| failed("reading the attributes of", into, error))?;
    let done = rustix::fs::removexattr(into, MARK).and_then(|()| attributes::times(into, &meta));
    done.map_err(|error| failed("removing the import marker from", into, error))?;
    sync(
        into,
        "the import is complete and on two disks, but syncing the removal of its marker failed in",
    )
}

/// All changes form one log: what is before this directory's last change is durable with it.
fn sync(into: &Path, or_say: &'static str) -> Result<()> {
    let synced = File::open(into).and_then(|directory| directory.sync_all());
    synced.map_err(|source| failed(or_say, into, source))
}

fn absolute(path: &Path) -> Result<PathBuf> {
    let unreadable = |source| failed("reading the directory", path, source);
    let path = fs::canonicalize(path).map_err(unreadable)?;
    fs::read_dir(&path).map_err(unreadable)?;
    Ok(path)
}

fn place(mount: &Path, into: &Path) -> Result<PathBuf> {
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
    Ok(if inside.as_os_str().is_empty() {
        mount.to_owned()
    } else {
        mount.join(inside)
    })
}

fn apart(source: &Path, into: &Path, mount: &Path) -> Result<()> {
    let mount = fs::canonicalize(mount).unwrap_or_else(|_| mount.to_owned());
    if source.starts_with(&mount) || mount.starts_with(source) || into.starts_with(source) {
        return Err(Error::Path {
            path: source.to_owned(),
            problem: "the source and the mount contain each other; move the source, or mount its volume elsewhere",
        });
    }
    Ok(())
}
