//! Finds out from /proc which files a process uses. No request reaches FUSE or NFS, so a mount that hangs does no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs::FromRead as _;
use procfs::process::{Stat, Status};
use rustix::fs::{AtFlags, CWD, FileType, OFlags, StatxFlags};
use rustix::process::Pid;

use crate::mounts::{self, Mount};
use crate::{directories, transient};

/// What a process does with a file. Of several uses, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    Read,
    /// It writes a log or a temporary file.
    Scratch,
    /// It has written the file and closed it.
    Written,
    /// It keeps the file open for writing, and the file is neither a log nor temporary.
    Data,
}

/// A process, as its directory in /proc. It may end at any time, and then has no files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process(pub PathBuf);

/// A file or directory that a process has open, or its working directory.
pub struct OpenFile {
    /// The link in /proc that leads to it.
    pub link: PathBuf,
    /// Its path in the process's own mount namespace.
    pub path: PathBuf,
    /// The id of its mount.
    pub mount: u64,
    /// The major and minor numbers of its device.
    pub device: (u32, u32),
    is_regular: bool,
}

impl OpenFile {
    /// Returns `None` for a socket, a pipe or a deleted file.
    fn behind(link: PathBuf) -> Option<Self> {
        let path = fs::read_link(&link).ok().filter(|it| it.is_absolute())?;
        let wanted = StatxFlags::TYPE | StatxFlags::NLINK | StatxFlags::MNT_ID;
        let found = rustix::fs::statx(CWD, &link, AtFlags::STATX_DONT_SYNC, wanted).ok()?;
        (found.stx_nlink > 0).then(|| Self {
            link,
            path,
            mount: found.stx_mnt_id,
            device: (found.stx_dev_major, found.stx_dev_minor),
            is_regular: FileType::from_raw_mode(found.stx_mode.into()) == FileType::RegularFile,
        })
    }

    /// The link's own mode tells how the file was opened.
    fn is_written(&self) -> bool {
        self.link.symlink_metadata().is_ok_and(|it| it.mode() & 0o200 != 0)
    }
}

impl Process {
    pub fn with_id(id: impl std::fmt::Display) -> Self {
        Self(format!("/proc/{id}").into())
    }

    pub fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Some(Self::with_id(entry.file_name().to_str()?.parse::<u32>().ok()?)))
    }

    pub fn id(&self) -> String {
        self.0.file_name().unwrap_or_default().display().to_string()
    }

    pub fn pid(&self) -> Option<Pid> {
        Pid::from_raw(self.id().parse().ok()?)
    }

    /// Returns the path of the process's cgroup (v2).
    pub fn cgroup(&self) -> Option<String> {
        let all = self.text("cgroup");
        all.lines().find_map(|line| Some(line.strip_prefix("0::")?.to_owned()))
    }

    /// Returns one of the process's files in /proc, or nothing if the process has ended.
    pub fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.0.join(name)).unwrap_or_default()).into_owned()
    }

    /// Returns the first 15 bytes of the program's name.
    pub fn program(&self) -> String {
        self.text("comm").trim().to_owned()
    }

    /// Reading `stat` can wait for a process that is stuck on a mount. Reading `status` cannot.
    pub fn stat(&self) -> Option<Stat> {
        Stat::from_file(self.0.join("stat")).ok()
    }

    pub fn status(&self) -> Option<Status> {
        // The parser refuses a program's name that is not UTF-8, so it gets the decoded text.
        Status::from_read(self.text("status").as_bytes()).ok()
    }

    pub fn cgroups(&self) -> Cgroups {
        Cgroups::parse(&self.text("cgroup"))
    }

    pub fn shares_mounts(&self) -> io::Result<bool> {
        Ok(fs::read_link(self.0.join("ns/mnt"))? == fs::read_link("/proc/self/ns/mnt")?)
    }

    /// Returns the links in the process's directory `fd`.
    pub fn descriptors(&self) -> impl Iterator<Item = PathBuf> + use<> {
        directories::entries(&self.0.join("fd"))
    }

    pub fn open_files(&self) -> impl Iterator<Item = OpenFile> + use<> {
        let links = self.descriptors().chain([self.0.join("cwd")]);
        links.filter_map(OpenFile::behind)
    }

    /// Returns the files on this server's own disks that the process has open. `host` is the server's mount table. A
    /// container's volumes are left out, because its compose file names them.
    pub fn local_files(&self, host: &[Mount]) -> BTreeMap<PathBuf, Use> {
        let own = match self.shares_mounts() {
            Ok(false) => mounts::of(&self.0).unwrap_or_default(),
            _ => Vec::new(),
        };
        let is_container = !own.is_empty() && self.cgroups().container().is_some();
        let is_local = |file: &OpenFile| {
            let mount = host.iter().chain(&own).find(|it| it.id == file.mount);
            mount.is_some_and(|it| it.is_local() && (!is_container || it.point == Path::new("/")))
        };
        let mut found = BTreeMap::new();
        for file in self.open_files().filter(|file| file.is_regular && is_local(file)) {
            let usage = match file.is_written() {
                false => Use::Read,
                true if self.is_transient(&file) => Use::Scratch,
                true => Use::Data,
            };
            let known = found.entry(file.path).or_insert(usage);
            *known = usage.max(*known);
        }
        found
    }

    /// Returns the program, its libraries and the other files that the process has mapped. This can wait for a process
    /// that is stuck on a mount.
    pub fn mapped_files(&self) -> BTreeSet<PathBuf> {
        let links = directories::entries(&self.0.join("map_files"));
        links.filter_map(|link| fs::read_link(link).ok()).collect()
    }

    /// A database may keep its redo log in a directory named `logs`, but does not open it for appending.
    fn is_transient(&self, file: &OpenFile) -> bool {
        let number = file.link.file_name().unwrap_or_default().display().to_string();
        let appends = || {
            let details = self.text(&format!("fdinfo/{number}"));
            let flags = details.lines().find_map(|line| line.strip_prefix("flags:"));
            let flags = flags.and_then(|it| u32::from_str_radix(it.trim(), 8).ok());
            flags.is_some_and(|it| it & OFlags::APPEND.bits() != 0)
        };
        ["1", "2"].contains(&number.as_str())
            || transient::is_place(&file.path)
            || transient::is_name(&file.path)
            || (file.path.iter().any(|name| name == "log" || name == "logs") && appends())
    }
}

