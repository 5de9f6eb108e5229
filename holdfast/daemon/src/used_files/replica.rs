//! One node's record together with its disk: the blocking steps of a round.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::run;
use holdfast_config::used_files::{Scope, sightings_file};
use holdfast_config::{Config, atomic_file, link_target};
use holdfast_health::catalog::Problem;
use holdfast_proto::software::{FileState, Sightings, UsedCopy, UsedFiles};
use holdfast_storage::RealStore;
use holdfast_system::clock::boottime_ms;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use holdfast_system::{escape, links, mounts};
use prost::Message as _;

use super::discover::{Memory, SOURCES, Search};
use super::disk::{Disk, Identity, Stamp, stamp};
use super::install;
use super::record::{Entry, Record, Verdict};
use super::report::{self, Difference};
use super::state::{Compared as _, is_library};

/// The record's file in the store's directory, and the bytes with which it begins.
const FILE: &str = "used-files";
const HEADER: &[u8] = b"holdfast used files 1\n";
/// The two nodes examine a path at different moments, so a difference is reported only after this time.
const REPORT_AFTER_MS: u64 = 7000;
const RETRY_AFTER_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct Replica {
    pub(super) record: Record,
    /// The hash of the record after the last round.
    pub(super) revision: u64,
    /// The last revision that has reached the disk.
    stored: u64,
    /// The users who own the PBX's data. The groups of other users, such as the administrators, may differ.
    pub(super) users: BTreeSet<String>,
    disk: Disk,
    memory: Memory,
    scope: Scope,
    sightings: Option<Stamp>,
    /// Why the last copy of a path has failed, and when it is tried again.
    failures: BTreeMap<PathBuf, (String, u64)>,
    /// Each difference, and from when it is reported.
    differences: BTreeMap<PathBuf, (Difference, u64)>,
    /// The mount points that have been seen above recorded paths.
    points: BTreeSet<PathBuf>,
    /// The programs that must run because their sources have changed.
    generators: BTreeSet<&'static str>,
}

/// Returns the stamp of vip-agent's list.
pub(super) fn sightings_stamp(config: &Config) -> Option<Stamp> {
    Some(stamp(&sightings_file(&config.socket).metadata().ok()?))
}

/// Returns where the previous version of a path is kept after an automatic change. Only the last one is kept.
pub(super) fn kept_place(config: &Config, path: &Path) -> io::Result<RootedPath> {
    let own = RootedPath::open_root(&config.file.with_file_name(""))?;
    Ok(own.join(link_target("replaced/automatic".as_ref(), path)))
}

impl Replica {
    pub(super) fn load(directory: &Path) -> Self {
        let file = directory.join(FILE);
        let read = || -> Result<UsedFiles> {
            let bytes = unless_missing(std::fs::read(&file))?.unwrap_or_else(|| HEADER.to_vec());
            let (checksum, message) = match bytes.strip_prefix(HEADER).context("its format is unknown")? {
                [] => return Ok(UsedFiles::default()),
                rest => rest.split_first_chunk().context("it is too short")?,
            };
            ensure!(blake3::hash(message) == *checksum, "its checksum does not match");
            Ok(UsedFiles::decode(message)?)
        };
        // The peers and the PBX supply the paths again. Only the knowledge of which files are copies is lost.
        let stored = read().inspect_err(|error| tracing::warn!("ignoring {}: {error:#}", escape::path(&file)));
        Self {
            record: stored.unwrap_or_default().into(),
            ..Self::default()
        }
    }

    /// Stores the record unless the disk has it already. After a failure, the next round tries again.
    pub(super) fn save(&mut self, directory: &Path) {
        let message = UsedFiles::from(&self.record).encode_to_vec();
        let checksum = blake3::hash(&message);
        let revision = u64::from_le_bytes(*checksum.as_bytes().first_chunk().expect("a hash has 32 bytes")) | 1;
        let earlier = std::mem::replace(&mut self.revision, revision);
        if self.stored == revision || (earlier == 0 && self.record.entries.is_empty()) {
            self.stored = revision;
            return;
        }
        let bytes = [HEADER, checksum.as_bytes(), &message].concat();
        match atomic_file::write(&directory.join(FILE), &bytes, 0o600) {
            Ok(()) => self.stored = revision,
            Err(_) if earlier == revision => {}
            Err(error) => tracing::warn!(%error, "cannot store the record of the files that the PBX uses"),
        }
    }

