//! An archive in a directory. Unlike `object_store`'s backend, this never creates the directory itself, which would
//! fill the local disk while a share is not mounted. Everything that it creates is closed to other users.
//!
//! The *label* of an object, which is the hash of its content, is in the file `NAME.blake3` next to it. An upload
//! writes to `NAME#1`, and renames that file when it is complete.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_system::escape;
use holdfast_system::safe_path::{Entries, RootedPath};
use rustix::fs::{OFlags, RenameFlags};

use super::{Mode, Pieces, Stat, Store, parse_label, with_time_limit};
use crate::names::HASH_SUFFIX;
use crate::{Error, Hash, PIECE, Result, hex};

/// The number of directory entries that a listing reads at once.
const PAGE: usize = 1000;
/// A label has a hash, two spaces and a file name.
const LABEL_BYTES_MAX: u64 = 512;

pub(super) struct Directory(pub(super) PathBuf);

/// Runs `work` on another thread and with a time limit, because a share may hang. The limit grows with `bytes`, which
/// is the amount of writing that it allows for, or 0 for an access that writes no content. `shown` is the path for
/// error messages.
async fn blocking<T: Send + 'static>(
    shown: &Path,
    bytes: u64,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let outcome = with_time_limit(bytes, tokio::task::spawn_blocking(work)).await?;
    outcome
        .unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(cancelled) => Err(cancelled.into()),
        })
        .map_err(|error| Error::Io(escape::path(shown), error))
}

impl Directory {
    /// Runs `work` on the path of an object, as `blocking` does. It opens the archive's directory each time, because a
    /// share can be mounted or unmounted at any time.
    async fn access<T: Send + 'static>(
        &self,
        name: &str,
        bytes: u64,
        work: impl FnOnce(&RootedPath) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, relative) = (self.0.clone(), name.to_owned());
        let work = move || work(&RootedPath::open_root(&root)?.join(relative));
        blocking(&self.0.join(name), bytes, work).await
    }
}

/// Turns the error for a path that does not exist into `None`.
fn optional<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn read_label(path: &RootedPath) -> io::Result<Option<Hash>> {
    let mut text = Vec::new();
    if let Some(file) = optional(path.with_suffix(HASH_SUFFIX).open_file(OFlags::RDONLY))? {
        file.take(LABEL_BYTES_MAX).read_to_end(&mut text)?;
    }
    Ok(parse_label(&text))
}

/// Returns the type of the file system (as `statfs` has it) on which this node finds the object, or `None` if it finds
/// no object with this size and label. This blocks for as long as the share hangs.
pub(crate) fn file_system_of(directory: &Path, name: &str, size: u64, label: &[u8]) -> io::Result<Option<u64>> {
    let path = RootedPath::open_root(directory)?.join(name);
    let Some(file) = optional(path.open_file(OFlags::RDONLY))? else {
        return Ok(None);
    };
    let is_same = file.metadata()?.len() == size && read_label(&path)?.is_none_or(|found| found == label);
    let kind = rustix::fs::fstatfs(&file)?.f_type as u64;
    Ok(is_same.then_some(kind))
}

/// Deletes what unfinished uploads of an object and its label have left. Such a file is `NAME#1`, but release 0.1.0
/// (commit af2807b) also used higher numbers.
fn delete_unfinished(path: &RootedPath) -> io::Result<()> {
    for suffix in ["", HASH_SUFFIX] {
        let mut number = 1;
        while optional(path.with_suffix(&format!("{suffix}#{number}")).remove_file())?.is_some() {
            number += 1;
        }
    }
    Ok(())
}

/// Syncs a complete upload, writes its label and renames it to its final name. Returns false if another upload has
/// taken the name or replaced the unfinished file.
fn finish(path: &RootedPath, file: File, label: Option<Hash>, mode: Mode) -> io::Result<bool> {
    file.sync_all()?;
    let unfinished = path.with_suffix("#1");
    // This checks first and renames later, because many shares have neither RENAME_NOREPLACE nor hard links.
    if file.metadata()?.ino() != unfinished.metadata()?.ino() || (mode == Mode::Create && path.find()?.is_some()) {
        return Ok(false);
    }
    drop(file);
    // The label is written first, so that the new object never appears with the label of an earlier one.
    if let Some(hash) = label {
        let label = path.with_suffix(HASH_SUFFIX);
        let new = path.with_suffix(&format!("{HASH_SUFFIX}#1"));
        let name = path.relative().file_name().unwrap_or_default().display();
        let mut file = new.create_new()?;
        file.write_all(format!("{}  {name}\n", hex(&hash)).as_bytes())?;
        file.sync_all()?;
        drop(file);
        new.rename(&label, RenameFlags::empty())?;
    }
    unfinished.rename(path, RenameFlags::empty())?;
    path.sync_parent().map(|()| true)
}

/// A listing in progress.
struct Listing {
    /// The directory that is being read, and its remaining entries.
    open: Option<(String, Entries)>,
    /// The directories that have yet to be read.
    directories: Vec<String>,
}

