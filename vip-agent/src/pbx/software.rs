//! Finds out which software this node would start, so that the daemon can compare it between the nodes.
//!
//! The `Surveyor` runs the periodic checks of this node on the ordinary runtime, and collects their results in an
//! `Inventory`. Each *survey* of the units also keeps every Compose unit's view of its file current, prepares its
//! containers, and collects the problems that would make a start fail. It hashes the paths in a unit's `compare`
//! setting, but reads nothing from the mount for that.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blake3::{Hash, Hasher};
use holdfast_config::{Config, Unit, Vip, service_files};
use holdfast_health::catalog::{Finding, Findings, Problem};
use holdfast_health::status::parity::{ComparedPath, OpenFiles};
use holdfast_proto::control::{DataVersion, Listener, RecordedImage, Software, TcpPorts};
use holdfast_system::{links, readers};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use crate::clock;
use crate::pbx::needs::{Needs, unavailable};
use crate::pbx::server::Server;
use crate::pbx::units::{Binds, ClusterView, DropIns, Runner, UnitSet, certbot, misconfigured, packages};
use crate::pbx::{listeners, ports, stale_users, used_files};

const EVERY: Duration = Duration::from_secs(5);
const HOST_EVERY: Duration = Duration::from_secs(1);

/// The digest that is reported for a path or an image that this node lacks.
pub(crate) const MISSING: &str = "missing";

/// The latest results of all checks. They are part of each report to the daemon.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Inventory {
    pub software: Vec<Software>,
    /// What each check has found last.
    faults: BTreeMap<Check, Vec<Problem>>,
    pub listeners: Vec<Listener>,
    pub tcp_ports: Option<TcpPorts>,
    /// The server's own settings, as JSON.
    pub server: String,
    pub fingerprint: String,
    pub images: Vec<RecordedImage>,
    pub versions: Vec<DataVersion>,
    /// The directories in the units' `binds` over which the replicated data is not mounted.
    pub unbound: Vec<String>,
    /// When the last survey of the units began.
    pub surveyed_unix_ms: u64,
    pub rechecked: Rechecked,
}

/// The last of the daemon's requests for a recheck that each check has answered.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Rechecked {
    units: u64,
    used_files: u64,
    /// This is `None` if there is no critical unit, whose ports could be checked.
    listeners: Option<u64>,
}

impl Rechecked {
    pub(crate) fn by_all(self) -> u64 {
        self.units.min(self.used_files).min(self.listeners.unwrap_or(u64::MAX))
    }
}

/// Each check has a task of its own, so that one that hangs delays no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    Units,
    Host,
    DropIns,
    UsedFiles,
    StaleUsers,
    /// The `check_command` of the unit with this id.
    Command(usize),
}

/// What one round has found out about a unit.
#[derive(Default)]
pub(crate) struct Surveyed {
    pub software: Vec<Software>,
    pub problems: Vec<Problem>,
    pub images: Vec<RecordedImage>,
    pub versions: Vec<DataVersion>,
    /// True if the unit is critical, and its software has another version than its data.
    pub has_other_version: bool,
    /// The limits on open files, by `UNIT` or `UNIT/SERVICE`. A container that inherits its limit has `None`.
    pub open_files: BTreeMap<String, Option<OpenFiles>>,
}

impl Inventory {
    pub(crate) fn faults(&self) -> impl Iterator<Item = Problem> {
        self.faults.values().flatten().cloned()
    }

    fn set_faults(&mut self, check: Check, faults: impl IntoIterator<Item = Problem>) {
        let known = self.faults.entry(check).or_default();
        *known = with_start_times(faults.into_iter(), known);
    }
}

/// Takes the inventory every few seconds.
pub(crate) struct Surveyor {
    vip: Option<Vip>,
    mount: PathBuf,
    config: Config,
    server: Server,
    inventory: watch::Sender<Inventory>,
    drop_ins: Arc<Mutex<DropIns>>,
    tasks: JoinSet<()>,
}

impl Surveyor {
    pub(crate) fn new(config: &Config) -> (Self, watch::Receiver<Inventory>) {
        let (inventory, receiver) = watch::channel(Inventory::default());
        let surveyor = Self {
            vip: config.vip.clone().filter(|_| !config.never_serves()),
            mount: config.mount.path.clone(),
            config: config.clone(),
            server: Server::new(config),
            inventory,
            drop_ins: Arc::default(),
            tasks: JoinSet::new(),
        };
        (surveyor, receiver)
    }