/// The parts of a process's cgroup paths.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cgroups(Vec<String>);

impl Cgroups {
    /// Parses a process's file `cgroup`.
    pub fn parse(text: &str) -> Self {
        Self(text.split(['/', '\n']).map(str::to_owned).collect())
    }

    /// Returns true if the process is in or below the cgroup with this directory. Its last two names identify it.
    pub fn is_within(&self, directory: &Path) -> bool {
        let mut pairs = self.0.array_windows();
        pairs.any(|[parent, name]| {
            !parent.is_empty() && !name.is_empty() && directory.ends_with(Path::new(parent).join(name))
        })
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|group| group == name)
    }

    /// Returns the system service to which the process belongs.
    pub fn service(&self) -> Option<&str> {
        let service = self.0.iter().rfind(|group| group.ends_with(".service"))?;
        (!self.contains("user.slice") && self.container().is_none()).then_some(service)
    }

    /// Docker names a container's cgroup `ID` or `docker-ID.scope`.
    pub fn container(&self) -> Option<&str> {
        let mut names = (self.0.iter().rev()).map(|it| it.trim_start_matches("docker-").trim_end_matches(".scope"));
        names.find(|name| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

/// Returns the processes in a cgroup and in all cgroups below it, because a unit may create cgroups of its own.
pub fn members_below(directory: &Path) -> Vec<Pid> {
    let listed = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    let mut members: Vec<Pid> = listed
        .lines()
        .filter_map(|line| Pid::from_raw(line.parse().ok()?))
        .collect();
    let below = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in below.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        members.extend(members_below(&entry.path()));
    }
    members
}

/// Returns the inodes of the sockets that these processes have open.
pub fn socket_inodes(processes: &[Process]) -> BTreeSet<u64> {
    let inode = |link: PathBuf| {
        let target = fs::read_link(link).ok()?;
        target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    };
    processes
        .iter()
        .flat_map(Process::descriptors)
        .filter_map(inode)
        .collect()
}

/// Returns one of the files for each directory that has any, apart from the directories below another one.
pub fn examples(files: &BTreeSet<PathBuf>) -> Vec<&Path> {
    let mut examples = Vec::from_iter(files.iter().map(PathBuf::as_path));
    examples.sort_by_key(|file| file.parent());
    examples.dedup_by(|later, earlier| earlier.parent().is_some_and(|it| later.starts_with(it)));
    examples
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_data_that_is_open_for_writing_counts() {
        let top = tempfile::tempdir_in("/var/lib").unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir(path("logs")).unwrap();
        let _written = ["table", "index", "logs/redo", "pbx.log", "pbx.pid", "deleted"]
            .map(|it| fs::File::create(path(it)).unwrap());
        let _log = fs::File::options()
            .create(true)
            .append(true)
            .open(path("logs/full"))
            .unwrap();
        fs::remove_file(path("deleted")).unwrap();
        fs::write(path("prompt"), "").unwrap();
        let _read = fs::File::open(path("prompt")).unwrap();
        let mut all = Process::with_id("self").local_files(&mounts::own().unwrap());
        all.retain(|it, _| it.starts_with(top.path()));
        assert_eq!((all[&path("prompt")], all[&path("pbx.log")]), (Use::Read, Use::Scratch));
        all.retain(|_, usage| *usage == Use::Data);
        let found = BTreeSet::from_iter(all.into_keys());
        assert_eq!(found, ["index", "logs/redo", "table"].map(path).into());
        assert_eq!(examples(&found), [path("index")]);
    }

    #[test]
    fn a_cgroup_is_known_by_its_name_and_its_parents() {
        let groups = Cgroups::parse("1:cpu:/\n0::/agent/pbx/workers\n");
        assert!(groups.is_within("/sys/fs/cgroup/agent/pbx".as_ref()));
        assert!(!groups.is_within("/sys/fs/cgroup/other/pbx".as_ref()));
        assert!(!groups.is_within("/sys/fs/cgroup/agent/web".as_ref()));
    }
}
