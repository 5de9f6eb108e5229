//! One pass of an import, which makes the target equal to the source.
//!
//! One thread walks the directories, removes from the target what the source does not have, and queues the files for
//! several worker threads. The directories get their own attributes at the end, because each new entry changes their
//! times. A final pass then checks that nothing in the source has changed since it began.

use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use crossbeam_channel::{Receiver, Sender, after, bounded};
use holdfast_cluster::terminal::progress;
use holdfast_health::status::words::bytes as amount;
use holdfast_system::clock::Clock;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, TooDeep, Walk, is_too_deep};
use parking_lot::Mutex;

use super::inode::INCOMPLETE;
use super::progress::Progress;
use super::report::{Report, add};
use super::{VOLUME, attributes};

/// The number of threads that copy files. Each waits for the network most of the time.
const WORKERS: usize = 8;

/// File times come from a coarse clock, so the time of a change may be earlier than the change, by less than this.
const TICK: Duration = Duration::from_millis(20);

/// How far a change time may be in the future and still be believed. A source on a network file system may get its
/// times from another machine's clock.
const AHEAD_MS: i64 = 10_000;

/// `mkfs.ext4` creates this directory, which is not part of the data.
pub(super) const LOST_FOUND: &str = "lost+found";

/// What a pass is asked to do.
pub(super) struct Plan<'a> {
    pub(super) source: &'a RootedPath,
    pub(super) into: &'a RootedPath,
    /// True for the final pass, which checks that the source has not changed.
    pub(super) last: bool,
    /// True if files are compared by hash even if their size and time agree.
    pub(super) thorough: bool,
    /// True if the import may finish without the files that cannot be read.
    pub(super) accept: bool,
    pub(super) exclusions: &'a Exclusions<'a>,
    /// The directories that are imported together with this one.
    pub(super) others: &'a [PathBuf],
}

impl<'a> Plan<'a> {
    /// Returns the plan of a final pass that accepts no losses.
    pub(super) fn new(source: &'a RootedPath, into: &'a RootedPath, exclusions: &'a Exclusions<'a>) -> Self {
        Self {
            source,
            into,
            last: true,
            thorough: false,
            accept: false,
            exclusions,
            others: &[],
        }
    }
}

/// A function that takes a file out of the target.
pub(crate) type Removal<'a> = &'a (dyn Fn(&RootedPath) -> io::Result<()> + Sync);

/// What a pass must leave alone in the target. The paths are relative to the target.
#[derive(Default)]
pub struct Exclusions<'a> {
    /// These are neither removed nor written.
    pub paths: HashSet<PathBuf>,
    /// These directories keep their owner and mode.
    pub attributes: HashSet<PathBuf>,
    /// This is called instead of deleting a file.
    pub removal: Option<Removal<'a>>,
    pub too_deep: DeepPaths,
}

/// What a pass does with the paths of the source that are too deep. An earlier copy of one that is left out stays.
#[derive(Clone, Copy, Default, PartialEq)]
pub enum DeepPaths {
    /// They are left out, and each of their directories is a problem.
    #[default]
    Refused,
    /// The operator has agreed to go on without them.
    Skipped,
    /// They are copied. This is for the download of a backup, whose paths the kernel has limited already.
    Copied,
}

/// An inode that is not a directory, for a worker to import. `meta` is from when its directory was read.
pub(super) struct Job {
    pub(super) from: RootedPath,
    pub(super) to: RootedPath,
    pub(super) meta: Metadata,
}

pub(super) struct Pass<'a> {
    pub(super) plan: &'a Plan<'a>,
    pub(super) report: Report,
    pub(super) progress: Progress,
    /// The recently written files whose copies get their times only at the end of a final pass.
    pub(super) recent: Mutex<Vec<(RootedPath, Metadata)>>,
    /// The path and the error that have ended the pass early.
    ended: OnceLock<(PathBuf, io::Error)>,
}