    /// Replaces the running checks with checks of these units. Must be called inside a runtime.
    pub(crate) fn follow(&mut self, units: &UnitSet) {
        let surveys = units.members.iter().map(|member| Survey {
            unit: member.config.clone(),
            runner: member.runner.clone(),
            binds: units.binds.clone(),
            mount: self.mount.clone(),
            paths: member
                .config
                .compared()
                .into_iter()
                .map(|(key, path)| TrackedPath {
                    key,
                    path,
                    digest: None,
                })
                .collect(),
        });
        let needs = Needs {
            units: units.members.iter().map(|member| member.config.clone()).collect(),
            vip: self.vip.clone(),
            mount: self.mount.clone(),
        };
        let critical: Vec<_> = units
            .members
            .iter()
            .filter(|member| member.config.critical)
            .map(|member| member.runner.clone())
            .collect();
        self.server
            .require(needs.units.iter().flat_map(|unit| unit.requires.clone()));
        // Dropping the old set aborts its tasks.
        self.tasks = JoinSet::new();
        let binds = units.binds.clone();
        let cluster = units.cluster.clone();
        self.inventory
            .send_modify(|inventory| inventory.unbound = binds.unbound());
        self.tasks.spawn(take_inventory(
            surveys.collect(),
            Arc::new(needs),
            self.server.clone(),
            binds.clone(),
            cluster.clone(),
            self.inventory.clone(),
        ));
        self.tasks
            .spawn(watch_host(binds.clone(), cluster.clone(), self.inventory.clone()));
        let report = self.reporter(Check::DropIns);
        self.tasks
            .spawn(keep_drop_ins(self.drop_ins.clone(), binds.clone(), report));
        let inventory = self.inventory.clone();
        let report = move |faults, rechecked| {
            inventory.send_modify(|inventory| {
                inventory.set_faults(Check::UsedFiles, faults);
                inventory.rechecked.used_files = rechecked;
            });
        };
        self.tasks
            .spawn(used_files::Recorder::new(&self.config, units).run(report));
        self.inventory
            .send_modify(|inventory| inventory.faults.retain(|check, _| !matches!(check, Check::Command(_))));
        for member in units
            .members
            .iter()
            .filter(|member| !member.config.check_command.is_empty())
        {
            let runner = member.runner.clone();
            let report = self.reporter(Check::Command(member.id));
            self.tasks
                .spawn(async move { runner.watch_check_command(report).await });
        }
        let inventory = self.inventory.clone();
        let report = move |found, rechecked| {
            inventory.send_modify(|inventory| {
                inventory.listeners = found;
                inventory.rechecked.listeners = rechecked;
            });
        };
        let inventory = self.inventory.clone();
        let report_ports = move |found| inventory.send_modify(|inventory| inventory.tcp_ports = found);
        let report_users = self.reporter(Check::StaleUsers);
        if critical.is_empty() {
            report(Vec::new(), None);
            report_ports(None);
            report_users(Vec::new());
        } else {
            self.tasks.spawn(ports::watch(critical.clone(), report_ports));
            self.tasks
                .spawn(stale_users::watch(binds, cluster.clone(), report_users));
            let report = move |found, rechecked| report(found, Some(rechecked));
            self.tasks.spawn(listeners::watch(critical, cluster, report));
        }
    }

    /// Returns a function that replaces this check's faults in the inventory.
    fn reporter(&self, check: Check) -> impl Fn(Vec<Problem>) + use<> {
        let inventory = self.inventory.clone();
        move |faults| inventory.send_modify(|inventory| inventory.set_faults(check, faults))
    }
}

/// Keeps the systemd drop-ins of the units' services up to date, and reports a failure as a fault.
async fn keep_drop_ins(drop_ins: Arc<Mutex<DropIns>>, binds: Arc<Binds>, report: impl Fn(Vec<Problem>)) {
    loop {
        let drop_ins = drop_ins.clone();
        let binds = binds.clone();
        let keep = move || {
            let mut drop_ins = drop_ins.lock();
            let guards_certbot = certbot::is_replicated(&binds);
            drop_ins.keep(binds.mount(), &binds.conditions(), guards_certbot).err()
        };
        match spawn_blocking(keep).await.unwrap_or_default() {
            Some(error) => report(vec![misconfigured(
                format!("the PBX's services are not enabled behind their conditions: {error:#}"),
                format!(
                    "Make {} writable, and run `systemctl daemon-reload`.",
                    service_files::DIRECTORY
                ),
            )]),
            None => report(Vec::new()),
        }
        tokio::time::sleep(HOST_EVERY).await;
    }
}

