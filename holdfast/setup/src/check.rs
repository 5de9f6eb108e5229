//! `holdfast check --store`: checks the store of one stopped node, without a daemon or peers.
//!
//! It first applies the log entries after the checkpoint. Until then, the data files and their checksums may be from
//! different moments. It then verifies the metadata, its digest and every block, and looks for data files that belong to
//! no inode.
//!
//! Only a repair changes the store. It applies only the entries that are known to be committed, because a leader may
//! replace the others. A check without repair applies the whole log, in memory (see `holdfast_storage::read_only`).

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use holdfast_cluster::server::paths;
use holdfast_cluster::terminal::{output, progress};
use holdfast_health::status::words::{bytes, count};
use holdfast_storage::apply::Applier;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::disk::{Disk, OpenHow};
use holdfast_storage::error::StoreError;
use holdfast_storage::integrity::scrub;
use holdfast_storage::integrity::verify::{self, Report};
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::meta::{Meta, digest, key};
use holdfast_storage::open::{self, Opened};
use holdfast_storage::store::checkpoint;
use holdfast_storage::store::identity::Identity;
use holdfast_storage::types::{BLOCK, Ino, LogIndex};
use holdfast_storage::{data, read_only};
use holdfast_system::escape;

use crate::export::stopped_store::{files_changed_after, lock, redo};

/// The directory in the store into which a repair moves the data files that belong to no inode.
const ASIDE: &str = "set-aside";
/// The most problems that are described. Further ones are only counted.
const SHOWN: u64 = 200;

#[derive(Default)]
pub struct Checked {
    /// The log index as of which the store was checked.
    pub at: LogIndex,
    pub keys: u64,
    pub bytes: u64,
    /// The number of problems, including the repaired ones.
    pub problems: u64,
    pub repaired: u64,
    /// The descriptions of the first problems.
    pub found: Vec<String>,
}

/// Checks the store in `directory`. Unless `quiet` is set, each problem is reported when it is found.
pub fn run(directory: &Path, repair: bool, quiet: bool) -> anyhow::Result<Checked> {
    let _store_lock = lock(directory)?;
    let cannot_open = || format!("opening the store directory {}", escape::path(directory));
    let disk = RealDisk::open_read_only(directory).with_context(cannot_open)?;
    let identity = identify(directory, &disk)?;
    let meta = directory.join("meta");
    if repair {
        let disk = RealDisk::open(directory).with_context(cannot_open)?;
        let opened = open::open_to_read(disk, Rocks::open(&meta)?, identity)?;
        return check(&opened, directory, repair, quiet);
    }
    let opened = read_only::open(disk, Rocks::open_read_only(&meta)?, identity)?;
    check(&opened, directory, repair, quiet)
}

fn check<D: Disk, M: Meta>(
    opened: &Opened<D, M>,
    directory: &Path,
    repair: bool,
    quiet: bool,
) -> anyhow::Result<Checked> {
    let mut checker = Checker {
        opened,
        directory,
        repair,
        quiet,
        uncertain_files: HashSet::new(),
        keys_total: opened.store.meta.count()?,
        checked: Checked::default(),
    };
    checker.check_all()?;
    progress::clear();
    Ok(checker.checked)
}

/// Reports whose store the directory has.
fn identify(directory: &Path, disk: &RealDisk) -> anyhow::Result<Identity> {
    if !directory.join("meta").is_dir() {
        bail!(
            "{} is not a complete store: the directory `meta` is missing",
            escape::path(directory)
        );
    }
    let Some(identity) = Identity::read(disk)? else {
        bail!(
            "there is no store in {}; pass the directory that `store.path` names in the configuration",
            escape::path(directory)
        );
    };
    output::note(&format!(
        "store of node {} of the cluster with id {}",
        identity.node, identity.cluster
    ));
    Ok(identity)
}

struct Checker<'a, D: Disk, M: Meta> {
    opened: &'a Opened<D, M>,
    directory: &'a Path,
    repair: bool,
    /// True if the caller prints one report at the end, so problems are not reported when they are found.
    quiet: bool,
    /// The files that log entries after `checked.at` change. Those entries are not known to be committed but may have
    /// been applied, so the right content of these files is unknown.
    uncertain_files: HashSet<Ino>,
    keys_total: u64,
    checked: Checked,
}

impl<D: Disk, M: Meta> Report for Checker<'_, D, M> {
    fn wrong(&mut self, what: String) {
        self.checked.problems += 1;
        if self.checked.problems > SHOWN {
            return;
        }
        if !self.quiet {
            output::note(&what);
        }
        self.checked.found.push(what);
    }

    fn keys(&mut self, count: u64) {
        self.checked.keys += count;
        if self.checked.keys.is_multiple_of(4096) {
            self.show_progress("metadata");
        }
    }
}