/// Returns the start time of a pass. Changes before the call have change times up to it, and those after the call have
/// later ones, because this waits for the clock of file times to advance.
///
/// If the source's file system counts in seconds, changes in the same second count as earlier ones.
fn start_time_ms() -> i64 {
    let now_ms = wall_ms();
    after(TICK).recv().ok();
    now_ms
}

/// Runs one pass. Returns its report, and the error that has ended it early, if any. The outer error means that it did
/// not begin.
pub(super) fn run(plan: &Plan<'_>) -> anyhow::Result<(Report, anyhow::Result<()>)> {
    let top = plan.source.metadata();
    let top = top.with_context(|| format!("opening {}", escape::path(plan.source.path())))?;
    let began_ms = start_time_ms();
    let Size { bytes, inodes, .. } = measure(plan.source);
    check_room(plan, bytes)?;
    let pass = Pass::new(plan, Progress::new(bytes, inodes));

    // Walk the source on this thread, while the workers copy the files.
    let (jobs, queue) = bounded(4 * WORKERS);
    let directories = thread::scope(|threads| {
        for _ in 0..WORKERS {
            let queue = queue.clone();
            let pass = &pass;
            threads.spawn(move || pass.work(&queue));
        }
        drop(queue);
        let walked = pass.walk(&jobs, top);
        drop(jobs);
        walked
    });
    let outcome = directories.and_then(|directories| {
        // All entries exist now, so the directories can get their attributes, each before its parent.
        for (from, to) in directories.iter().rev() {
            pass.directory_attributes(from, to);
        }
        if plan.last && !pass.has_ended() {
            pass.report_changes_since(began_ms)?;
            if pass.report.is_whole(plan.accept) {
                pass.set_postponed_times();
            }
        }
        Ok(())
    });
    progress::clear();
    let outcome = match pass.ended.into_inner() {
        None => outcome,
        Some((path, error)) => {
            let advice = advice(&error);
            Err(anyhow::Error::new(error).context(format!("{}: {advice}", escape::path(&path))))
        }
    };
    Ok((pass.report, outcome))
}

fn advice(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::ENOSPC) => {
            "the store is full. Free some space (`holdfast status` shows each node's) and repeat the command to resume"
        }
        Some(libc::EAGAIN | libc::EIO | libc::ENOTCONN | libc::ECONNABORTED | libc::EROFS) => {
            "this node stopped being active during the import. Run `holdfast switchover --to` with the node that has \
             the source, and repeat the command there to resume"
        }
        _ => "fix the error and repeat the command to resume",
    }
}

/// The size of a source, without the paths that are too deep.
#[derive(Default)]
pub struct Size {
    /// The space that it takes on its disk.
    pub bytes: u64,
    pub(crate) inodes: u64,
    pub too_deep: Option<TooDeep>,
}

/// Measures a directory that has been opened as a root. Errors are ignored, because the pass itself reports what cannot
/// be read.
pub fn measure(source: &RootedPath) -> Size {
    let mut size = Size::default();
    let mut linked = HashSet::new();
    let mut walk = Walk::default();
    walk.enter(source).ok();
    while let Some(entry) = walk.next() {
        let Ok((path, _)) = entry else { continue };
        if is_too_deep(path.relative()) {
            size.too_deep.get_or_insert_with(|| TooDeep::at(&path.path()));
            continue;
        }
        let Ok(meta) = path.metadata() else { continue };
        size.inodes += 1;
        if meta.is_dir() {
            walk.enter(&path).ok();
        } else if meta.is_file() && (meta.nlink() == 1 || linked.insert((meta.dev(), meta.ino()))) {
            size.bytes += meta.len().min(meta.blocks() * 512);
        }
        if size.inodes.is_multiple_of(4096) {
            progress::show(
                0,
                0,
                format!("scanning: {} inodes, {}", size.inodes, amount(size.bytes)),
            );
        }
    }
    size
}

