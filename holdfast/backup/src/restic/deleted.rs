//! Keeps a restore from bringing back the recordings that were purged or have expired since the backup.
//!
//! A purge leaves a small record, a [`Deletion`], which names the recording by a digest of its path or of its
//! *identity* (its birth time). The cluster, the archive and later backups have these records. When a backup is made,
//! `write_lists` adds the records and the files' identities to it. In a restore, [`Filter`] collects the records and
//! removes the files that they cover from the download.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_cluster::terminal::output::tell;
use holdfast_config::Config;
use holdfast_config::recordings::Archive;
use holdfast_health::status::words;
use holdfast_proto::recordings::retention_client::RetentionClient;
use holdfast_proto::recordings::{Attributes, DeletionsRequest};
use holdfast_recordings::RecordingId;
use holdfast_recordings::deletions::{self, Deletion, digest, identity};
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, is_too_deep, unless_missing, walk};
use rustix::fs::{OFlags, RenameFlags};
use tonic::transport::Channel;

use super::site::{self, Site};
use super::{Backup, Failed, Repository, checksums};

/// The name of the list with the path digest and the birth time of each file. It is in the backup's site directory,
/// next to the server's settings (see `site`).
const IDENTITIES: &str = "identities";
/// The name of the list of deletion records, in the same directory.
const RECORDS: &str = "deletions";
/// The most records in the backup of a cluster that has an archive. The archive has the recent ones, so the backup
/// takes the oldest, which may predate the archive.
const RECORDS_WITH_ARCHIVE_MAX: usize = 100_000;

/// Calls `each` with the path digest and the path of every regular file that a backup of this tree has.
fn for_each_file(top: &RootedPath, mut each: impl FnMut(u128, &RootedPath) -> Result<()>) -> Result<()> {
    walk(top, |path, kind| {
        let is_saved = !is_too_deep(path.relative());
        if kind.is_file() && is_saved {
            each(digest(path.relative().as_os_str().as_bytes()), path)?;
        }
        Ok(is_saved)
    })
}

/// Writes a list into `directory` with `fill`. The file gets its name only when it is complete.
pub(super) fn write_list(
    directory: &RootedPath,
    name: &str,
    fill: impl FnOnce(&mut BufWriter<File>) -> Result<()>,
) -> Result<()> {
    let partial = directory.join(format!("{name}.partial"));
    let mut list = BufWriter::new(partial.create_new()?);
    fill(&mut list)?;
    list.flush()?;
    Ok(partial.rename(&directory.join(name), RenameFlags::empty())?)
}

/// Writes the identity of each file in the snapshot, and the cluster's records of deletions, into `directory`.
pub(super) fn write_lists(directory: &RootedPath, snapshot: &Path, config: &Config) -> Result<()> {
    let limit = if config.recordings.archive.is_some() {
        RECORDS_WITH_ARCHIVE_MAX
    } else {
        usize::MAX
    };
    let records = write_list(directory, RECORDS, |list| {
        // A backup usually runs on a standby, and only the active node reads the records.
        let request = async |to| read_records(to, limit, |deletion| Ok(writeln!(list, "{deletion}")?)).await;
        block_on(Nodes(config).ask_active(request))?
    });
    write_list(directory, IDENTITIES, |list| {
        for_each_file(&RootedPath::open_root(snapshot)?, |digest, path| {
            if let Some(birth) = path.node()?.attribute("holdfast.birth")? {
                writeln!(list, "{digest:x} {}", String::from_utf8_lossy(&birth))?;
            }
            Ok(())
        })
    })?;
    // A failure to get the records is returned last, so that the backup still has the identities.
    records
}

/// Calls `each` for about `limit` of the daemon's oldest records. The inner error is that of `each`.
async fn read_records(
    daemon: Channel,
    limit: usize,
    mut each: impl FnMut(Deletion) -> Result<()>,
) -> Result<Result<()>, tonic::Status> {
    let mut pieces = RetentionClient::new(daemon)
        .deletions(DeletionsRequest {})
        .await?
        .into_inner();
    let mut count = 0;
    let mut outcome = Ok(());
    while count < limit
        && outcome.is_ok()
        && let Some(piece) = pieces.message().await?
    {
        let text = String::from_utf8_lossy(&piece.data);
        count += text.lines().count();
        outcome = text.lines().filter_map(Deletion::parse).try_for_each(&mut each);
    }
    Ok(outcome)
}