    /// Applies the configuration, and reads the packages again if they have changed.
    pub(super) fn prepare(&mut self, config: &Config) -> io::Result<()> {
        let scope = Scope::new(config, &config.units);
        if scope != self.scope {
            self.record.entries.retain(|path, _| scope.contains(path));
            self.scope = scope;
            self.sightings = None;
        }
        let nodes = config.cluster.nodes.iter().map(|node| node.address);
        let own = config.cluster.nodes[config.this].address;
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        self.disk.identity = Identity {
            host_name: host_name.split('.').next().unwrap_or_default().to_owned(),
            address: Some(own),
            other_addresses: nodes.filter(|address| *address != own).collect(),
        };
        self.disk.refresh(|path| self.record.entries.contains_key(path))
    }

    /// Returns the points that lack the disk which they get at boot, or have had with a recorded path on it.
    fn absent_disks(&mut self) -> io::Result<Vec<PathBuf>> {
        let mounted = BTreeSet::from_iter(mounts::own()?.into_iter().map(|mount| mount.point));
        self.points.extend(mounted.iter().cloned());
        self.points.retain(|point| {
            let mut later = self.record.entries.range(point.clone()..);
            later.next().is_some_and(|(path, _)| path.starts_with(point))
        });
        let known = mounts::points_at_boot()?.into_iter().chain(self.points.iter().cloned());
        Ok(known.filter(|point| !mounted.contains(point)).collect())
    }

    /// Examines every recorded path on this server. Returns true if the record has changed, or a deleted path is back.
    /// During a package update, the files of packages keep their last state.
    pub(super) fn observe(&mut self, is_active: bool, is_updating: bool) -> bool {
        // The files of a disk that is not mounted have not been deleted.
        let absent = match is_active {
            true => self.absent_disks().unwrap_or_else(|_| vec!["/".into()]),
            false => Vec::new(),
        };
        let before = self.record.entries.clone();
        let with_package = |(path, entry): (&PathBuf, &Entry)| (path.clone(), entry.wanted.package.clone());
        for (path, package) in Vec::from_iter(self.record.entries.iter().map(with_package)) {
            // A path that cannot be read keeps its last state.
            if (!is_updating || package.is_empty())
                && let Ok(mut own) = self.disk.state(&path)
                && (own.is_some() || !absent.iter().any(|point| path.starts_with(point)))
            {
                // What lies behind a link is recorded under its real path.
                let is_link = |above| {
                    self.record
                        .entries
                        .get(above)
                        .is_some_and(|entry| entry.wanted.is_link())
                };
                own.take_if(|_| is_active && path.ancestors().skip(1).any(is_link));
                let installed = own.is_none().then(|| self.disk.packages.any_version_of(&package));
                self.record.observe(&path, own, installed.flatten(), is_active);
            }
        }
        let mut deleted = self.record.deleted.iter().filter(|_| is_active);
        before != self.record.entries || deleted.any(|path| path.canonicalize().is_ok_and(|real| real == *path))
    }

    /// Adds what the PBX uses to the active node's record. Unless `is_thorough`, it does nothing until vip-agent's list
    /// has changed.
    pub(super) fn discover(&mut self, config: &Config, store: &RealStore, is_thorough: bool) {
        let present = sightings_stamp(config);
        if !is_thorough && present == self.sightings {
            return;
        }
        self.sightings = present;
        // There is no list before the first start of a unit.
        let listed = Sightings::decode(&*std::fs::read(sightings_file(&config.socket)).unwrap_or_default());
        let mut search = Search::new(&mut self.record, &mut self.disk, &mut self.memory, &self.scope);
        search.add_sightings(listed.unwrap_or_default().paths);
        search.run(&config.units, store);
    }

    pub(super) fn forget_links(&mut self) {
        self.memory.forget_links();
    }

    /// Adds paths that somebody else knows the PBX to have used.
    pub(super) fn add(&mut self, paths: impl Iterator<Item = PathBuf>) {
        let mut search = Search::new(&mut self.record, &mut self.disk, &mut self.memory, &self.scope);
        for path in paths.filter(|path| path.is_absolute()) {
            search.add_named(&path);
        }
    }

    /// Takes the entries that a standby knows better.
    pub(super) fn take_offer(&mut self, offer: Record) {
        for (path, offered) in offer.entries {
            if self.scope.contains(&path)
                && !self.memory.written.contains(&path)
                && let Ok(own) = self.disk.state(&path)
            {
                let installed = self.disk.packages.any_version_of(&offered.wanted.package);
                self.record.take_offer(&path, offered, own, installed);
            }
        }
    }