/// Fails if an empty target has no room for the source. A target with files is not checked, because the pass replaces
/// what is there.
fn check_room(plan: &Plan<'_>, bytes: u64) -> anyhow::Result<()> {
    let source = escape::path(plan.source.path());
    let into = escape::path(plan.into.path());
    let empty = plan
        .into
        .is_empty_except(&[])
        .with_context(|| format!("reading {into}"))?;
    let space = plan
        .into
        .open_directory()
        .and_then(|directory| Ok(rustix::fs::fstatvfs(directory)?));
    let space = space.with_context(|| format!("reading the free space of {into}"))?;
    let free = space.f_bavail * space.f_frsize;
    if empty && free < bytes {
        bail!(
            "{source} holds {}, but only {} is free in {into}; nothing was imported",
            amount(bytes),
            amount(free)
        );
    }
    Ok(())
}

pub(super) fn same_kind(one: &Metadata, other: &Metadata) -> bool {
    one.mode() & libc::S_IFMT == other.mode() & libc::S_IFMT
}

/// Fails if `to` is marked as the copy of a volume. The caller has found nothing mounted on its source, and would
/// otherwise take the volume's files for deleted.
fn ensure_not_volume(to: &RootedPath) -> io::Result<()> {
    if to.node()?.attribute(VOLUME)?.is_none() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the source of {} was a mount point in an earlier pass, but nothing is mounted there now. Mount it and \
         repeat the command. If it should be empty or removed, run `setfattr -x {VOLUME} {0}`",
        escape::path(to.path())
    )))
}

fn mount_point_error(path: &RootedPath) -> io::Error {
    io::Error::other(format!(
        "another file system is mounted on {}; unmount it",
        escape::path(path.path())
    ))
}

impl<'a> Pass<'a> {
    fn new(plan: &'a Plan<'a>, progress: Progress) -> Self {
        Self {
            plan,
            report: Report::default(),
            progress,
            recent: Mutex::default(),
            ended: OnceLock::new(),
        }
    }

    /// Ends the pass because of an error of the target that all other files would get too.
    pub(super) fn abort(&self, path: &RootedPath, error: impl Into<io::Error>) {
        // Only the first error is kept.
        let _ = self.ended.set((path.path(), error.into()));
    }

    /// Removes a file or a tree. It fails at another file system, and at the copy of a volume that is not mounted now.
    pub(super) fn remove(&self, path: &RootedPath, there: &Metadata) -> io::Result<()> {
        if !there.is_dir() {
            return self.plan.exclusions.removal.unwrap_or(&RootedPath::remove_file)(path);
        }
        ensure_not_volume(path)?;
        for entry in path.entries()? {
            let inside = path.join(entry?.0);
            if let Some(meta) = inside.find()? {
                if is_too_deep(inside.relative()) {
                    return Err(io::Error::other(TooDeep::at(&inside.path())));
                }
                if meta.dev() != there.dev() {
                    return Err(mount_point_error(&inside));
                }
                self.remove(&inside, &meta)?;
            }
        }
        path.remove_directory()
    }

    /// Creates a directory, or prepares an existing one. It is closed to other users until it gets its attributes.
    fn make_directory(&self, to: &RootedPath, source: &Metadata) -> io::Result<()> {
        if to.create_directory()? || self.plan.exclusions.attributes.contains(to.relative()) {
            return Ok(());
        }
        attributes::restrict(to, source)
    }

    fn leaves_out(&self, path: &RootedPath) -> bool {
        self.plan.exclusions.too_deep != DeepPaths::Copied && is_too_deep(path.relative())
    }

    fn has_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    fn work(&self, jobs: &Receiver<Job>) {
        // The queue is drained even after a failure, because the walker may be waiting for room in it.
        for job in jobs {
            if !self.has_ended() {
                self.import_file(&job);
            }
        }
    }

