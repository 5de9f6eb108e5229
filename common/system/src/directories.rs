//! Lists directories, and creates those that lead to a copy so that they are no more open than the original's.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::safe_path::RootedPath;

/// Many programs keep files directly in these directories.
const SHARED: [&str; 22] = [
    "/",
    "/etc",
    "/etc/default",
    "/home",
    "/media",
    "/mnt",
    "/opt",
    "/root",
    "/srv",
    "/usr",
    "/usr/local",
    "/usr/local/bin",
    "/usr/local/etc",
    "/usr/local/lib",
    "/usr/local/sbin",
    "/usr/local/share",
    "/usr/share",
    "/var",
    "/var/lib",
    "/var/local",
    "/var/opt",
    "/var/spool",
];
/// These, and all directories in them, belong to the server.
const SHARED_TREES: [&str; 11] = [
    "/etc/holdfast",
    "/etc/pki",
    "/etc/ssh",
    "/etc/ssl",
    "/etc/systemd",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/share/ca-certificates",
    "/usr/sbin",
];

/// Returns the paths of a directory's entries, or nothing if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Returns true for a path in the directories that are meant for packages.
pub fn is_in_system(path: &Path) -> bool {
    let is_below = |top: &&str| path.starts_with(top);
    ["/bin", "/lib", "/sbin", "/usr"].iter().any(is_below) && !is_below(&"/usr/local")
}

/// Returns true for a directory that the PBX shares with the rest of the server, so that its contents as a whole must
/// be neither replicated nor copied.
pub fn is_shared(directory: &Path) -> bool {
    let is_home = directory.parent() == Some(Path::new("/home"));
    is_home
        || SHARED.iter().any(|shared| directory == Path::new(shared))
        || SHARED_TREES.iter().any(|tree| directory.starts_with(tree))
}

/// Creates `copy` and the missing directories above it. Each gets the owner and the mode of the directory that lies as
/// far above `original`. Where that does not exist, it belongs to root and everybody may enter it.
pub fn create_like(copy: &RootedPath, original: &Path) -> io::Result<()> {
    let depth = |path: &RootedPath| path.relative().components().count();
    copy.create_directories(&mut |new| {
        let counterpart = original.ancestors().nth(depth(copy) - depth(new));
        match counterpart.map_or(Err(ErrorKind::NotFound.into()), Path::metadata) {
            Ok(found) => new.set_directory_access((found.uid(), found.gid()), found.mode()),
            Err(error) if error.kind() == ErrorKind::NotFound => new.set_directory_access((0, 0), 0o755),
            Err(error) => Err(error),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn system_directories_and_homes_are_shared() {
        for directory in ["/etc", "/etc/ssl/private", "/home/asterisk", "/usr/lib/odbc"] {
            assert!(is_shared(directory.as_ref()), "{directory}");
        }
        for directory in ["/etc/letsencrypt", "/opt/scripts", "/home/asterisk/bin"] {
            assert!(!is_shared(directory.as_ref()), "{directory}");
        }
    }

    #[test]
    fn a_private_parent_stays_private() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir_all(path("old/private/data")).unwrap();
        for (name, mode) in [("old/private", 0o700), ("old/private/data", 0o775)] {
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let copy = RootedPath::open_root(top.path()).unwrap().join("private/data");
        create_like(&copy, &path("old/private/data")).unwrap();
        let mode = |name| path(name).metadata().unwrap().mode() & 0o777;
        assert_eq!((mode("private"), mode("private/data")), (0o700, 0o775));
    }
}