impl Listing {
    /// Returns the next names of objects, which may be none, or `None` at the end of the listing.
    fn next_page(&mut self, root: &RootedPath) -> io::Result<Option<Vec<String>>> {
        let Some((directory, mut entries)) = self.open.take() else {
            let Some(directory) = self.directories.pop() else {
                return Ok(None);
            };
            self.open = optional(root.join(&directory).entries())?.map(|entries| (directory, entries));
            return Ok(Some(Vec::new()));
        };
        let mut names = Vec::new();
        let mut count = 0;
        for entry in entries.by_ref().take(PAGE) {
            let (name, kind) = entry?;
            count += 1;
            // Under these names a file server shows its snapshots, and fsck the files that it has recovered.
            let is_internal = [".snapshot", ".zfs", "lost+found"].map(OsStr::new).contains(&&*name);
            let name = Path::new(&directory).join(name).display().to_string();
            // A name with `#` is an unfinished upload.
            if is_internal || name.contains('#') {
                continue;
            }
            if kind.is_dir() {
                self.directories.push(name);
            } else if kind.is_file() && !name.ends_with(HASH_SUFFIX) {
                names.push(name);
            }
        }
        self.open = (count == PAGE).then_some((directory, entries));
        Ok(Some(names))
    }
}

#[async_trait(?Send)]
impl Store for Directory {
    async fn stat(&self, name: &str) -> Result<Option<Stat>> {
        let stat = |path: &RootedPath| match path.metadata() {
            Ok(found) if found.is_file() => Ok(Some(Stat {
                size: found.len(),
                modified_unix_s: found.mtime(),
                label: read_label(path)?,
            })),
            Err(error) if error.kind() != ErrorKind::NotADirectory => optional(Err(error)),
            // Something other than a file has the name, or a file is in the place of a parent directory. This answer
            // makes the name count as taken, and matches no content.
            _ => Ok(Some(Stat {
                size: u64::MAX,
                modified_unix_s: 0,
                label: None,
            })),
        };
        self.access(name, 0, stat).await
    }

    async fn read(&self, name: &str) -> Result<Option<Pieces<'static>>> {
        let open = |path: &RootedPath| {
            // A verification must read what the storage has, not what this machine has cached.
            let uncache = |file: &File| _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
            match optional(path.open_file(OFlags::RDONLY)) {
                Err(error) if error.kind() == ErrorKind::IsADirectory => Ok(None),
                opened => Ok(opened?.inspect(uncache)),
            }
        };
        let Some(file) = self.access(name, 0, open).await? else {
            return Ok(None);
        };
        let path = self.0.join(name);
        let next = move |file: File| {
            let read = move || {
                let mut piece = Vec::new();
                let len = (&file).take(PIECE as u64).read_to_end(&mut piece)?;
                Ok((len > 0).then(|| (piece.into(), file)))
            };
            let path = path.clone();
            async move { blocking(&path, 0, read).await }
        };
        Ok(Some(stream::try_unfold(file, next).boxed_local()))
    }

    async fn put(
        &self,
        name: &str,
        label: Option<&Hash>,
        size: u64,
        mut content: Pieces<'_>,
        mode: Mode,
    ) -> Result<()> {
        let shown = self.0.join(name);
        let label = label.copied();
        let create = |path: &RootedPath| {
            if let Some(parent) = path.parent() {
                parent.create_directories(&mut RootedPath::sync_parent)?;
            }
            delete_unfinished(path)?;
            path.with_suffix("#1").create_new()
        };
        let mut file = self.access(name, 0, create).await?;
        let write = async {
            while let Some(piece) = content.try_next().await? {
                file = blocking(&shown, PIECE as u64, move || file.write_all(&piece).map(|()| file)).await?;
            }
            // `finish` syncs the file, so its time limit grows with the size, but by a sixteenth of what writing it
            // gets.
            self.access(name, size / 16, move |path| finish(path, file, label, mode))
                .await
        };
        let outcome = write.await;
        if outcome.is_err() {
            // An error of the cleanup is ignored, because the upload's own error is the one to report.
            let _ = self.access(name, 0, delete_unfinished).await;
        }
        let is_finished = outcome?;
        if is_finished { Ok(()) } else { Err(Error::NameTaken) }
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let delete = |path: &RootedPath| {
            delete_unfinished(path)?;
            optional(path.remove_file())?;
            optional(path.with_suffix(HASH_SUFFIX).remove_file())?;
            optional(path.sync_parent()).map(drop)
        };
        self.access(name, 0, delete).await
    }

    fn list(&self, directory: &str) -> LocalBoxStream<'_, Result<String>> {
        let next = move |mut listing: Listing| {
            self.access("", 0, move |root| {
                let page = listing.next_page(root)?;
                Ok(page.map(|names| (stream::iter(names).map(Ok), listing)))
            })
        };
        let listing = Listing {
            open: None,
            directories: vec![directory.to_owned()],
        };
        stream::try_unfold(listing, next).try_flatten().boxed_local()
    }
}
