//! Finds, reads and rewrites the files that define a server's cron jobs and timers.
//!
//! A text here has one character for each byte of its file, so that an edit keeps any encoding as it is.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::{output, run};
use holdfast_config::{assignments, atomic_file};
use holdfast_system::directories::{entries, is_in_system};
use holdfast_system::{escape, links, mounts, transient};

const CRONTAB: &str = "etc/crontab";
pub(super) const CRON_D: &str = "etc/cron.d";
/// The directories of systemd's units. A file in an earlier one hides that in a later one.
const SYSTEMD: [&str; 4] = [
    "etc/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
/// The directories of the units that every user's own systemd reads.
const OF_ALL_USERS: [&str; 3] = ["etc/systemd/user", "usr/local/lib/systemd/user", "usr/lib/systemd/user"];
/// The directories of units below a user's home.
const OF_ONE_USER: [&str; 2] = [".config/systemd/user", ".local/share/systemd/user"];
const PERIODS: [&str; 5] = ["hourly", "daily", "weekly", "monthly", "yearly"];
const PERSONAL: [&str; 2] = ["var/spool/cron/crontabs", "var/spool/cron"];
const BYTES_MAX: u64 = 256 << 10;

pub(super) fn decode(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

pub(super) fn encode(text: &str) -> Vec<u8> {
    text.chars().map(|character| character as u8).collect()
}

pub(super) fn path_of(text: &str) -> PathBuf {
    OsString::from_vec(encode(text)).into()
}

/// Returns `None` for anything but a readable text file of a script's size.
pub(super) fn read(file: &Path) -> Option<String> {
    fs::metadata(file)
        .ok()
        .filter(|it| it.is_file() && it.len() <= BYTES_MAX)?;
    let bytes = fs::read(file).ok()?;
    (!bytes.contains(&0)).then(|| decode(&bytes))
}

/// Replaces a file's contents, and keeps its owner and mode.
pub(super) fn rewrite(file: &Path, text: &str) -> Result<()> {
    atomic_file::rewrite(file, &encode(text)).with_context(|| format!("writing {}", escape::path(file)))
}

pub(super) fn is_executable(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|found| found.mode() & 0o100 != 0)
}

pub(super) fn name_of(file: &Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Returns true for a path among the running system's units.
pub(super) fn is_unit(path: &Path) -> bool {
    unit_directories(Path::new("/")).any(|directory| path.starts_with(directory))
}

/// Returns true for a path in /etc/cron.daily or its like.
pub(super) fn is_periodic(path: &Path) -> bool {
    let mut directories = path.ancestors();
    directories.any(|it| PERIODS.iter().any(|period| it.ends_with(format!("etc/cron.{period}"))))
}

/// What a server's paths lead to.
pub(super) struct Disk {
    pub root: PathBuf,
    pub replicated: Vec<PathBuf>,
    /// The devices, and the shares, which may hang. Nothing there is looked at.
    foreign: Vec<PathBuf>,
    passwd: String,
    /// True if not even a schedule is read from those places.
    is_strict: bool,
    /// The answers of dpkg so far.
    pub packaged: RefCell<BTreeMap<PathBuf, bool>>,
}

impl Disk {
    pub(super) fn new(root: PathBuf, replicated: Vec<PathBuf>) -> Self {
        let kinds = ["autofs", "cifs", "fuse", "nfs", "smb"];
        let mut shares = mounts::own().unwrap_or_default();
        shares.retain(|mount| {
            mount.point.parent().is_some() && !mount.is_holdfast() && kinds.iter().any(|it| mount.kind.starts_with(it))
        });
        let devices = ["/dev", "/proc", "/sys"].map(PathBuf::from);
        Self {
            foreign: shares.into_iter().map(|mount| mount.point).chain(devices).collect(),
            passwd: read(&root.join("etc/passwd")).unwrap_or_default(),
            is_strict: false,
            packaged: RefCell::default(),
            root,
            replicated,
        }
    }

    /// Looks at nothing on Holdfast's own mounts from now on. A daemon that dies during a request to its own mount would
    /// wait for the answer for ever. It also makes the active node see what a standby sees.
    pub(super) fn avoid_own_mounts(&mut self) {
        let own = mounts::own()
            .unwrap_or_default()
            .into_iter()
            .filter(|mount| mount.is_holdfast());
        self.foreign
            .extend(own.map(|mount| mount.point).chain(self.replicated.clone()));
        self.is_strict = true;
    }

    fn may_open(&self, path: &Path) -> bool {
        !self.is_strict || self.is_local(path)
    }

    fn entries(&self, directory: &Path) -> Vec<PathBuf> {
        match self.may_open(directory) {
            true => entries(directory).collect(),
            false => Vec::new(),
        }
    }

    fn file(&self, path: PathBuf) -> Option<File> {
        self.may_open(&path).then(|| File::read(path))?
    }

    pub(super) fn is_replicated(&self, path: &Path) -> bool {
        self.replicated.iter().any(|directory| path.starts_with(directory))
    }

    pub(super) fn contains_replicated(&self, path: &Path) -> bool {
        self.replicated.iter().any(|directory| directory.starts_with(path))
    }

    /// Follows the symbolic links in a path until it enters a replicated directory or a share.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        let mut steps = links::trace(path, &[&self.replicated[..], &self.foreign[..]].concat());
        steps.pop().map_or_else(|| path.to_owned(), |step| step.whole)
    }

    pub(super) fn is_local(&self, path: &Path) -> bool {
        let real = self.resolve(path);
        !self.foreign.iter().any(|top| real.starts_with(top))
    }

    pub(super) fn has(&self, path: &Path) -> bool {
        self.is_local(path) && path.exists()
    }

    pub(super) fn home(&self, user: &str) -> Option<&str> {
        let account = self.passwd.lines().find(|line| line.split(':').next() == Some(user));
        account?.split(':').nth(5)
    }

    /// Returns true for a file of a package. One that the site has edited, such as /etc/cron.d/rsnapshot, is the site's.
    pub(super) fn is_packaged(&self, file: &Path) -> bool {
        let ask = || {
            if !is_in_system(file) {
                return self.is_unedited(file).unwrap_or(false);
            }
            // dpkg knows a file in /usr/lib or /usr/bin either with or without the /usr.
            let pattern = format!("*{}", file.to_string_lossy().trim_start_matches("/usr"));
            run(&["dpkg-query", "--search", &pattern]).is_ok()
        };
        *self.packaged.borrow_mut().entry(file.to_owned()).or_insert_with(ask)
    }

    /// Has dpkg compare a file with its package's checksum. Returns `None` if no package has the file.
    fn is_unedited(&self, file: &Path) -> Option<bool> {
        let path = format!("/{}", file.strip_prefix(&self.root).ok()?.to_str()?);
        let database = self.root.join("var/lib/dpkg");
        let found = output(&["dpkg-query", "--admindir", database.to_str()?, "--search", &path]).ok()?;
        // The line `PACKAGE, PACKAGE: PATH` follows any lines about diversions.
        let package = found.lines().last()?.split([',', ' ']).next()?.trim_end_matches(':');
        // Each changed file has a line such as `??5?????? c PATH`.
        let changed = output(&["dpkg", "--root", self.root.to_str()?, "--verify", package]).ok()?;
        Some(!changed.lines().any(|line| line.ends_with(&format!(" {path}"))))
    }
}

pub(super) struct File {
    pub path: PathBuf,
    pub text: String,
}

impl File {
    pub(super) fn read(path: PathBuf) -> Option<Self> {
        read(&path).map(|text| Self { path, text })
    }
}

/// Returns the files of a directory whose names count, in the order of those names.
fn files_in(disk: &Disk, directory: &Path, counts: fn(&str) -> bool) -> Vec<File> {
    let mut paths = disk.entries(directory);
    paths.retain(|path| !transient::is_name(path) && counts(&name_of(path)));
    paths.sort();
    paths.into_iter().filter_map(|path| disk.file(path)).collect()
}

/// cron and run-parts ignore a file with any other name, such as `job.disabled`.
fn is_cron_name(name: &str) -> bool {
    name.chars().all(|it| it.is_ascii_alphanumeric() || "_-".contains(it))
}

/// Something that runs on a schedule.
pub(super) enum Source {
    /// A crontab, with its owner if it is a personal one.
    Table(File, Option<String>),
    /// A script in a directory such as /etc/cron.daily.
    Script(File),
    Timer(Timer),
}

pub(super) struct Timer {
    pub name: String,
    pub service: String,
    pub is_enabled: bool,
    /// The user whose own systemd runs the timer. The name is empty if that can be any user.
    pub user: Option<String>,
    /// The timer's own file and drop-ins.
    pub schedule: Vec<File>,
    /// The file and the drop-ins of its service. There is at least one.
    pub commands: Vec<File>,
}

impl Timer {
    fn read(disk: &Disk, directories: &[PathBuf], name: String, is_enabled: bool, user: Option<&str>) -> Option<Self> {
        let schedule = unit_files(disk, directories, &name);
        let named = schedule
            .iter()
            .flat_map(|file| assignments::values(&file.text, "Unit"))
            .last();
        let service = named.map_or_else(|| name.replace(".timer", ".service"), str::to_owned);
        let commands = unit_files(disk, directories, &service);
        (!commands.is_empty()).then_some(Self {
            name,
            service,
            is_enabled,
            user: user.map(str::to_owned),
            schedule,
            commands,
        })
    }

    pub(super) fn code(&self) -> String {
        Vec::from_iter(self.commands.iter().map(|file| file.text.as_str())).join("\n")
    }
}

/// Returns the directories of units, and /lib only if it is not /usr/lib.
fn unit_directories(root: &Path) -> impl Iterator<Item = PathBuf> {
    let distinct = SYSTEMD.len() - usize::from(root.join("lib").is_symlink());
    SYSTEMD[..distinct].iter().map(|directory| root.join(directory))
}

/// Returns the site's own files of a unit, including those of its template.
fn unit_files(disk: &Disk, directories: &[PathBuf], unit: &str) -> Vec<File> {
    let template = unit.split_once('@').zip(unit.rsplit_once('.'));
    let template = template.map(|((stem, _), (_, kind))| format!("{stem}@.{kind}"));
    let is_drop_in = |name: &str| name.ends_with(".conf") && !name.starts_with("holdfast-");
    let mut found = Vec::new();
    for name in template.as_deref().into_iter().filter(|it| *it != unit).chain([unit]) {
        let mut candidates = directories.iter().map(|directory| directory.join(name));
        let first = candidates.find(|path| disk.may_open(path) && path.exists());
        found.extend(first.and_then(File::read));
        for directory in directories {
            found.extend(files_in(disk, &directory.join(format!("{name}.d")), is_drop_in));
        }
    }
    found.retain(|file| !is_in_system(&file.path) || !disk.is_packaged(&file.path));
    found
}

/// Returns a server's schedules, without Holdfast's own and without `user_timers`.
pub(super) fn sources(disk: &Disk) -> Vec<Source> {
    let root = &disk.root;
    let shared = disk
        .file(root.join(CRONTAB))
        .into_iter()
        .chain(files_in(disk, &root.join(CRON_D), is_cron_name));
    let mut found = Vec::from_iter(shared.map(|file| Source::Table(file, None)));
    let is_user = |name: &str| !name.ends_with(".before-holdfast");
    for file in PERSONAL.iter().flat_map(|it| files_in(disk, &root.join(it), is_user)) {
        let owner = name_of(&file.path);
        found.push(Source::Table(file, Some(owner)));
    }
    let scripts = PERIODS
        .iter()
        .flat_map(|period| files_in(disk, &root.join(format!("etc/cron.{period}")), is_cron_name));
    found.extend(scripts.filter(|file| is_executable(&file.path)).map(Source::Script));

    let directories = Vec::from_iter(unit_directories(root));
    found.extend(timers(disk, &directories, &[], None).into_iter().map(Source::Timer));
    found
}

/// Returns the timers that the users' own instances of systemd run.
pub(super) fn user_timers(disk: &Disk) -> Vec<Timer> {
    let shared = OF_ALL_USERS.map(|directory| disk.root.join(directory));
    let mut found = timers(disk, &shared, &[], Some(""));
    for user in disk.passwd.lines().filter_map(|line| line.split(':').next()) {
        let Some(home) = disk.home(user).map(path_of) else {
            continue;
        };
        let mut own = Vec::from(OF_ONE_USER.map(|directory| home.join(directory)));
        own.retain(|directory| disk.has(directory));
        found.extend(timers(disk, &own, &shared, Some(user)));
    }
    found
}

/// Returns the timers that `directories` have or enable. Their files may also be in the `further` directories.
fn timers(disk: &Disk, directories: &[PathBuf], further: &[PathBuf], user: Option<&str>) -> Vec<Timer> {
    let units = Vec::from_iter(directories.iter().flat_map(|directory| disk.entries(directory)));
    let wants = units.iter().filter(|path| name_of(path).ends_with(".wants"));
    let enabled = Vec::from_iter(wants.flat_map(|path| disk.entries(path)).map(|path| name_of(&path)));
    let mut names = Vec::from_iter(units.iter().map(|path| name_of(path)).chain(enabled.clone()));
    names.retain(|name| name.ends_with(".timer") && !name.ends_with("@.timer") && name != "holdfast-backup.timer");
    names.sort();
    names.dedup();
    let searched = [directories, further].concat();
    let mut found = Vec::new();
    for name in names {
        let is_enabled = enabled.contains(&name);
        found.extend(Timer::read(disk, &searched, name, is_enabled, user));
    }
    found
}
