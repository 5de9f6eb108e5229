//! An archive in a directory. Unlike `object_store`'s backend, this never creates the directory itself, which would
//! fill the local disk while a share is not mounted.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_logging::escape;

use super::{Mode, Pieces, Stat, Store, parse_label, within};
use crate::names::HASH_SUFFIX;
use crate::{Error, Hash, PIECE, Result, hex};

pub(super) struct Directory(pub(super) PathBuf);

/// Runs `work` on another thread, because a share may hang. It writes so many bytes.
async fn access<T: Send + 'static>(
    path: PathBuf,
    bytes: u64,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let shown = escape::path(&path);
    let outcome = within(bytes, tokio::task::spawn_blocking(move || work(&path))).await?;
    outcome
        .unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(cancelled) => Err(cancelled.into()),
        })
        .map_err(|error| Error::Io(shown, error))
}

fn optional<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn create_parents(root: &Path, path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| *parent != root && !parent.is_dir()) else {
        return Ok(());
    };
    create_parents(root, parent)?;
    match fs::create_dir(parent) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_parent(parent),
    }
}

/// An unfinished upload of `NAME` is `NAME#1`. The release af2807b also used higher numbers.
fn delete_unfinished(path: &Path) -> io::Result<()> {
    for suffix in ["", HASH_SUFFIX] {
        let mut number = 1;
        while optional(fs::remove_file(suffixed(path, &format!("{suffix}#{number}"))))?.is_some() {
            number += 1;
        }
    }
    Ok(())
}

/// Gives an upload its name. Returns false if another upload has taken the name or the unfinished file.
fn finish(path: &Path, file: File, label: Option<Hash>, mode: Mode) -> io::Result<bool> {
    file.sync_all()?;
    let unfinished = suffixed(path, "#1");
    // Many shares have neither RENAME_NOREPLACE nor hard links.
    if file.metadata()?.ino() != unfinished.metadata()?.ino() || (mode == Mode::Create && path.try_exists()?) {
        return Ok(false);
    }
    drop(file);
    // The label comes first, so that no object ever has that of an earlier one.
    if let Some(hash) = label {
        let mut label = File::create(suffixed(path, HASH_SUFFIX))?;
        let name = path.file_name().unwrap_or_default().display();
        label.write_all(format!("{}  {name}\n", hex(&hash)).as_bytes())?;
        label.sync_all()?;
    }
    fs::rename(unfinished, path)?;
    sync_parent(path).map(|()| true)
}

#[async_trait(?Send)]
impl Store for Directory {
    async fn stat(&self, name: &str) -> Result<Option<Stat>> {
        let stat = |path: &Path| match path.metadata() {
            Ok(found) if found.is_file() => Ok(Some(Stat {
                size: found.len(),
                modified_unix_s: found.mtime(),
                label: optional(fs::read(suffixed(path, HASH_SUFFIX)))?.and_then(|text| parse_label(&text)),
            })),
            Err(error) if error.kind() != ErrorKind::NotADirectory => optional(Err(error)),
            // A directory has the name, or a file has that of a parent. The name is taken and matches no content.
            _ => Ok(Some(Stat {
                size: u64::MAX,
                modified_unix_s: 0,
                label: None,
            })),
        };
        access(self.0.join(name), 0, stat).await
    }

    async fn read(&self, name: &str) -> Result<Option<Pieces<'static>>> {
        let open = |path: &Path| {
            // A verification must read what the storage has, not what this machine has cached.
            let uncache = |file: &File| _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
            Ok(optional(File::open(path))?.filter(|_| !path.is_dir()).inspect(uncache))
        };
        let path = self.0.join(name);
        let Some(file) = access(path.clone(), 0, open).await? else {
            return access(self.0.clone(), 0, |root| root.read_dir().map(|_| None::<()>))
                .await
                .map(|_| None);
        };
        let next = move |file: File| {
            access(path.clone(), 0, |_| {
                let mut piece = Vec::new();
                let len = (&file).take(PIECE as u64).read_to_end(&mut piece)?;
                Ok((len > 0).then(|| (piece.into(), file)))
            })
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
        let (root, path, label) = (self.0.clone(), self.0.join(name), label.copied());
        let create = move |path: &Path| {
            create_parents(&root, path)?;
            delete_unfinished(path)?;
            File::create_new(suffixed(path, "#1"))
        };
        let mut file = access(path.clone(), 0, create).await?;
        let write = async {
            while let Some(piece) = content.try_next().await? {
                file = access(path.clone(), PIECE as u64, move |_| {
                    file.write_all(&piece).map(|()| file)
                })
                .await?;
            }
            access(path.clone(), size / 16, move |path| finish(path, file, label, mode)).await
        };
        let outcome = write.await;
        if outcome.is_err() {
            // The failure that led here is the one to report.
            let _ = access(path, 0, delete_unfinished).await;
        }
        outcome?.then_some(()).ok_or(Error::NameTaken)
    }

    async fn delete(&self, name: &str) -> Result<()> {
        let delete = |path: &Path| {
            delete_unfinished(path)?;
            optional(fs::remove_file(path))?;
            optional(fs::remove_file(suffixed(path, HASH_SUFFIX)))?;
            optional(sync_parent(path)).map(drop)
        };
        access(self.0.join(name), 0, delete).await
    }

    fn list(&self, directory: &str) -> LocalBoxStream<'_, Result<String>> {
        let next = move |mut left: Vec<String>| async move {
            let Some(directory) = left.pop() else { return Ok(None) };
            let path = self.0.join(&directory);
            let read = move |path: &Path| {
                let mut names = Vec::new();
                for entry in optional(path.read_dir())?.into_iter().flatten() {
                    let entry = entry?;
                    let name = Path::new(&directory).join(entry.file_name()).display().to_string();
                    // A file server shows its snapshots and deleted files under these names.
                    let is_internal = [".snapshot", ".zfs", "lost+found"]
                        .iter()
                        .any(|it| entry.file_name() == *it);
                    match entry.file_type()?.is_dir() {
                        _ if is_internal || name.contains('#') => {}
                        true => left.push(name),
                        false => names.extend((!name.ends_with(HASH_SUFFIX)).then_some(Ok(name))),
                    }
                }
                Ok(Some((stream::iter(names), left)))
            };
            access(path, 0, read).await
        };
        stream::try_unfold(vec![directory.to_owned()], next)
            .try_flatten()
            .boxed_local()
    }
}