    /// Takes the active node's record, and removes the copies whose originals have disappeared. Returns those.
    pub(super) fn follow(&mut self, config: &Config, mut active: Record) -> Vec<PathBuf> {
        active.entries.retain(|path, _| self.scope.contains(path));
        let mut removed = Vec::new();
        for (path, copy) in self.record.follow(active) {
            let is_unchanged = self.disk.state(&path).is_ok_and(|own| own == Some(copy));
            // A directory stays if this server has put files of its own there.
            if is_unchanged && kept_place(config, &path).is_ok_and(|kept| install::remove(&path, &kept).is_ok()) {
                self.note_change(&path);
                removed.push(path);
            }
        }
        removed
    }

    fn verdict(&self, path: &Path, entry: &Entry) -> Verdict {
        let installed = entry
            .own
            .is_none()
            .then(|| self.disk.packages.any_version_of(&entry.wanted.package));
        entry.verdict(path, installed.flatten())
    }

    fn lacks(&self, path: &Path) -> bool {
        self.record.entries.get(path).is_some_and(|entry| entry.own.is_none())
    }

    /// Returns true if a path must wait for its directory, or a link for its target. That one is reported instead.
    fn must_wait(&self, path: &Path, target: Option<&Path>) -> bool {
        let resolve = |target: &Path| links::trace(&path.with_file_name("").join(target), &self.scope.replicated).pop();
        let is_outdated_link = |above: &Path| {
            let entry = self.record.entries.get(above);
            entry.is_some_and(|entry| {
                entry.own.as_ref().is_some_and(FileState::is_link) && self.verdict(above, entry) == Verdict::Copy
            })
        };
        path.ancestors()
            .skip(1)
            .any(|above| self.lacks(above) || is_outdated_link(above))
            || target.and_then(resolve).is_some_and(|step| self.lacks(&step.entry))
    }

    /// Returns the paths to copy now, with their wanted states. Links come last, after their targets.
    pub(super) fn due_copies(&mut self, retries_all: bool) -> Vec<(PathBuf, FileState)> {
        let due = self.record.entries.iter();
        let mut due: Vec<_> = due
            .filter(|(path, entry)| self.verdict(path, entry) == Verdict::Copy)
            .collect();
        let is_due: BTreeSet<&PathBuf> = due.iter().map(|(path, _)| *path).collect();
        let now_ms = boottime_ms();
        self.failures
            .retain(|path, (_, until_ms)| is_due.contains(path) && now_ms < *until_ms && !retries_all);
        due.retain(|(path, _)| !self.failures.contains_key(*path));
        due.sort_by_key(|(_, entry)| entry.wanted.is_link());
        due.into_iter()
            .map(|(path, entry)| (path.clone(), entry.wanted.clone()))
            .collect()
    }

    /// Returns true if fetching the wanted state is worthwhile.
    pub(super) fn may_copy(&mut self, path: &Path, wanted: &FileState) -> bool {
        let allowed =
            install::ensure_copyable(wanted).and_then(|()| install::ensure_within_limits(&self.record, wanted));
        !self.must_wait(path, None) && self.note_outcome(path, allowed).is_some()
    }

    pub(super) fn note_outcome<T>(&mut self, path: &Path, outcome: Result<T>) -> Option<T> {
        let failure = |error: anyhow::Error| (format!("{error:#}"), boottime_ms() + RETRY_AFTER_MS);
        outcome
            .map_err(|error| self.failures.insert(path.to_owned(), failure(error)))
            .ok()
    }

    /// Installs an automatic copy, and returns true unless it must wait or has failed.
    pub(super) fn copy(&mut self, config: &Config, path: &Path, copy: &UsedCopy) -> bool {
        let target = super::record::path_from(copy.contents.clone());
        let is_link = copy.state.as_ref().is_some_and(FileState::is_link);
        // Somebody may have changed the path since it was judged.
        let judged = self.record.entries.get(path).map(|entry| entry.own.clone());
        if self.must_wait(path, is_link.then_some(&target)) || self.disk.state(path).ok() != judged {
            return false;
        }
        let installed = kept_place(config, path).map_err(Into::into);
        let installed = installed.and_then(|kept| self.install(path, copy, &kept));
        self.note_outcome(path, installed).is_some()
    }

    /// Gives a recorded path another node's state, whatever this node has there.
    pub(super) fn install(&mut self, path: &Path, copy: &UsedCopy, kept: &RootedPath) -> Result<()> {
        ensure!(self.record.entries.contains_key(path), "the PBX does not use it");
        let state = copy.state.as_ref().context("the other node lacks it")?;
        let above = path
            .ancestors()
            .skip(1)
            .map_while(|directory| self.record.entries.get(directory));
        let parents: Vec<u32> = above.map(|entry| entry.wanted.mode).collect();
        install::install(path, state, &copy.contents, &parents, kept)?;
        let own = self
            .disk
            .state(path)?
            .filter(|own| own.fingerprint() == state.fingerprint());
        self.record.note_copy(
            path,
            own.context("its file system has changed its owner or permissions")?,
        );
        self.note_change(path);
        Ok(())
    }

