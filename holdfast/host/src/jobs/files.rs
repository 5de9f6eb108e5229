//! Finds, reads and rewrites the files that define a server's cron jobs and timers.
//!
//! A text here has one character for each byte of its file, so that an edit keeps any encoding as it is.

use std::ffi::OsString;
use std::fs;
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_config::atomic_file;
use holdfast_system::transient;

use super::text::values;
use crate::escape;
use crate::files::entries;

pub(super) const CRONTAB: &str = "etc/crontab";
pub(super) const CRON_D: &str = "etc/cron.d";
const SYSTEMD: &str = "etc/systemd/system";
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

pub(super) struct File {
    pub path: PathBuf,
    pub text: String,
}

impl File {
    fn read(path: PathBuf) -> Option<Self> {
        read(&path).map(|text| Self { path, text })
    }
}

/// The files of a directory in the order of their names, without those that an editor or Holdfast has left.
fn files_in(directory: &Path) -> impl Iterator<Item = File> + use<> {
    let mut paths = Vec::from_iter(entries(directory));
    paths.retain(|path| !transient::is_name(path) && !name_of(path).ends_with(".before-holdfast"));
    paths.sort();
    paths.into_iter().filter_map(File::read)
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
    fn read(systemd: &Path, name: String, is_enabled: bool) -> Option<Self> {
        let schedule = unit_files(systemd, &name);
        let named = schedule.iter().flat_map(|file| values(&file.text, "Unit")).last();
        let service = named.map_or_else(|| name.replace(".timer", ".service"), str::to_owned);
        let commands = unit_files(systemd, &service);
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

/// Returns the site's own files of a unit, including those of its template.
fn unit_files(systemd: &Path, unit: &str) -> Vec<File> {
    let template = unit.split_once('@').zip(unit.rsplit_once('.'));
    let template = template.map(|((stem, _), (_, kind))| format!("{stem}@.{kind}"));
    let mut found = Vec::new();
    for name in template.as_deref().into_iter().filter(|it| *it != unit).chain([unit]) {
        found.extend(File::read(systemd.join(name)));
        let drop_ins = files_in(&systemd.join(format!("{name}.d")));
        found.extend(drop_ins.filter(|file| !name_of(&file.path).starts_with("holdfast-")));
    }
    found
}

/// Returns the schedules of the server whose root directory this is, without Holdfast's own.
pub(super) fn sources(root: &Path) -> Vec<Source> {
    let shared = File::read(root.join(CRONTAB))
        .into_iter()
        .chain(files_in(&root.join(CRON_D)));
    let mut found = Vec::from_iter(shared.map(|file| Source::Table(file, None)));
    for file in PERSONAL.iter().flat_map(|directory| files_in(&root.join(directory))) {
        let owner = name_of(&file.path);
        found.push(Source::Table(file, Some(owner)));
    }
    let scripts = PERIODS
        .iter()
        .flat_map(|period| files_in(&root.join(format!("etc/cron.{period}"))));
    found.extend(scripts.filter(|file| is_executable(&file.path)).map(Source::Script));

    let systemd = root.join(SYSTEMD);
    let wants = entries(&systemd).filter(|path| name_of(path).ends_with(".wants"));
    let enabled = Vec::from_iter(wants.flat_map(|path| entries(&path)).map(|path| name_of(&path)));
    let mut names = Vec::from_iter(entries(&systemd).map(|path| name_of(&path)).chain(enabled.clone()));
    names.retain(|name| name.ends_with(".timer") && !name.ends_with("@.timer") && name != "holdfast-backup.timer");
    names.sort();
    names.dedup();
    for name in names {
        let is_enabled = enabled.contains(&name);
        found.extend(Timer::read(&systemd, name, is_enabled).map(Source::Timer));
    }
    found
}