/// Keeps the binds as the role requires, and watches for package updates.
async fn watch_host(binds: Arc<Binds>, cluster: Arc<ClusterView>, sender: watch::Sender<Inventory>) {
    let mut changes = cluster.role_states();
    while !sender.is_closed() {
        let problems = binds.reconcile().await;
        let is_updating = packages::is_updating().await;
        sender.send_modify(|inventory| {
            let faults = problems.into_iter().map(|(unit, fault)| fault.about(&unit));
            let update = is_updating.then(|| Finding::Updating.into());
            inventory.set_faults(Check::Host, faults.chain(update));
            inventory.unbound = binds.unbound();
        });
        let _ = tokio::time::timeout(HOST_EVERY, changes.changed()).await;
    }
}

/// Surveys the units and reads the server's settings, every few seconds, whenever the data's recorded versions
/// change, and at the daemon's request.
async fn take_inventory(
    mut surveys: Vec<Survey>,
    needs: Arc<Needs>,
    mut server: Server,
    binds: Arc<Binds>,
    cluster: Arc<ClusterView>,
    sender: watch::Sender<Inventory>,
) {
    let mut changes = cluster.version_changes();
    let mut rechecks = cluster.rechecks();
    while !sender.is_closed() {
        let recheck = *rechecks.borrow_and_update();
        let began = clock::now().unix;
        let rounds = futures::future::join_all(surveys.iter_mut().map(Survey::round)).await;
        let needs = needs.clone();
        let mut found = spawn_blocking(move || needs.check()).await.unwrap_or_default();
        for survey in &surveys {
            if let Some(what) = survey.runner.why_unavailable().await {
                let unit = &survey.unit;
                found.faults.push(unavailable(&unit.name, what, unit.critical));
            }
        }
        let open_files = rounds.iter().flat_map(|round| round.open_files.clone()).collect();
        let mut settings = server.read(&binds, open_files).await;
        settings.compared = surveys.iter().flat_map(Survey::compared_paths).collect();
        sender.send_modify(|inventory| {
            inventory.server = serde_json::to_string(&settings).unwrap_or_default();
            let named = surveys.iter().zip(&rounds).flat_map(|(survey, round)| {
                let problems = round.problems.iter().cloned();
                problems.map(|fault| fault.about(&survey.unit.name))
            });
            inventory.software = rounds.iter().flat_map(|round| round.software.clone()).collect();
            let lacks_image = inventory
                .software
                .iter()
                .any(|item| item.required && item.digest == MISSING);
            let findings = Findings::NONE.with_if(lacks_image, Finding::ImageMissing).with_if(
                rounds.iter().any(|round| round.has_other_version),
                Finding::OtherVersion,
            );
            let faults = named.chain(found.faults).chain(findings.iter().map(Problem::from));
            inventory.set_faults(Check::Units, faults);
            inventory.images = rounds.iter().flat_map(|round| round.images.clone()).collect();
            inventory.versions = rounds.iter().flat_map(|round| round.versions.clone()).collect();
            inventory.surveyed_unix_ms = began.0;
            inventory.rechecked.units = recheck;
            inventory.fingerprint = fingerprint(&found.stamp, &inventory.software);
        });
        tokio::select! {
            () = tokio::time::sleep(EVERY) => {}
            _ = changes.changed() => {}
            _ = rechecks.changed() => {}
        }
    }
}

/// Returns a short hash of the stamp and of all digests, or an empty text while a digest is unknown.
fn fingerprint(stamp: &str, software: &[Software]) -> String {
    let digests: Vec<_> = software.iter().map(|item| item.digest.as_str()).collect();
    if digests.contains(&"") {
        return String::new();
    }
    blake3::hash(format!("{stamp}{digests:?}").as_bytes()).to_hex()[..16].to_owned()
}

/// Gives each problem the time at which a round first found it.
fn with_start_times(faults: impl Iterator<Item = Problem>, earlier: &[Problem]) -> Vec<Problem> {
    let stamp = |fault: Problem| {
        let known = earlier.iter().find(|known| known.summary == fault.summary);
        fault.since(known.map_or_else(|| clock::now().unix.0, |known| known.since))
    };
    faults.map(stamp).collect()
}

