//! `holdfast recordings restore`: brings back a recording from a kept version (its content before it was truncated,
//! replaced or deleted) or from the archive. The daemon supplies the content, and this process writes it to the mount
//! like any other program.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_cluster::terminal::target::Target;
use holdfast_proto::recordings::{FetchRequest, Item, ListRequest, State};
use holdfast_storage::error::chain;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use super::{Active, text};
use crate::commands::new_file::{NewFile, create_parents, guess_access};
use crate::is_within;

/// The longest part of a name that is kept in front of `.restored-ID`, and the longest extension behind it.
const STEM_MAX: usize = 200;
const EXTENSION_MAX: usize = 16;
/// The daemon is told of this many restored files at once, and records one event for them.
const REPORTED_AT_ONCE: usize = 500;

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

/// What the daemon has listed for one path.
#[derive(Default)]
struct Found {
    /// The file that is at the path, if it is closed and empty, and so may be replaced.
    current: Option<Item>,
    /// The kept version or archived copy to restore.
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
        let mut restored = Vec::new();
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
                Ok(line) => {
                    restored.push(item.path);
                    print(&line)?;
                }
                Err(error) => {
                    complain(&format!("{}: {}", active.shown(&item), chain(&error)));
                    has_succeeded = false;
                }
            }
            if restored.len() == REPORTED_AT_ONCE {
                report(&active, std::mem::take(&mut restored)).await;
            }
        }
        report(&active, restored).await;
        Ok(has_succeeded)
    }

    /// Returns the paths that have something to restore, and false if the daemon has reported a failure for any
    /// candidate.
    async fn find(&self, active: &Active, paths: &[Bytes]) -> Result<(BTreeMap<Bytes, Found>, bool)> {
        let mut found: BTreeMap<Bytes, Found> = BTreeMap::new();
        let mut has_succeeded = true;
        let mut left_out = BTreeSet::new();
        for path in paths {
            let request = ListRequest {
                paths: vec![path.clone()],
                earlier: self.id.is_some() || !active.absolute(path).is_dir(),
                ..ListRequest::default()
            };
            let mut items = active.call(active.client().list(request)).await?;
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
                    if !item.local && !item.deleted {
                        archived.insert(item.id.clone());
                    }
                    // The daemon lists kept versions last, so with `<=` they win against an archived copy of the same
                    // content.
                    if newest
                        .as_ref()
                        .is_none_or(|newest| preference(newest) <= preference(&item))
                    {
                        *newest = Some(item);
                    }
                }
            }
        }
        found.retain(|_, found| found.newest.is_some());
        left_out.retain(|path| !found.contains_key(path));
        if !left_out.is_empty() {
            let files = holdfast_health::status::words::count(left_out.len() as u64, "deleted file");
            complain(&format!("Left out {files}. Add --deleted to restore those too."));
        }
        Ok((found, has_succeeded))
    }

    /// Writes the content of `item` to a file, and returns the line to print. `empty` is the file at the item's path,
    /// if that is closed and empty.
    async fn restore(&self, active: &Active, item: &Item, empty: Option<&Item>) -> Result<String> {
        let mut attributes = item.attributes.ok_or(Error::Incomplete("the file's owner and mode"))?;
        let given = self.to.clone().unwrap_or_else(|| active.absolute(&item.path));
        let failed = |source| Error::File {
            what: "writing",
            path: given.clone(),
            source,
        };
        let mount = RootedPath::open_root(&active.mount).map_err(failed)?;
        let relative = Path::new(OsStr::from_bytes(&item.path));
        let original = mount.join(relative);
        // Content is never overwritten. Only an empty file is replaced, and otherwise the item gets a name next to it.
        let replaces = empty.is_some() && self.to.is_none();
        let path = match &self.to {
            Some(to) => RootedPath::anywhere(to).map_err(failed)?,
            None if replaces || original.find().map_err(failed)?.is_none() => original.clone(),
            None => mount.join(restored_name(relative, &item.id)),
        };
        if !replaces && path.metadata().is_ok() {
            let problem = "exists already, and was not overwritten; name another file with --to";
            return Err(Error::Path {
                path: path.path(),
                problem,
            });
        }
        if item.archived.as_ref().is_some_and(|copy| copy.attributes_unknown) {
            attributes = guess_access(&original, attributes);
        }
        match self.to {
            // Only the owner gets access, because the directories that kept other users from the original do not
            // protect this copy.
            Some(_) => attributes.mode &= 0o700,
            None => create_parents(&path, &attributes).map_err(failed)?,
        }
        let mut new = NewFile::create(&path).map_err(failed)?;
        let request = FetchRequest {
            path: item.path.clone(),
            id: item.id.clone(),
            ..FetchRequest::default()
        };
        let mut pieces = active.call(active.client().fetch(request)).await?;
        while let Some(piece) = active.next(&mut pieces).await? {
            new.write(&piece.data).map_err(failed)?;
        }
        new.finish(&attributes, replaces).map_err(failed)?;
        let advice = match item.needs_repair {
            true => "; its header needs `holdfast recordings repair`",
            false => "",
        };
        Ok(format!(
            "Restored {} to {}{advice}\n",
            text::kind(item),
            escape::path(path.path())
        ))
    }
}

/// Returns a key by which the content to restore is the greatest: any that is not empty, and of those the one that was
/// modified last.
fn preference(item: &Item) -> Option<(bool, i64, u32)> {
    item.attributes
        .map(|found| (found.size > 0, found.mtime_s, found.mtime_ns))
}

/// Returns the path `NAME.restored-ID.EXT` in the directory of `path`.
fn restored_name(path: &Path, id: &str) -> PathBuf {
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

/// Tells the daemon which files were restored, so that it associates them with their archived copies. Errors are
/// ignored, because the daemon also finds those copies a few seconds later.
async fn report(active: &Active, mut further_paths: Vec<Bytes>) {
    if further_paths.is_empty() {
        return;
    }
    let request = FetchRequest {
        path: further_paths.remove(0),
        further_paths,
        ..FetchRequest::default()
    };
    if let Ok(mut done) = active.call(active.client().restored(request)).await {
        let _ = active.next(&mut done).await;
    }
}
