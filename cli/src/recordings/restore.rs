//! `holdfast recordings restore`. The daemon supplies the content, and this process writes it like any other program.
//!
//! The file gets its name only when it is complete and its hash has matched.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, FileTimes, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use clap::Args;
use holdfast_proto::recordings::{Attributes, FetchRequest, Item, ListRequest, State};
use holdfast_recordings::is_within;
use holdfast_storage::error::chain;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::{NamedTempFile, TempPath};

use super::{Active, text};
use crate::error::{Error, Result};
use crate::escape;
use crate::local::{ANSWER_WITHIN, Target};
use crate::output::{complain, print};

/// The longest part of a name that is kept in front of `.restored-ID`, and the longest extension behind it.
const STEM_MAX: usize = 200;
const EXTENSION_MAX: usize = 16;

#[derive(Args)]
pub struct Restore {
    /// Files or directories on the mount of the active node; they need not exist any more
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// The version or archived copy, as `holdfast recordings list --all` shows it [default: the newest]
    #[arg(long)]
    id: Option<String>,
    /// For a directory, also bring back the files that a user or the PBX has deleted
    #[arg(long)]
    deleted: bool,
    /// Write to this new file instead, which may be outside the mount
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// What there is of one path.
#[derive(Default)]
struct Found {
    current: Option<Item>,
    newest: Option<Item>,
    /// The ids of the contents that are only in the archive, and that no user has deleted.
    archived: BTreeSet<String>,
}

impl Restore {
    pub(super) async fn run(self) -> Result<bool> {
        let active = Active::connect(&self.target).await?;
        let paths = active.all_relative(&self.paths)?;
        let (found, mut has_succeeded) = self.find(&active, &paths).await?;
        if self.to.is_some() && found.len() > 1 {
            return Err(Error::Argument {
                text: "--to".to_owned(),
                right: "several recordings match; name a single one",
            });
        }
        for path in paths
            .iter()
            .filter(|path| !found.keys().any(|key| is_within(key, path)))
        {
            let what = match &self.id {
                Some(id) => format!("with the id {}", escape::quoted(id)),
                None => "to restore".to_owned(),
            };
            let path = escape::path(active.absolute(path));
            complain(&format!(
                "{path}: there is no kept version or archived copy {what}; see `holdfast recordings list --all`"
            ));
            has_succeeded = false;
        }
        for Found {
            current,
            newest,
            archived,
        } in found.into_values()
        {
            let Some(item) = newest else { continue };
            for id in archived.iter().filter(|id| **id != item.id) {
                let path = active.shown(&item);
                complain(&format!(
                    "{path}: left out an earlier recording of this name; restore it with --id {id}"
                ));
            }
            match self.restore(&active, &item, current.as_ref()).await {
                Ok(line) => drop(print(&line)?),
                Err(error) => {
                    complain(&format!("{}: {}", active.shown(&item), chain(&error)));
                    has_succeeded = false;
                }
            }
        }
        Ok(has_succeeded)
    }

    /// Returns the paths that have something to restore, and whether all could be looked at.
    async fn find(&self, active: &Active, paths: &[Bytes]) -> Result<(BTreeMap<Bytes, Found>, bool)> {
        let (mut found, mut has_succeeded) = (BTreeMap::<Bytes, Found>::new(), true);
        let mut left_out = BTreeSet::new();
        for path in paths {
            let request = ListRequest {
                paths: vec![path.clone()],
                earlier: self.id.is_some() || !active.absolute(path).is_dir(),
                ..ListRequest::default()
            };
            let mut items = active.list(request).await?;
            while let Some(item) = active.next(&mut items).await? {
                if item.state() == State::Unspecified {
                    continue;
                }
                if item.deleted && item.path != path && !self.deleted && self.id.is_none() {
                    left_out.insert(item.path);
                } else if item.id.is_empty() {
                    // The current file matters only if it could be replaced.
                    if item.state() != State::Open && item.attributes.is_some_and(|found| found.size == 0) {
                        let entry = found.entry(item.path.clone()).or_default();
                        entry.current = Some(item);
                    }
                } else if self.id.as_ref().is_none_or(|id| *id == item.id) {
                    has_succeeded &= !active.has_failed(&item);
                    let Found { newest, archived, .. } = found.entry(item.path.clone()).or_default();
                    archived.extend((!item.local && !item.deleted).then(|| item.id.clone()));
                    // Versions come last, so they win against an archived copy of the same content.
                    if newest.as_ref().is_none_or(|newest| age(newest) <= age(&item)) {
                        *newest = Some(item);
                    }
                }
            }
        }
        found.retain(|_, found| found.newest.is_some());
        left_out.retain(|path| !found.contains_key(path));
        if !left_out.is_empty() {
            let files = crate::words::count(left_out.len() as u64, "deleted file");
            complain(&format!("Left out {files}. Add --deleted to restore those too."));
        }
        Ok((found, has_succeeded))
    }