    /// Walks the source, creates the directories in the target and queues the files. Returns the source and the copy of
    /// each directory, with every parent before its children.
    fn walk(&self, jobs: &Sender<Job>, top: Metadata) -> anyhow::Result<Vec<(RootedPath, RootedPath)>> {
        let mut directories = Vec::new();
        let source = self.plan.source.path();
        let into = self.plan.into;
        let unreadable = |path: &Path| format!("reading the attributes of {}", escape::path(path));
        let now = fs::metadata(&source).with_context(|| unreadable(&source))?;
        if (now.dev(), now.ino()) != (top.dev(), top.ino()) {
            bail!(
                "{} is no longer the same directory; check whether it was unmounted. Nothing was changed",
                escape::path(source)
            );
        }
        let own_device = into.metadata().with_context(|| unreadable(&into.path()))?.dev();
        // The target is not always the mount: `holdfast leave` also copies a directory that has stayed local, within
        // one file system.
        let is_into_mount = rustix::fs::fstatfs(into.open_directory()?)?.f_type == libc::FUSE_SUPER_MAGIC;
        if let Err(error) = self.make_directory(into, &top) {
            self.abort(into, error);
        }
        let mut pending = vec![(self.plan.source.clone(), into.clone(), top)];
        // The copy of the first name of each source inode that has hard links, by device and inode number.
        let mut first_names: HashMap<(u64, u64), RootedPath> = HashMap::new();
        // For each inode of the target that has hard links, the source inode whose copy it is. See `prune`.
        let mut claims = HashMap::new();
        while let Some((from, to, listed)) = pending.pop() {
            if self.has_ended() {
                break;
            }
            if listed.dev() == own_device && is_into_mount {
                bail!(
                    "{} is the Holdfast mount under another name and cannot be part of the source",
                    escape::path(from.path())
                );
            }
            let entries = match self.entries(&from, &listed) {
                Ok(Some(entries)) => entries,
                Ok(None) => {
                    self.report.changing(&from);
                    continue;
                }
                Err(error) => {
                    self.report.problem(&from, &format!("cannot be read: {error}"));
                    continue;
                }
            };
            if let Err(error) = self.prune(&to, &entries, own_device, &mut claims) {
                self.abort(&to, error);
                break;
            }
            for (name, meta) in entries {
                let Some(meta) = meta else { continue };
                let (from, to) = (from.join(&name), to.join(&name));
                if self.plan.exclusions.paths.contains(to.relative()) {
                    continue;
                }
                if meta.is_dir() {
                    if let Err(error) = self.make_directory(&to, &meta) {
                        self.abort(&to, error);
                        break;
                    }
                    self.track_volume(&from, &to, meta.dev() != listed.dev())?;
                    pending.push((from, to, meta));
                    continue;
                }
                let linked = (meta.nlink() > 1).then(|| (meta.dev(), meta.ino()));
                if let Some(first) = linked.and_then(|inode| first_names.get(&inode)) {
                    if let Err(error) = self.link(first, &to, &meta) {
                        self.handle_target_error(&from, &to, error);
                    }
                    self.progress.inode(&from);
                    continue;
                }
                let job = Job { from, to, meta };
                if let Some(inode) = linked {
                    // This file is not queued, because it must exist before its other names are linked to it.
                    self.import_file(&job);
                    first_names.insert(inode, job.to);
                } else if jobs.send(job).is_err() {
                    break;
                }
            }
            directories.push((from, to));
        }
        Ok(directories)
    }

    /// Marks the copy of a directory on which a volume is mounted. It fails if one was mounted there in an earlier pass
    /// and is not now, because all its files would seem to have been deleted.
    fn track_volume(&self, from: &RootedPath, to: &RootedPath, is_mounted: bool) -> anyhow::Result<()> {
        let context = || format!("marking {}", escape::path(to.path()));
        if is_mounted {
            self.report.note(
                from,
                "another file system is mounted here; its contents are imported too",
            );
            self.report.volume(to);
            return to
                .node()
                .and_then(|node| node.set_attribute(VOLUME, b""))
                .with_context(context);
        }
        Ok(ensure_not_volume(to)?)
    }