/// What is remembered about one unit between rounds.
struct Survey {
    unit: Unit,
    runner: Arc<Runner>,
    binds: Arc<Binds>,
    mount: PathBuf,
    /// The paths that must be equal on all nodes.
    paths: Vec<TrackedPath>,
}

struct TrackedPath {
    /// The name under which the nodes compare the path.
    key: String,
    path: PathBuf,
    /// The result of the last round, or `None` if that could not read the path.
    digest: Option<Digest>,
}

impl Survey {
    /// Returns the compared paths that the last round could read.
    fn compared_paths(&self) -> impl Iterator<Item = (String, ComparedPath)> {
        self.paths.iter().filter_map(|TrackedPath { path, digest, .. }| {
            let digest = digest.as_ref()?;
            let compared = ComparedPath {
                contents: format!("{:.8}", digest.contents.to_hex()),
                readers: format!("{:.8}", digest.readers.to_hex()),
            };
            Some((path.display().to_string(), compared))
        })
    }

    /// Surveys the unit once.
    async fn round(&mut self) -> Surveyed {
        let runner = self.runner.clone();
        let mut found = runner.survey_version().await;
        if let Some(compose) = runner.compose() {
            let of_compose = compose.survey().await;
            found.software = of_compose.software;
            found.images = of_compose.images;
            found.problems.extend(of_compose.problems);
            found.versions.extend(of_compose.versions);
            found.open_files = of_compose.open_files;
        }
        if let Some(limit) = runner.open_files().await {
            found.open_files.insert(self.unit.name.clone(), Some(limit));
        }
        for TrackedPath {
            key,
            path,
            digest: known,
        } in &mut self.paths
        {
            let root = path.clone();
            let mount = self.mount.clone();
            let earlier = known.take();
            // `Digest::of` refuses a path below `mount`, so this makes it refuse a replicated path too.
            let mount = if self.binds.contains(path) { path.clone() } else { mount };
            let replicated = [self.binds.replicated(), vec![self.mount.clone()]].concat();
            let digest = spawn_blocking(move || match links::leads_into(&root, &replicated) {
                true => Digest::of_link(&root).map(Some),
                false => Digest::of(&root, &mount, earlier),
            });
            let digest = digest.await;
            found.software.push(Software {
                key: key.clone(),
                name: path.display().to_string(),
                digest: match digest {
                    Ok(Ok(Some(digest))) => known.insert(digest).contents.to_string(),
                    Ok(Ok(None)) => MISSING.to_owned(),
                    _ => String::new(),
                },
                ..Software::default()
            });
        }
        let problems = spawn_blocking(move || runner.problems()).await;
        found.problems.extend(problems.unwrap_or_default());
        found
    }
}

/// The hashes of one file or directory tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digest {
    /// A hash of sizes and times. The contents are read again only when it changes.
    stamp: Hash,
    /// A hash of names, contents and link targets. It leaves out the root's own name, owners, modes and times.
    contents: Hash,
    /// A hash of who can read and run each file.
    readers: Hash,
}

impl Digest {
    /// A standby cannot see what a link into the replicated data leads to, so only the link's target counts.
    fn of_link(link: &Path) -> io::Result<Self> {
        let target = blake3::hash(fs::read_link(link)?.as_os_str().as_bytes());
        Ok(Self {
            stamp: target,
            contents: target,
            readers: target,
        })
    }

    /// Hashes the tree at `root` without the mount. `earlier` is returned if no size or time has changed since. Returns
    /// `None` if the path does not exist.
    fn of(root: &Path, mount: &Path, earlier: Option<Self>) -> io::Result<Option<Self>> {
        if root.starts_with(mount) {
            return Err(io::Error::other("only the active node can read the mount"));
        }
        if !root.try_exists()? {
            return Ok(None);
        }
        let stamp = hash_tree(root, Some(mount), hash_metadata)?;
        if let Some(earlier) = earlier.filter(|earlier| earlier.stamp == stamp) {
            return Ok(Some(earlier));
        }
        Ok(Some(Self {
            stamp,
            contents: hash_tree(root, Some(mount), hash_contents)?,
            readers: hash_tree(root, Some(mount), hash_readers)?,
        }))
    }
}

type HashEntry = fn(&mut Hasher, &Path, &Metadata) -> io::Result<()>;

