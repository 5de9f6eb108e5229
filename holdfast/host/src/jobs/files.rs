//! Finds, reads and rewrites the files that define a server's cron jobs and timers.
//!
//! A text here has one character for each byte of its file, so that an edit keeps any encoding as it is.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_config::atomic_file;
use holdfast_system::{escape, links, mounts, transient};

use super::text::values;
use crate::files::entries;
use crate::run;

pub(super) const CRONTAB: &str = "etc/crontab";
pub(super) const CRON_D: &str = "etc/cron.d";
/// The directories of systemd's units. A file in an earlier one hides that in a later one.
const SYSTEMD: [&str; 4] = [
    "etc/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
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
    let mut bytes = Vec::new();
    fs::metadata(file)
        .ok()
        .filter(|it| it.is_file() && it.len() <= BYTES_MAX)?;
    fs::File::open(file).ok()?.read_to_end(&mut bytes).ok()?;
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

/// Returns true for a path in the directories that are meant for packages.
pub(super) fn is_in_system(path: &Path) -> bool {
    let is_below = |top: &&str| path.starts_with(top);
    ["/bin", "/lib", "/sbin", "/usr"].iter().any(is_below) && !is_below(&"/usr/local")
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
    /// The answers of dpkg so far.
    packaged: RefCell<BTreeMap<PathBuf, bool>>,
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
            packaged: RefCell::default(),
            root,
            replicated,
        }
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

    /// /etc/crontab comes from a package, but is there to be edited.
    pub(super) fn is_packaged(&self, file: &Path) -> bool {
        let ask = || {
            // dpkg knows a file in /usr/lib or /usr/bin either with or without the /usr.
            let path = file.to_string_lossy();
            let pattern = match is_in_system(file) {
                true => format!("*{}", path.trim_start_matches("/usr")),
                false => path.into_owned(),
            };
            file != self.root.join(CRONTAB) && run(&["dpkg-query", "--search", &pattern]).is_ok()
        };
        *self.packaged.borrow_mut().entry(file.to_owned()).or_insert_with(ask)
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
fn files_in(directory: &Path, counts: fn(&str) -> bool) -> impl Iterator<Item = File> + use<> {
    let mut paths = Vec::from_iter(entries(directory));
    paths.retain(|path| !transient::is_name(path) && counts(&name_of(path)));
    paths.sort();
    paths.into_iter().filter_map(File::read)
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
    /// The timer's own file and drop-ins.
    pub schedule: Vec<File>,
    /// The file and the drop-ins of its service. There is at least one.
    pub commands: Vec<File>,
}

impl Timer {
    fn read(disk: &Disk, name: String, is_enabled: bool) -> Option<Self> {
        let schedule = unit_files(disk, &name);
        let named = schedule.iter().flat_map(|file| values(&file.text, "Unit")).last();
        let service = named.map_or_else(|| name.replace(".timer", ".service"), str::to_owned);
        let commands = unit_files(disk, &service);
        (!commands.is_empty()).then_some(Self {
            name,
            service,
            is_enabled,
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
fn unit_files(disk: &Disk, unit: &str) -> Vec<File> {
    let template = unit.split_once('@').zip(unit.rsplit_once('.'));
    let template = template.map(|((stem, _), (_, kind))| format!("{stem}@.{kind}"));
    let is_drop_in = |name: &str| name.ends_with(".conf") && !name.starts_with("holdfast-");
    let mut found = Vec::new();
    for name in template.as_deref().into_iter().filter(|it| *it != unit).chain([unit]) {
        let mut candidates = unit_directories(&disk.root).map(|directory| directory.join(name));
        found.extend(candidates.find(|path| path.exists()).and_then(File::read));
        for directory in unit_directories(&disk.root) {
            found.extend(files_in(&directory.join(format!("{name}.d")), is_drop_in));
        }
    }
    found.retain(|file| !is_in_system(&file.path) || !disk.is_packaged(&file.path));
    found
}

/// Returns a server's schedules, without Holdfast's own.
pub(super) fn sources(disk: &Disk) -> Vec<Source> {
    let root = &disk.root;
    let shared = File::read(root.join(CRONTAB))
        .into_iter()
        .chain(files_in(&root.join(CRON_D), is_cron_name));
    let mut found = Vec::from_iter(shared.map(|file| Source::Table(file, None)));
    let is_user = |name: &str| !name.ends_with(".before-holdfast");
    for file in PERSONAL.iter().flat_map(|it| files_in(&root.join(it), is_user)) {
        let owner = name_of(&file.path);
        found.push(Source::Table(file, Some(owner)));
    }
    let scripts = PERIODS
        .iter()
        .flat_map(|period| files_in(&root.join(format!("etc/cron.{period}")), is_cron_name));
    found.extend(scripts.filter(|file| is_executable(&file.path)).map(Source::Script));

    let units = Vec::from_iter(unit_directories(root).flat_map(|directory| entries(&directory)));
    let wants = units.iter().filter(|path| name_of(path).ends_with(".wants"));
    let enabled = Vec::from_iter(wants.flat_map(|path| entries(path)).map(|path| name_of(&path)));
    let mut names = Vec::from_iter(units.iter().map(|path| name_of(path)).chain(enabled.clone()));
    names.retain(|name| name.ends_with(".timer") && !name.ends_with("@.timer") && name != "holdfast-backup.timer");
    names.sort();
    names.dedup();
    for name in names {
        let is_enabled = enabled.contains(&name);
        found.extend(Timer::read(disk, name, is_enabled).map(Source::Timer));
    }
    found
}