impl<D: Disk, M: Meta> Checker<'_, D, M> {
    fn show_progress(&self, what: &str) {
        let total = self.keys_total.max(self.checked.keys);
        progress::show(
            0,
            0,
            format!(
                "{what}: {} of about {total} keys, {} of data",
                self.checked.keys,
                bytes(self.checked.bytes)
            ),
        );
    }

    fn check_all(&mut self) -> anyhow::Result<()> {
        let Opened {
            log, recovered, clean, ..
        } = self.opened;
        output::note(&format!(
            "log entries {} to {}, {}{}",
            log.reader().first_index(),
            recovered.last,
            if *clean { "clean shutdown" } else { "unclean shutdown" },
            recovered
                .torn
                .as_ref()
                .map_or_else(String::new, |torn| format!("; the log ends with a torn write: {torn}"))
        ));
        if let Some(passed) = &recovered.passed {
            output::note(&format!(
                "the log is corrupt: {passed}. No data is lost. Check the disk's health with `smartctl`"
            ));
        }
        if self.repair {
            // The repair is about to treat everything on the disk as durable, including what a killed process wrote and
            // never synced.
            let disk = self.opened.store.data.disk();
            disk.sync_all().context("syncing the store's file system")?;
        }

        // Bring the store to a known log index. A resynced store is consistent only from the entry at which its resync
        // ended.
        let mut applier = redo(self.opened, Err)?;
        if !self.repair {
            applier.replay(&log.reader(), recovered.last)?;
        }
        self.checked.at = self.opened.store.applied();
        let consistent_from = self.opened.identity.joined;
        if self.checked.at < consistent_from {
            bail!(
                "this store was resynced and is consistent only from log entry {consistent_from}, but its log can be \
                 applied only up to {}; start the daemon and let it catch up first",
                self.checked.at
            );
        }
        self.uncertain_files = files_changed_after(self.opened, self.checked.at)?;
        if self.checked.at < recovered.last {
            output::note(&format!(
                "checking as of log entry {}; later entries may be uncommitted, so the data of {} that they change \
                 is not verified",
                self.checked.at,
                count(self.uncertain_files.len() as u64, "file")
            ));
        }

        // The stray files come last, because whether they may be moved depends on the other results.
        let meta = &self.opened.store.meta;
        verify::metadata(meta, self).context("reading the metadata")?;
        self.check_digest()?;
        self.check_blocks()?;
        self.check_stray_files()?;
        if self.repair {
            checkpoint::run(&self.opened.store)?;
            meta.flush()?;
        }
        Ok(())
    }

    /// Compares the metadata with its digest. A mismatch means that something other than a log entry has changed it.
    fn check_digest(&mut self) -> Result<(), StoreError> {
        let Some(mismatch) = digest::verify(&self.opened.store.meta)? else {
            return Ok(());
        };
        self.wrong(
            "the metadata does not match its digest: the store is corrupt, or another program changed it. Start the \
             daemon and run `holdfast check` to locate the difference"
                .into(),
        );
        if self.repair {
            let mut applier = Applier::new(self.opened.store.clone(), self.opened.redo)?;
            applier.correct_digest(mismatch)?;
            self.note("the digest was recomputed, so that the other nodes detect the difference");
        }
        Ok(())
    }

    fn note(&self, what: &str) {
        if !self.quiet {
            output::note(&format!("  {what}"));
        }
    }

    /// Reads all data and verifies its checksums.
    fn check_blocks(&mut self) -> Result<(), StoreError> {
        let mut from = Some(bytes::Bytes::new());
        self.checked.keys = 0;
        while let Some(at) = from {
            // An inode that cannot be read has already been reported by the check of the metadata.
            let step = scrub::step(&self.opened.store, &at)?;
            self.checked.keys += step.keys;
            self.checked.bytes += step.bytes;
            self.show_progress("data");
            for (ino, number) in step.suspects.into_iter().chain(step.damaged) {
                if !self.uncertain_files.contains(&ino) {
                    let path = paths::path(&self.opened.store, ino)
                        .map_or_else(|_| String::new(), |path| format!(" (/{path})"));
                    self.wrong(format!(
                        "inode {ino}{path}: checksum mismatch in the block at {}",
                        number * BLOCK
                    ));
                }
            }
            from = step.next;
        }
        Ok(())
    }

    /// Looks for data files that belong to no inode. Such a file normally only wastes space. If the store has other
    /// problems, though, its inode may be what was lost, so a repair then leaves it in place.
    fn check_stray_files(&mut self) -> anyhow::Result<()> {
        let is_intact = self.checked.problems == 0;
        let subdirectories = fs::read_dir(self.directory.join("data")).context("listing the data files")?;
        for subdirectory in subdirectories {
            let subdirectory = subdirectory.context("listing the data files")?.path();
            if !subdirectory.is_dir() {
                self.wrong(format!("{} does not belong in the store", escape::path(&subdirectory)));
                continue;
            }
            for file in
                fs::read_dir(&subdirectory).with_context(|| format!("listing {}", escape::path(&subdirectory)))?
            {
                let file = file
                    .with_context(|| format!("listing {}", escape::path(&subdirectory)))?
                    .path();
                self.check_data_file(&file, is_intact)?;
            }
        }
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "it is in root's store")]
    fn check_data_file(&mut self, file: &PathBuf, is_intact: bool) -> anyhow::Result<()> {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let ino = u64::from_str_radix(name, 16).ok().map(Ino).filter(|_| name.len() == 16);
        let Some(ino) = ino else {
            self.wrong(format!("{} does not belong in the store", escape::path(file)));
            return Ok(());
        };
        if self.uncertain_files.contains(&ino) || self.opened.store.meta.get(&key::inode(ino))?.is_some() {
            return Ok(());
        }
        // Without a repair, a file that the log has deleted is gone only in memory.
        let opened = self.opened.store.data.disk().open(&data::path(ino), OpenHow::default());
        if file.ends_with(data::path(ino)) && opened.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return Ok(());
        }
        self.wrong(format!(
            "{} belongs to inode {ino}, which does not exist",
            escape::path(file)
        ));
        if self.repair && is_intact {
            let aside = self.directory.join(ASIDE);
            fs::create_dir_all(&aside).with_context(|| format!("creating {}", escape::path(&aside)))?;
            fs::rename(file, aside.join(name)).with_context(|| format!("moving {}", escape::path(file)))?;
            self.checked.repaired += 1;
            self.note(&format!(
                "repaired: moved to {}; delete it if no data is missing",
                escape::path(&aside)
            ));
        } else if self.repair {
            self.note("not moved, because it may belong to the corrupt metadata");
        }
        Ok(())
    }
}