    /// Lists a directory of the source. An entry's metadata is `None` if it cannot be read or is too deep. Returns `None`
    /// if another directory has taken the name since `listed` was read.
    fn entries(
        &self,
        directory: &RootedPath,
        listed: &Metadata,
    ) -> io::Result<Option<HashMap<OsString, Option<Metadata>>>> {
        let inside = directory.to_root()?;
        let current = inside.metadata()?;
        if (current.dev(), current.ino()) != (listed.dev(), listed.ino()) {
            return Ok(None);
        }
        let mut found = HashMap::new();
        let mut has_left_out = false;
        for entry in inside.entries()? {
            let (name, _) = entry?;
            if directory.parent().is_none() && name == LOST_FOUND {
                self.report.note(
                    &directory.join(name),
                    "skipped, because it belongs to the old file system",
                );
                continue;
            }
            if self.leaves_out(&directory.join(&name)) {
                has_left_out = true;
                found.insert(name, None);
                continue;
            }
            match inside.join(&name).metadata() {
                Ok(meta) => drop(found.insert(name, Some(meta))),
                // The entry was removed after the listing.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    self.report
                        .problem(&directory.join(&name), &format!("cannot read its attributes: {error}"));
                    found.insert(name, None);
                }
            }
        }
        if has_left_out && self.plan.exclusions.too_deep == DeepPaths::Refused {
            self.report.problem(directory, &TooDeep::reason());
        }
        Ok(Some(found))
    }

    /// Reports everything in the source that has changed since the pass began, because its copy may be outdated.
    fn report_changes_since(&self, began_ms: i64) -> anyhow::Result<()> {
        let check_change_time = |path: &RootedPath| {
            let Ok(meta) = path.metadata() else { return };
            let seconds_ms = meta.ctime().saturating_mul(1000);
            let changed_ms = seconds_ms.saturating_add(meta.ctime_nsec() / 1_000_000);
            // A time this far in the future cannot be from a change during the pass. The clock may have been set back.
            if changed_ms > wall_ms() + AHEAD_MS {
                self.report.note(
                    path,
                    "its change time is in the future, so it is treated as unchanged; check the clock",
                );
            } else if changed_ms > began_ms {
                self.report.changing(path);
            }
        };
        check_change_time(self.plan.source);
        // The pass has already reported the directories that cannot be read, and the paths that are too deep.
        let mut walk = Walk::default();
        walk.enter(self.plan.source).ok();
        while let Some(entry) = walk.next() {
            let (path, kind) = entry.with_context(|| format!("reading {}", escape::path(self.plan.source.path())))?;
            if self.leaves_out(&path) {
                continue;
            }
            check_change_time(&path);
            if kind.is_dir() {
                walk.enter(&path).ok();
            }
        }
        Ok(())
    }

    /// Removes the entries of a target directory that the source lacks, or has with another type.
    ///
    /// It also removes a name that is a hard link in the target, but whose source is a separate file, because writing
    /// to it would change the other names too. `claims` maps each such inode of the target to the first source inode
    /// that was seen for it.
    fn prune(
        &self,
        to: &RootedPath,
        wanted: &HashMap<OsString, Option<Metadata>>,
        own_device: u64,
        claims: &mut HashMap<u64, (u64, u64)>,
    ) -> io::Result<()> {
        for entry in to.entries()? {
            let (name, _) = entry?;
            let path = to.join(&name);
            if self.plan.exclusions.paths.contains(path.relative()) {
                continue;
            }
            let Some(there) = path.find()? else { continue };
            if there.dev() != own_device {
                return Err(mount_point_error(&path));
            }
            let set_aside = name.as_encoded_bytes().strip_suffix(INCOMPLETE.as_bytes());
            if set_aside.is_some_and(|of| wanted.contains_key(OsStr::from_bytes(of))) {
                self.report.note(
                    &path,
                    "kept, because it is what an earlier pass could read of that file",
                );
                continue;
            }
            let same = match wanted.get(&name) {
                // The source has this name but cannot be read, so the copy may be the only one left.
                Some(None) => continue,
                Some(Some(meta)) => Some(meta).filter(|meta| same_kind(meta, &there)),
                None => None,
            };
            let shared = same.is_some_and(|meta| {
                let inode = (meta.dev(), meta.ino());
                !there.is_dir() && there.nlink() > 1 && *claims.entry(there.ino()).or_insert(inode) != inode
            });
            if same.is_none() || shared {
                self.remove(&path, &there)?;
                add(&self.report.removed, 1);
            }
        }
        Ok(())
    }

    fn directory_attributes(&self, from: &RootedPath, to: &RootedPath) {
        if self.has_ended() || self.plan.exclusions.attributes.contains(to.relative()) {
            return;
        }
        match from.metadata() {
            Ok(state) if !state.is_dir() => self.report.changing(from),
            Ok(state) => {
                add(&self.report.directories, 1);
                self.copy_attributes(from, to, &state, wall_ms());
            }
            Err(error) if error.kind() == ErrorKind::NotFound => self.report.changing(from),
            Err(error) => self
                .report
                .problem(from, &format!("cannot read its attributes: {error}")),
        }
    }
}

