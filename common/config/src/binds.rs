//! The units' `binds`: local directories over which the active node mounts the replicated ones. vip-agent creates
//! these mounts. Both it and the daemon detach them, so that the crash of either leaves none behind.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

/// A mount whose connection was aborted answers at once. One that takes longer is alive.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// A mount of Holdfast's file system.
struct Mount {
    device: Vec<u8>,
    /// The directory of the file system that it shows.
    root: PathBuf,
    point: PathBuf,
}

/// The mounts of Holdfast's file system that no other mount covers at the same path. Reading them touches no mount.
pub struct Mounts(Vec<Mount>);

impl Mounts {
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&std::fs::read("/proc/self/mountinfo")?))
    }

    fn parse(table: &[u8]) -> Self {
        let mut mounts: Vec<Mount> = Vec::new();
        for line in table.split(|byte| *byte == b'\n') {
            let fields = Vec::from_iter(line.split(|byte| *byte == b' '));
            let [_, _, device, root, point, rest @ ..] = fields.as_slice() else {
                continue;
            };
            let point = unescape(point);
            mounts.retain(|covered| covered.point != point);
            let kind = rest.iter().skip_while(|field| **field != b"-").nth(1);
            if kind.is_some_and(|kind| kind.ends_with(b".holdfast")) {
                let (device, root) = (device.to_vec(), unescape(root));
                mounts.push(Mount { device, root, point });
            }
        }
        Self(mounts)
    }

    pub(crate) fn has_one_at(&self, directory: &Path) -> bool {
        let point = resolve_parent(directory);
        self.0.iter().any(|it| it.point == point)
    }

    /// Returns true if the directory shows its data from the file system that is mounted at `mount` now.
    pub fn is_bound(&self, directory: &Path, mount: &Path) -> bool {
        let at = |path: &Path| {
            let path = resolve_parent(path);
            self.0.iter().find(move |it| it.point == path)
        };
        at(directory)
            .zip(at(mount))
            .is_some_and(|(bind, whole)| bind.device == whole.device && bind.root == directory)
    }
}

/// The path as the kernel's mount table has it. Its last name is not touched.
pub fn resolve_parent(path: &Path) -> PathBuf {
    let parent = path.parent().and_then(|parent| parent.canonicalize().ok());
    parent
        .zip(path.file_name())
        .map_or_else(|| path.to_owned(), |(parent, name)| parent.join(name))
}

/// The kernel writes blanks, tabs, newlines and backslashes as three octal digits.
fn unescape(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut bytes = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        bytes.push(digits.iter().fold(0, |value: u8, digit| value << 3 | (digit & 7)));
        bytes.extend(rest);
    }
    OsString::from_vec(bytes).into()
}

/// Detaches each bind whose file system has ended, which brings the local directory back. A bind is known by showing its
/// own path, or by being at one of these.
pub fn detach_dead(directories: &[PathBuf]) -> io::Result<()> {
    for Mount { root, point, .. } in Mounts::read()?.0 {
        if directories.iter().chain([&root]).any(|it| resolve_parent(it) == point) && is_dead(&point) {
            detach(&point)?;
        }
    }
    Ok(())
}

/// Detaches what is bound over the directory from Holdfast's file system, if anything.
pub fn detach(directory: &Path) -> io::Result<()> {
    let point = resolve_parent(directory);
    let is_bound = || io::Result::Ok(Mounts::read()?.0.iter().any(|it| it.point == point));
    while is_bound()? {
        // The other program may have been faster.
        if let Err(error) = unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            && is_bound()?
        {
            return Err(error.into());
        }
    }
    Ok(())
}

fn is_dead(point: &Path) -> bool {
    let ((answer, answered), point) = (mpsc::channel(), point.to_owned());
    std::thread::spawn(move || answer.send(rustix::fs::statfs(&point).map(drop)));
    matches!(
        answered.recv_timeout(ANSWER_WITHIN),
        Ok(Err(Errno::NOTCONN | Errno::CONNABORTED))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_uppermost_bind_of_the_present_mount_counts() {
        let is_bound = |binds: &str| {
            let table = format!("30 1 0:50 / /srv/my\\040data rw shared:7 - fuseblk.holdfast holdfast rw\n{binds}");
            Mounts::parse(table.as_bytes()).is_bound(Path::new("/etc/pbx"), Path::new("/srv/my data"))
        };
        let bind = "31 1 0:50 /etc/pbx /etc/pbx rw - fuseblk.holdfast holdfast rw\n";
        assert!(is_bound(bind));
        assert!(!is_bound(""));
        assert!(!is_bound(&bind.replace("0:50", "0:49")));
        assert!(!is_bound(&bind.replacen("/etc/pbx", "/other", 1)));
        assert!(!is_bound(&format!(
            "{bind}32 31 8:1 / /etc/pbx rw - ext4 /dev/sda1 rw\n"
        )));
    }
}