    fn note_change(&mut self, path: &Path) {
        let is_source = |(directory, _): &(&str, _)| path.starts_with(directory);
        let generator = SOURCES
            .into_iter()
            .find(is_source)
            .or(is_library(path).then_some(SOURCES[0]));
        self.generators.extend(generator.map(|(_, program)| program));
    }

    /// Updates the lists that are generated from the copied files.
    pub(super) fn generate(&mut self) {
        for program in std::mem::take(&mut self.generators) {
            if let Err(error) = run(&[program]) {
                tracing::warn!("after copying files that the PBX uses: {error:#}");
            }
        }
    }

    pub(super) fn read(&self, path: &Path) -> Result<UsedCopy> {
        ensure!(self.record.entries.contains_key(path), "the PBX does not use it");
        Ok(self.disk.read(path)?)
    }

    /// Accepts the differences that status shows, and renews the limits on the copies.
    pub(super) fn clear(&mut self, is_active: bool) {
        for (path, (difference, from_ms)) in &self.differences {
            if *from_ms <= boottime_ms() && (is_active || *difference == Difference::Differs) {
                self.record.accept(path, is_active);
            }
        }
        self.record.created_files = 0;
        self.record.created_bytes = 0;
        self.failures.clear();
    }

    fn difference(&self, path: &Path, entry: &Entry) -> Option<Difference> {
        match self.verdict(path, entry) {
            Verdict::Equal => {
                let user = entry.missing_members().find(|user| self.users.contains(*user))?;
                Some(Difference::LacksMember {
                    user: user.clone(),
                    group: entry.wanted.group.clone(),
                })
            }
            Verdict::OtherVersion => None,
            Verdict::Differs => Some(Difference::Differs),
            Verdict::LacksPackage => {
                // Several packages may share a directory, so a packaged path in it names the right one.
                let later = self.record.entries.range(path.to_owned()..).skip(1);
                let mut below = later.take_while(|(other, _)| other.starts_with(path));
                let is_named_below = below.any(|(_, entry)| !entry.wanted.package.is_empty());
                (!is_named_below).then(|| Difference::LacksPackage(entry.wanted.package.clone()))
            }
            Verdict::Copy if self.must_wait(path, None) => None,
            Verdict::Copy => {
                let why = self
                    .failures
                    .get(path)
                    .map_or("it waits for other copies", |(why, _)| why);
                Some(Difference::NotCopied(why.to_owned()))
            }
        }
    }

    /// Returns the problems of this node. With `is_urgent`, each difference is reported at once.
    pub(super) fn problems(&mut self, is_active: bool, is_urgent: bool) -> Vec<Problem> {
        let now_ms = boottime_ms();
        let earlier = std::mem::take(&mut self.differences);
        for (path, entry) in &self.record.entries {
            if let Some(difference) = self.difference(path, entry) {
                let from_ms = earlier
                    .get(path)
                    .map_or(now_ms + REPORT_AFTER_MS, |(_, from_ms)| *from_ms);
                let from_ms = if is_urgent { now_ms } else { from_ms };
                self.differences.insert(path.clone(), (difference, from_ms));
            }
        }
        let shown = self.differences.iter().filter(|(_, (_, from_ms))| *from_ms <= now_ms);
        let mut problems = report::problems(shown.map(|(path, (difference, _))| (path, difference)), is_active);
        problems.extend(report::full_record(&self.record).filter(|_| is_active));
        problems
    }

    /// Returns the paths that `holdfast pbx sync` could make equal.
    pub(super) fn differing(&self) -> impl Iterator<Item = &PathBuf> {
        let all = self.differences.iter();
        all.filter(|(_, (difference, _))| *difference == Difference::Differs)
            .map(|(path, _)| path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_could_not_be_stored_is_stored_by_the_next_round() {
        let top = tempfile::tempdir().unwrap();
        let directory = top.path().join("store");
        let mut replica = Replica::load(&directory);
        replica.save(&directory);
        replica.record.created_files = 7;
        replica.save(&directory);
        std::fs::create_dir(&directory).unwrap();
        replica.save(&directory);
        assert_eq!(Replica::load(&directory).record.created_files, 7);
    }
}