pub(super) fn wall_ms() -> i64 {
    i64::try_from(Clock::read().now_unix_ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operator who stops the PBX and starts the final pass at once must not be told that something still writes.
    #[test]
    fn only_changes_after_the_start_of_a_pass_are_reported() {
        let source = tempfile::tempdir().unwrap();
        let root = RootedPath::open_root(source.path()).unwrap();
        let exclusions = Exclusions::default();
        let plan = Plan::new(&root, &root, &exclusions);
        for round in 0..20 {
            fs::write(source.path().join("file"), format!("{round}")).unwrap();
            let began_ms = start_time_ms();
            let before = Pass::new(&plan, Progress::new(0, 0));
            before.report_changes_since(began_ms).unwrap();
            assert!(
                before.report.is_whole(false),
                "round {round}: {}",
                before.report.findings(None)
            );
            fs::write(source.path().join("file"), "later").unwrap();
            let after = Pass::new(&plan, Progress::new(0, 0));
            after.report_changes_since(began_ms).unwrap();
            assert!(!after.report.is_whole(false), "round {round}");
        }
    }

    #[test]
    fn a_path_that_is_too_deep_is_named_and_the_rest_is_copied() {
        for (name, levels) in [("d".repeat(255), 20), ("d".to_owned(), 300)] {
            let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let [source, into] = directories
                .each_ref()
                .map(|top| RootedPath::open_root(top.path()).unwrap());
            fs::write(source.join("file").path(), "content").unwrap();
            let mut deepest = source.clone();
            for _ in 0..levels {
                deepest.join(&name).create_directory().unwrap();
                deepest = deepest.join(&name).to_root().unwrap();
            }
            let pass = |too_deep| {
                let exclusions = Exclusions {
                    too_deep,
                    ..Exclusions::default()
                };
                let plan = Plan::new(&source, &into, &exclusions);
                let (report, outcome) = run(&plan).unwrap();
                outcome.unwrap();
                report
            };
            let report = pass(DeepPaths::Refused);
            let findings = report.findings(None);
            assert!(!report.is_whole(false) && report.is_whole(true), "{findings}");
            assert!(
                findings.contains(&format!("/{name}: has paths of over 256 levels")),
                "{findings}"
            );
            assert_eq!(fs::read(into.join("file").path()).unwrap(), b"content");
            assert!(pass(DeepPaths::Skipped).is_whole(false));
            if levels == 300 {
                // A pass that stops does not take what an earlier one has copied for deleted.
                assert!(pass(DeepPaths::Copied).is_whole(false));
                pass(DeepPaths::Refused);
                assert!(into.join("d/".repeat(levels)).metadata().unwrap().is_dir());
            }
        }
    }
}