/// Hashes a file or a directory tree in the order of the names. A symbolic link is followed only if it is the root.
fn hash_tree(root: &Path, skipped: Option<&Path>, hash_entry: HashEntry) -> io::Result<Hash> {
    let mut hasher = Hasher::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = if path == root {
            path.metadata()
        } else {
            path.symlink_metadata()
        }?;
        let mut entry = Hasher::new();
        hash_entry(&mut entry, &path, &metadata)?;
        let name = path.strip_prefix(root).unwrap_or(&path).as_os_str();
        hasher
            .update(name.as_bytes())
            .update(b"\0")
            .update(entry.finalize().as_bytes());
        if metadata.is_dir() {
            let children = fs::read_dir(&path)?.map(|child| Ok(child?.path()));
            let mut children = children.collect::<io::Result<Vec<_>>>()?;
            children.retain(|child| Some(child.as_path()) != skipped);
            children.sort();
            pending.extend(children);
        }
    }
    Ok(hasher.finalize())
}

fn hash_metadata(hasher: &mut Hasher, _: &Path, metadata: &Metadata) -> io::Result<()> {
    hasher
        .update(&metadata.ino().to_le_bytes())
        .update(&metadata.size().to_le_bytes());
    for time in [
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ctime(),
        metadata.ctime_nsec(),
    ] {
        hasher.update(&time.to_le_bytes());
    }
    Ok(())
}

fn hash_readers(hasher: &mut Hasher, _: &Path, metadata: &Metadata) -> io::Result<()> {
    hasher.update(readers::describe(metadata.mode(), metadata.uid(), metadata.gid()).as_bytes());
    Ok(())
}

fn hash_contents(hasher: &mut Hasher, path: &Path, metadata: &Metadata) -> io::Result<()> {
    hasher.update(&(metadata.mode() & libc::S_IFMT).to_le_bytes());
    if metadata.is_file() {
        hasher.update_reader(File::open(path)?)?;
    } else if metadata.is_symlink() {
        hasher.update(fs::read_link(path)?.as_os_str().as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::TempDir;

    use super::*;

    fn tree(files: &[(&str, &str)]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn digest(root: &Path, earlier: Option<Digest>) -> Digest {
        Digest::of(root, &root.join("mnt"), earlier).unwrap().unwrap()
    }

    #[test]
    fn only_names_and_contents_count() {
        let contents = |files| digest(tree(files).path(), None).contents;
        let original = contents(&[("a", "1"), ("zones/b", "2")]);
        assert_eq!(contents(&[("zones/b", "2"), ("a", "1"), ("mnt/c", "3")]), original);
        assert_ne!(contents(&[("a", "1"), ("zones/b", "3")]), original);
        assert_ne!(contents(&[("a", "1"), ("zones/c", "2")]), original);
        assert_ne!(contents(&[("a", "1"), ("zones/b", "2"), ("c", "")]), original);
    }

    #[test]
    fn contents_are_read_again_only_after_a_change() {
        let root = tree(&[("a", "1")]);
        let marked = Digest {
            contents: blake3::hash(b"not read again"),
            ..digest(root.path(), None)
        };
        assert_eq!(digest(root.path(), Some(marked)), marked);
        fs::write(root.path().join("a"), "22").unwrap();
        assert_eq!(digest(root.path(), Some(marked)), digest(root.path(), None));
    }

    #[test]
    fn a_file_that_becomes_private_has_the_same_contents_and_other_readers() {
        let root = tree(&[("key", "1")]);
        let set_mode = |mode| {
            let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode);
            fs::set_permissions(root.path().join("key"), permissions).unwrap();
            digest(root.path(), None)
        };
        let public = set_mode(0o644);
        let private = set_mode(0o600);
        assert_eq!(public.contents, private.contents);
        assert_ne!(public.readers, private.readers);
    }

    #[test]
    fn links_and_pipes_in_a_tree_are_not_opened() {
        let root = tree(&[]);
        symlink(".", root.path().join("loop")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, root.path().join("pipe"), rustix::fs::Mode::RUSR).unwrap();
        let before = digest(root.path(), None).contents;
        fs::remove_file(root.path().join("loop")).unwrap();
        symlink("nowhere", root.path().join("loop")).unwrap();
        assert_ne!(digest(root.path(), None).contents, before);
    }

    #[test]
    fn an_absent_path_is_missing_and_one_on_the_mount_is_unknown() {
        let root = tree(&[("mnt/a", "1")]);
        let mount = root.path().join("mnt");
        assert_eq!(Digest::of(&root.path().join("absent"), &mount, None).unwrap(), None);
        assert!(Digest::of(&mount.join("a"), &mount, None).is_err());
    }
}
