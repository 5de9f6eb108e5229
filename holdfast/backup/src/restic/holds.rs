//! Saves the recordings' legal holds and retention times in a backup, and gives them to the cluster in a restore.
//!
//! The cluster keeps both in its metadata, which a backup of the files does not have. Each backup therefore gets a list
//! of them in its site directory (see `site`). `holdfast_recordings::carried` is the cluster's side of this.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_config::Config;
use holdfast_health::status::words;
use holdfast_proto::backups::holds_client::HoldsClient;
use holdfast_proto::backups::{CarriedHold, CarriedList, ExportRequest, ImportRequest};
use holdfast_recordings::carried;
use holdfast_system::escape;
use holdfast_system::program::Output;
use holdfast_system::safe_path::{RootedPath, walk};
use prost::Message as _;

use super::checksums::hash_file;
use super::deleted::{newest_then_sparser, write_list};
use super::site::{self, Site};
use super::{Backup, Repository};

const LIST: &str = "retention";
/// The list takes about 60 bytes for each archived file.
const LIST_BYTES_MAX: usize = 2 << 30;
const IMPORTED_WITHIN: Duration = Duration::from_secs(600);
const SHOWN_MAX: usize = 20;

/// Fetches the list from the active node and writes it into `directory`.
pub(super) fn write(directory: &RootedPath, config: &Config) -> Result<()> {
    let request = async |to| {
        let mut parts = HoldsClient::new(to).export(ExportRequest {}).await?.into_inner();
        // Protobuf decodes concatenated messages as one, so the parts are simply appended.
        let mut list = Vec::new();
        while let Some(part) = parts.message().await? {
            list.extend(part.encode_to_vec());
        }
        Ok(list)
    };
    let list = block_on(Nodes(config).ask_active(request))?;
    write_list(directory, LIST, |file| Ok(file.write_all(&list)?))
}

/// Reads the list of a backup. It fails if the backup has none although its cluster may have had holds.
fn read(repository: &Repository, backup: &Backup) -> Result<CarriedList> {
    if let Some(mut dump) = site::dump(repository, backup, LIST)? {
        let list = dump.output_to(Output::Returned(LIST_BYTES_MAX)).capture()?.success()?;
        return Ok(CarriedList::decode(&list[..])?);
    }
    // A hold needs an archive, so a cluster without one had no holds.
    let site = Site::of(repository, backup)?.context("the backup has no settings")?;
    ensure!(site.config()?.recordings.archive.is_none(), "the backup has no list");
    Ok(CarriedList::default())
}

/// The holds and times of a backup, together with those of the newest readable backup of its file system.
pub(crate) struct Holds(CarriedList);

impl Holds {
    /// Reads the lists. If a hold may be missing because a list cannot be read, `may_lack_some` returns true.
    pub(crate) fn of(repository: &Repository, backup: &Backup) -> Result<Self> {
        let unknown = || CarriedList {
            may_lack_holds: true,
            ..CarriedList::default()
        };
        let mut all = read(repository, backup).unwrap_or_else(|_| unknown());
        let mut later = repository.later_than(backup)?;
        later.retain(Backup::is_complete);
        for (attempt, newer) in newest_then_sparser(&later).enumerate() {
            all.may_lack_holds = true;
            if let Ok(list) = read(repository, newer) {
                // Only the newest backup has all holds that are in force.
                all.may_lack_holds = attempt > 0 || list.may_lack_holds;
                all.holds.extend(list.holds);
                all.times.extend(list.times);
                break;
            }
        }
        // A backup whose record cannot be read may be the newest.
        all.may_lack_holds |= repository.has_unreadable_backup()?;
        Ok(Self(all))
    }

    pub(crate) fn may_lack_some(&self) -> bool {
        self.0.may_lack_holds
    }

    /// Returns a line for each held recording, after a heading. Without `verbose`, only the first ones have a line.
    pub(crate) fn describe(&self, verbose: bool) -> Vec<String> {
        let line =
            |hold: &CarriedHold| format!("  {}: {}", escape::escape(&hold.path), escape::printable(&hold.reason));
        let lines = BTreeSet::from_iter(self.0.holds.iter().map(line));
        let count = lines.len();
        let most = if verbose { usize::MAX } else { SHOWN_MAX };
        let heading = (count > 0).then(|| {
            format!(
                "The backups have a legal hold on {}:",
                words::count(count as u64, "recording")
            )
        });
        let rest = (count > most).then(|| format!("  and {} more; --verbose lists all", count - most));
        heading
            .into_iter()
            .chain(lines.into_iter().take(most))
            .chain(rest)
            .collect()
    }

    /// Gives the cluster the holds, and the times of the downloaded `files`. Returns true if holds may be missing, so
    /// that no recording expires until the operator confirms that.
    ///
    /// `archive_unix_ms` is `None` if the backup is of this file system, which still has its holds. Otherwise it is the
    /// time of the backup: an archive with a copy from before then can supply missing holds. With 0, no archive counts.
    pub(crate) fn apply(self, socket: &Path, files: &RootedPath, archive_unix_ms: Option<u64>) -> Result<bool> {
        // Send only the times that can belong to a downloaded file.
        let mut list = self.0;
        let mut modified = HashSet::new();
        walk(files, |path, _| {
            let found = path.metadata()?;
            modified.insert((found.mtime(), found.mtime_nsec()));
            anyhow::Ok(true)
        })?;
        list.times
            .retain(|time| modified.contains(&(time.mtime_s, time.mtime_ns.into())));
        // The backup may have another content of a held recording, such as the first half of the call. A hold applies
        // to a hash, so that content gets a hold of its own.
        for hold in list.holds.clone() {
            let hash = hash_file(&files.join(OsStr::from_bytes(&hold.path)))
                .ok()
                .filter(|hash| *hash != hold.hash[..]);
            list.holds.extend(hash.map(|hash| CarriedHold {
                hash: hash.as_bytes().into(),
                ..hold
            }));
        }
        list.may_lack_holds &= archive_unix_ms.is_some();
        if list == CarriedList::default() {
            return Ok(false);
        }
        block_on(async {
            let daemon = Daemon::connect(socket.to_owned()).await?;
            let mut expiry_waits = false;
            let mut parts = carried::split(&list).peekable();
            while let Some(part) = parts.next() {
                let request = ImportRequest {
                    part: Some(part),
                    is_last: parts.peek().is_none(),
                    backup_unix_ms: archive_unix_ms.unwrap_or(0),
                };
                let call = async {
                    let mut answers = HoldsClient::new(daemon.channel()).import(request).await?.into_inner();
                    answers.message().await
                };
                let answer = daemon.within(IMPORTED_WITHIN, call).await?;
                expiry_waits = answer.context("the answer is empty")?.expiry_waits;
            }
            Ok(expiry_waits)
        })
    }
}