    /// `empty` is the file at the item's path, if that is closed and empty.
    async fn restore(&self, active: &Active, item: &Item, empty: Option<&Item>) -> Result<String> {
        let mut attributes = item.attributes.ok_or(Error::Incomplete("the file's owner and mode"))?;
        let original = active.absolute(&item.path);
        let replaces = empty.is_some() && self.to.is_none();
        let path = match &self.to {
            Some(to) => std::path::absolute(to).unwrap_or_else(|_| to.clone()),
            None if replaces || original.symlink_metadata().is_err() => original,
            None => next_to(&original, &item.id),
        };
        if !replaces && path.symlink_metadata().is_ok() {
            let problem = "exists already, and was not overwritten; name another file with --to";
            return Err(Error::Path { path, problem });
        }
        let failed = |source| Error::File {
            what: "writing",
            path: path.clone(),
            source,
        };
        let directory = path.parent().unwrap_or(Path::new("/"));
        if self.to.is_none() {
            create_directories(directory).map_err(failed)?;
        }
        if item.archived.as_ref().is_some_and(|copy| copy.attributes_unknown) {
            let like = directory.metadata().map_err(failed)?;
            (attributes.uid, attributes.gid) = (like.uid(), like.gid());
        }
        let mut new = Unnamed::create(directory).map_err(failed)?;
        let request = FetchRequest {
            path: item.path.clone(),
            id: item.id.clone(),
        };
        let mut pieces = active
            .daemon
            .answer(ANSWER_WITHIN, active.client().fetch(request.clone()))
            .await?;
        while let Some(piece) = active.next(&mut pieces).await? {
            new.file.write_all(&piece.data).map_err(failed)?;
        }
        set_attributes(&new.file, &attributes).map_err(failed)?;
        if replaces && path.symlink_metadata().is_ok_and(|found| found.len() == 0) {
            fs::remove_file(&path).map_err(failed)?;
        }
        new.name(&path).map_err(failed)?;
        // If this fails, the daemon finds the file's copies a few seconds later.
        if !item.local
            && path == active.absolute(&item.path)
            && let Ok(mut done) = active
                .daemon
                .answer(ANSWER_WITHIN, active.client().restored(request))
                .await
        {
            let _ = active.next(&mut done).await;
        }
        let advice = match item.needs_repair {
            true => "; its header needs `holdfast recordings repair`",
            false => "",
        };
        Ok(format!(
            "Restored {} to {}{advice}\n",
            text::kind(item),
            escape::path(&path)
        ))
    }
}

/// Orders contents by their modification time, with empty ones first.
fn age(item: &Item) -> Option<(bool, i64, u32)> {
    item.attributes
        .map(|found| (found.size > 0, found.mtime_s, found.mtime_ns))
}

fn next_to(path: &Path, id: &str) -> PathBuf {
    let extension = path.extension().filter(|extension| extension.len() <= EXTENSION_MAX);
    let stem = extension.and(path.file_stem()).or(path.file_name()).unwrap_or_default();
    let stem = stem.as_encoded_bytes();
    let mut name: OsString = std::os::unix::ffi::OsStringExt::from_vec(stem[..stem.len().min(STEM_MAX)].to_vec());
    name.push(format!(".restored-{id}"));
    if let Some(extension) = extension {
        name.push(".");
        name.push(extension);
    }
    path.with_file_name(name)
}

/// Each new directory gets the owner and the mode of its parent, so that the PBX can use it.
fn create_directories(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.exists()) else {
        return Ok(());
    };
    create_directories(parent)?;
    let like = parent.metadata()?;
    fs::create_dir(directory)?;
    std::os::unix::fs::lchown(directory, Some(like.uid()), Some(like.gid()))?;
    fs::set_permissions(directory, like.permissions())
}

fn set_attributes(file: &File, attributes: &Attributes) -> io::Result<()> {
    std::os::unix::fs::fchown(file, Some(attributes.uid), Some(attributes.gid))?;
    file.set_permissions(Permissions::from_mode(attributes.mode & 0o777))?;
    let since_epoch = Duration::new(u64::try_from(attributes.mtime_s).unwrap_or(0), attributes.mtime_ns);
    file.set_times(FileTimes::new().set_modified(UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH)))
}

/// A new file that disappears unless it is given its name.
struct Unnamed {
    file: File,
    /// Only on a file system without `O_TMPFILE`.
    temporary: Option<TempPath>,
}

impl Unnamed {
    fn create(directory: &Path) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let (file, temporary) = match rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR) {
            Err(rustix::io::Errno::OPNOTSUPP) => {
                let (file, path) = NamedTempFile::new_in(directory)?.into_parts();
                (file, Some(path))
            }
            opened => (opened?.into(), None),
        };
        Ok(Self { file, temporary })
    }

    /// Fails if the name exists.
    fn name(self, path: &Path) -> io::Result<()> {
        match self.temporary {
            Some(temporary) => temporary.persist_noclobber(path)?,
            None => {
                let own = format!("/proc/self/fd/{}", self.file.as_raw_fd());
                rustix::fs::linkat(CWD, own, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
            }
        }
        self.file.sync_all()
    }
}