/// Replaces the list of this name in `work` with that of the backup.
fn fetch_list(repository: &Repository, backup: &Backup, work: &RootedPath, name: &str) -> Result<()> {
    unless_missing(work.join(name).remove_file())?;
    let file = work.join(name).create_new()?;
    let mut dump = site::dump(repository, backup, name)?.with_context(|| format!("it has no list of {name}"))?;
    repository
        .finish(dump.output_to(holdfast_system::program::Output::File(file.try_clone()?)))
        .or_else(|error| {
            // A line that was cut short could name another recording.
            file.set_len(0)?;
            Err(error)
        })
}

/// Returns the last element, and then those 1, 3, 7 and so on places before it. Callers try backups in this order and
/// skip the others, because restic needs a minute to give up on each damaged one.
pub(super) fn newest_then_sparser<T>(all: &[T]) -> impl Iterator<Item = &T> {
    (1_usize..)
        .zip(all.iter().rev())
        .filter_map(|(number, element)| number.is_power_of_two().then_some(element))
}

/// Calls `each` for the lines of a list in `work`, if that exists.
fn read_list(work: &RootedPath, name: &str, mut each: impl FnMut(&str)) -> Result<()> {
    if work.join(name).find()?.is_some() {
        for line in BufReader::new(work.join(name).open_file(OFlags::RDONLY)?).lines() {
            each(&line?);
        }
    }
    Ok(())
}

/// Finds the deleted recordings in a download. The `ask_*` methods match it against one source of records each, and
/// `apply` then removes the files.
pub(crate) struct Filter<'a> {
    download: &'a RootedPath,
    backup_unix_ms: u64,
    /// The downloaded files that no record has covered so far, by the digest of their paths.
    files: HashMap<u128, (PathBuf, Attributes)>,
    /// Maps the digest of an identity to the digests of the paths that this recording has in the backup.
    identities: HashMap<u128, Vec<u128>>,
    work: &'a RootedPath,
    /// The files that `apply` will remove.
    deleted: Vec<PathBuf>,
}

impl<'a> Filter<'a> {
    /// Fetches the backup's list of identities, and scans the download. `work` is the directory that contains the
    /// download.
    pub(crate) fn new(
        repository: &Repository,
        backup: &Backup,
        download: &'a RootedPath,
        work: &'a RootedPath,
    ) -> Result<Self> {
        if let Err(error) = fetch_list(repository, backup, work, IDENTITIES) {
            tell(&format!(
                "WARNING: a recording that was renamed and then deleted since this backup comes back: {error:#}."
            ));
        }
        Self::reopen(download, work, backup.made_unix_ms())
    }

    /// Like `new`, but uses the list that an earlier call of `new` has left in `work`.
    pub(crate) fn reopen(download: &'a RootedPath, work: &'a RootedPath, backup_unix_ms: u64) -> Result<Self> {
        let mut files = HashMap::new();
        let mut identities = HashMap::<u128, Vec<u128>>::new();
        for_each_file(download, |digest, path| {
            let found = path.metadata()?;
            let file = Attributes {
                size: found.len(),
                mtime_s: found.mtime(),
                mtime_ns: found.mtime_nsec() as u32,
                ..Attributes::default()
            };
            files.insert(digest, (path.relative().to_owned(), file));
            Ok(())
        })?;
        read_list(work, IDENTITIES, |line| {
            if let Some((path, birth)) = line.split_once(' ')
                && let (Ok(path), Ok(birth)) = (u128::from_str_radix(path, 16), birth.parse())
            {
                identities
                    .entry(digest(&identity(RecordingId(birth))))
                    .or_default()
                    .push(path);
            }
        })?;
        Ok(Self {
            download,
            backup_unix_ms,
            files,
            identities,
            work,
            deleted: Vec::new(),
        })
    }

