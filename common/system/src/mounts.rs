//! Reads the kernel's mount table. That sends no request to any file system, so it cannot hang.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use crate::safe_path::unless_missing;

const DRBD_MAJOR: u32 = 147;
/// These file systems keep nothing through a reboot, are shared between servers, or are Holdfast's own.
const NOT_LOCAL: [&str; 19] = [
    "9p",
    "autofs",
    "bpf",
    "ceph",
    "cgroup",
    "cifs",
    "devtmpfs",
    "fuse.",
    "fuseblk.",
    "gfs2",
    "hugetlbfs",
    "mqueue",
    "nfs",
    "ocfs2",
    "proc",
    "ramfs",
    "smb",
    "sysfs",
    "tmpfs",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// The ids of the mount and of its parent mount.
    pub id: u64,
    pub parent: u64,
    /// The major and minor numbers of the device.
    pub major: u32,
    pub minor: u32,
    /// The directory of the file system that is mounted at `point`.
    pub root: PathBuf,
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    pub source: String,
}

impl Mount {
    /// Parses a line of the form `36 35 98:0 /root /point options [tags...] - type source options`.
    pub fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let mut text = || std::str::from_utf8(fields.next()?).ok();
        let (id, parent) = (text()?.parse().ok()?, text()?.parse().ok()?);
        let (major, minor) = text()?.split_once(':')?;
        let (root, point) = (unescape(fields.next()?), unescape(fields.next()?));
        let mut rest = fields.skip_while(|field| *field != b"-").skip(1);
        let mut name = || Some(unescape(rest.next()?).to_string_lossy().into_owned());
        Some(Self {
            id,
            parent,
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
            root,
            point,
            kind: name()?,
            source: name()?,
        })
    }

    /// Returns false for a bind mount of a subdirectory.
    pub fn is_whole(&self) -> bool {
        self.root == Path::new("/")
    }

    pub fn is_holdfast(&self) -> bool {
        self.kind.ends_with(".holdfast")
    }

    /// Returns true if the files last, and only this server has them.
    pub fn is_local(&self) -> bool {
        !NOT_LOCAL.iter().any(|kind| self.kind.starts_with(kind))
    }

    /// Returns the device number in the kernel's own encoding, which also names a FUSE connection in /sys.
    pub fn device(&self) -> u32 {
        self.major << 20 | self.minor
    }

    pub fn is_drbd(&self) -> bool {
        self.major == DRBD_MAJOR
    }

    /// Returns the location that appears at the mount point.
    pub fn top(&self) -> Location {
        Location(self.device(), self.root.clone())
    }

    /// Returns the location of a path in this mount, or `None` if the path is not below the mount point.
    pub fn locate(&self, path: &Path) -> Option<Location> {
        let below = path.strip_prefix(&self.point).ok()?;
        Some(Location(self.device(), self.root.join(below)))
    }

    /// Returns the path at which this mount shows a location, if it does.
    pub fn path_of(&self, location: &Location) -> Option<PathBuf> {
        let below = location.1.strip_prefix(&self.root).ok()?;
        (location.0 == self.device()).then(|| self.point.iter().chain(below).collect())
    }
}

/// A place in a file system, wherever that is mounted: the device, and the path from its root.
#[derive(Debug, PartialEq, Eq)]
pub struct Location(u32, PathBuf);

impl Location {
    pub fn contains(&self, other: &Self) -> bool {
        self.0 == other.0 && other.1.starts_with(&self.1)
    }
}

/// Returns the mounts in the order in which they were made, so that of several at one path the last is the topmost.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect()
}

/// Returns the mounts that this process sees.
pub fn own() -> io::Result<Vec<Mount>> {
    of(Path::new("/proc/self"))
}

/// Returns the mounts that the process with this directory in /proc sees.
pub fn of(process: &Path) -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(process.join("mountinfo"))?))
}

/// Returns the deepest mount that contains `path`, which must have no symbolic links.
pub fn containing<'a>(path: &Path, table: &'a [Mount]) -> Option<&'a Mount> {
    let above = table.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

/// Returns true if this process sees a mount at `path`, which must have no symbolic links.
pub fn is_point(path: &Path) -> bool {
    own().is_ok_and(|table| table.iter().any(|mount| mount.point == path))
}

/// Returns the points at which /etc/fstab or an enabled mount unit mounts something during each boot.
pub fn points_at_boot() -> io::Result<Vec<PathBuf>> {
    let text = |file: &Path| -> io::Result<String> {
        let bytes = unless_missing(std::fs::read(file))?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let mut points = Vec::from_iter(points_in_fstab(&text("/etc/fstab".as_ref())?));
    for unit in glob::glob("/etc/systemd/system/*/*.mount").expect("the pattern is valid") {
        let settings = text(&unit?)?;
        let values = settings.lines().filter_map(|line| line.split_once('='));
        let named = values.filter(|(key, _)| key.trim() == "Where");
        points.extend(named.map(|(_, point)| point.trim().into()));
    }
    points.retain(|point| point.is_absolute());
    Ok(points)
}

fn points_in_fstab(fstab: &str) -> impl Iterator<Item = PathBuf> {
    fstab
        .lines()
        .filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
            [source, point, _, options, ..] if !source.starts_with('#') => {
                let is_on_demand = |option| ["noauto", "x-systemd.automount"].contains(&option);
                (!options.split(',').any(is_on_demand)).then(|| unescape(point.as_bytes()))
            }
            _ => None,
        })
}

/// Returns where the whole hierarchy of cgroup v2 is mounted.
pub fn cgroups() -> Option<PathBuf> {
    let mut all = own().ok()?.into_iter();
    Some(all.find(|it| it.kind == "cgroup2" && it.is_whole())?.point)
}

/// The kernel writes spaces, tabs, newlines and backslashes as a backslash and three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let (mut bytes, mut rest) = (Vec::with_capacity(field.len()), field);
    while let Some((&first, tail)) = rest.split_first() {
        let is_octal = |digits: &&[u8; 3]| first == b'\\' && digits.iter().all(|it| (b'0'..b'8').contains(it));
        let digits = tail.first_chunk().filter(is_octal);
        bytes.push(digits.map_or(first, |it| it.iter().fold(0, |value, digit| value << 3 | (digit & 7))));
        rest = &tail[digits.map_or(0, |it| it.len())..];
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    #[test]
    fn a_path_may_have_any_bytes() {
        let line = b"412 29 0:58 / /srv/a\\040-\\011\\134\xff rw shared:216 master:3 - fuse.holdfast holdfast rw";
        let mount = Mount::parse(line).unwrap();
        assert_eq!(mount.point.as_os_str().as_bytes(), b"/srv/a -\t\\\xff");
        assert_eq!(
            (mount.device(), &*mount.kind, &*mount.source),
            (58, "fuse.holdfast", "holdfast")
        );
    }
}