    /// Marks the files that a record covers for removal. The record's digest is that of an identity or of a path, so
    /// both are tried.
    fn mark_covered(&mut self, deletion: Deletion) {
        let paths_of_identity = self.identities.get(&deletion.path).into_iter().flatten();
        for path in paths_of_identity.chain([&deletion.path]) {
            if self
                .files
                .get(path)
                .is_some_and(|(_, file)| deletion.covers(file, self.backup_unix_ms))
            {
                self.deleted.extend(self.files.remove(path).map(|(path, _)| path));
            }
        }
    }

    /// Applies the records of the running cluster.
    pub(crate) fn ask_cluster(&mut self, socket: &Path) -> Result<()> {
        block_on(async {
            let daemon = Daemon::connect(socket.to_owned()).await?;
            let read = read_records(daemon.channel(), usize::MAX, |deletion| {
                self.mark_covered(deletion);
                Ok(())
            });
            daemon.within(Duration::MAX, read).await?
        })
    }

    /// Applies the records in the newest readable backup of the same file system.
    ///
    /// Returns the archives that the settings in that backup and in `backup` name, since one may have been added
    /// between them. With `without_archive`, it returns none.
    pub(crate) fn ask_backups(
        &mut self,
        repository: &Repository,
        backup: &Backup,
        without_archive: bool,
    ) -> Result<Vec<Archive>> {
        let later = repository.later_than(backup)?;
        let archive_of = |backup: &Backup| {
            if without_archive {
                Ok(None)
            } else {
                Site::archive(repository, backup)
            }
        };
        let mut archives = Vec::from_iter(archive_of(backup).context(
            "the backup's settings name its archive, but cannot be read. Add --without-archive to restore without asking \
             which recordings were deleted since",
        )?);
        // The operator may have chosen an older backup because the newest is damaged.
        for (attempt, newer) in newest_then_sparser(&later).enumerate() {
            let records = fetch_list(repository, newer, self.work, RECORDS).and_then(|()| {
                read_list(self.work, RECORDS, |line| {
                    Deletion::parse(line)
                        .into_iter()
                        .for_each(|deletion| self.mark_covered(deletion));
                })
            });
            // Without the list, the settings may still name an archive that has the records.
            let is_damaged = records.as_ref().is_err_and(|error| error.is::<Failed>());
            let settings = if is_damaged { Ok(None) } else { archive_of(newer) };
            match records.and(settings.map(|archive| archives.extend(archive))) {
                Ok(()) => break,
                Err(_) if attempt > 0 => {}
                Err(error) => tell(&format!(
                    "WARNING: the later backup {:.8} does not tell which recordings were deleted, so some may come back: {error:#}.",
                    newer.id
                )),
            }
        }
        archives.dedup();
        Ok(archives)
    }

    /// Applies the records of each archive. It succeeds if one of them answers, because the others may be earlier
    /// addresses of an archive that has moved.
    pub(crate) fn ask_archives(&mut self, archives: &[Archive]) -> Result<()> {
        archives
            .iter()
            .map(|archive| self.ask_archive(archive))
            .reduce(Result::or)
            .unwrap_or(Ok(()))
    }

    /// Applies the records of one archive. If this server lacks the credentials file, the credentials come from the
    /// environment.
    fn ask_archive(&mut self, archive: &Archive) -> Result<()> {
        let origin = archive
            .credentials_file
            .as_ref()
            .map_or("the environment".to_owned(), escape::path);
        let archive = Archive {
            credentials_file: archive.credentials_file.clone().filter(|file| file.exists()),
            ..archive.clone()
        };
        let read = block_on(async {
            anyhow::Ok(
                deletions::archived(&*holdfast_recordings::store::open(&archive)?, |deletion| {
                    self.mark_covered(deletion);
                })
                .await?,
            )
        });
        read.with_context(|| {
            format!(
                "the archive {} knows which recordings were deleted since the backup, but cannot be read. Mount it or give its \
                 credentials in {origin}, or add --without-archive to restore those too",
                archive.location.url()
            )
        })
    }

    /// Removes the marked files from the download. Returns a sentence for the operator if there were any.
    pub(crate) fn apply(self) -> Result<Option<String>> {
        checksums::remove(self.download, &self.deleted)?;
        let count = words::count(self.deleted.len() as u64, "recording");
        Ok((!self.deleted.is_empty()).then(|| format!("Left out, as purged or expired since the backup: {count}.")))
    }
}
