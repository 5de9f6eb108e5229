//! Inspects files without accessing the replicated mount.

use std::fs::{self, File, Metadata};
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use crate::binds::{Mounts, resolve_parent};

/// The kernel's limit on symbolic links in one path.
const LINKS_MAX: usize = 40;

pub(crate) enum Lookup {
    Found(Metadata),
    Missing,
    /// The path is below the mount point, or this user may not see it.
    Unknown,
}

/// Follows the symbolic links in `path`, but stops when the path enters the mount or a bind.
pub(crate) fn look_up(path: &Path, replicated: &[PathBuf]) -> Lookup {
    let mounts = Vec::from_iter(replicated.iter().flat_map(|it| [it.clone(), resolve_parent(it)]));
    let (mut reached, mut rest, mut links) = (PathBuf::new(), path.to_owned(), 0);
    loop {
        let mut parts = rest.components();
        let Some(part) = parts.next() else { break };
        match part {
            Component::ParentDir => drop(reached.pop()),
            part => reached.push(part),
        }
        rest = parts.as_path().to_owned();
        if mounts.contains(&reached) {
            return Lookup::Unknown;
        }
        if let Ok(target) = fs::read_link(&reached) {
            links += 1;
            if links > LINKS_MAX {
                return Lookup::Missing;
            }
            reached.pop();
            rest = target.join(&rest);
        }
    }
    match fs::metadata(&reached) {
        Ok(found) => Lookup::Found(found),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Lookup::Unknown,
        Err(_) => Lookup::Missing,
    }
}

/// Returns the path itself if it exists, or else the closest ancestor that does.
pub fn existing_ancestor(path: &Path) -> &Path {
    let mut ancestors = path.ancestors();
    ancestors
        .find(|path| fs::symlink_metadata(path).is_ok())
        .unwrap_or(Path::new("/"))
}

/// Checks that `path` is a directory or can be created as one.
pub fn can_be_directory(path: &Path) -> Result<(), String> {
    let existing = existing_ancestor(path);
    let kind = match fs::metadata(existing) {
        Ok(found) if found.is_dir() => return Ok(()),
        Ok(found) => kind(&found),
        Err(_) => "a broken symbolic link",
    };
    Err(format!("expected a directory; got {existing:?}, which is {kind}"))
}

/// Returns the absolute path to which a symbolic link with these contents points, without accessing the mount.
fn leads_to(link: &Path, contents: &Path) -> PathBuf {
    let mut path = PathBuf::new();
    for part in resolve_parent(link).with_file_name(contents).components() {
        match part {
            Component::ParentDir => drop(path.pop()),
            part => path.push(part),
        }
    }
    path
}

/// Returns true if `link` is a symbolic link to its own path below the mount, such as `/var/x` to `MOUNT/var/x`. Such
/// a link serves in the place of a bind until `holdfast migrate --from-links` replaces it.
pub fn is_linked(link: &Path, mount: &Path) -> bool {
    // Unlike most calls, `readlink` asks nothing of a mount that hangs.
    fs::read_link(link).is_ok_and(|contents| leads_to(link, &contents) == crate::link_target(mount, link))
}

/// Checks that the path is a directory or can be created as one. A link into the mount is accepted too.
pub fn can_be_bound(directory: &Path, mount: &Path) -> Result<(), String> {
    // The mount table is checked first, because an access to an existing bind would block while the node is suspended.
    if Mounts::read().is_ok_and(|mounts| mounts.device_at(directory).is_some()) || is_linked(directory, mount) {
        return Ok(());
    }
    match directory.symlink_metadata() {
        Ok(found) if !found.is_dir() => Err(format!(
            "expected a directory at {directory:?}; got {}. Rename it, and Holdfast creates the directory",
            kind(&found)
        )),
        _ => can_be_directory(directory),
    }
}

pub fn kind(found: &Metadata) -> &'static str {
    let kind = found.file_type();
    let names = [
        (kind.is_dir(), "a directory"),
        (kind.is_symlink(), "a symbolic link"),
        (kind.is_block_device(), "a block device"),
        (kind.is_char_device(), "a character device"),
        (kind.is_socket(), "a socket"),
        (kind.is_fifo(), "a named pipe"),
    ];
    names
        .into_iter()
        .find(|(is, _)| *is)
        .map_or("a regular file", |(_, name)| name)
}

/// Checks that the kernel can execute `program`, including the interpreter of a script.
pub(super) fn executable(program: &Path, replicated: &[PathBuf]) -> Result<(), String> {
    let fault = match look_up(program, replicated) {
        Lookup::Unknown => return Ok(()),
        Lookup::Missing => "does not exist on this machine".to_owned(),
        Lookup::Found(found) if !found.is_file() => format!("is {}", kind(&found)),
        Lookup::Found(found) if !is_executable(&found) => "is not executable; run `chmod +x` on it".to_owned(),
        Lookup::Found(_) if is_on_noexec(program) => "is on a file system that is mounted with noexec".to_owned(),
        Lookup::Found(_) => match interpreter(program) {
            Some(name) if name.ends_with('\r') => "has Windows line endings; convert it with `dos2unix`".to_owned(),
            Some(name) if matches!(look_up(Path::new(&name), replicated), Lookup::Missing) => {
                format!("needs the interpreter {name:?}, and that does not exist")
            }
            _ => return Ok(()),
        },
    };
    Err(format!(
        "expected an executable program; got {program:?}, which {fault}"
    ))
}

fn is_executable(found: &Metadata) -> bool {
    found.is_file() && found.permissions().mode() & 0o111 != 0
}

fn is_on_noexec(path: &Path) -> bool {
    rustix::fs::statvfs(path).is_ok_and(|found| found.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC))
}

/// Returns the program in a script's `#!` line, with the carriage return if the line ends in one.
fn interpreter(script: &Path) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(256).read_to_end(&mut head).ok()?;
    let head = String::from_utf8_lossy(head.strip_prefix(b"#!")?).into_owned();
    let line = head.split('\n').next()?;
    let name = line.split_whitespace().next()?;
    Some(if line.ends_with('\r') {
        format!("{name}\r")
    } else {
        name.to_owned()
    })
}

/// Searches this process's `PATH`, and then the one that systemd gives a service.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let own = std::env::var_os("PATH").unwrap_or_default();
    let system = [
        "/usr/local/sbin",
        "/usr/local/bin",
        "/usr/sbin",
        "/usr/bin",
        "/sbin",
        "/bin",
    ];
    let directories = std::env::split_paths(&own).chain(system.map(PathBuf::from));
    let mut candidates = directories.map(|directory| directory.join(name));
    candidates.find(|path| fs::metadata(path).is_ok_and(|found| is_executable(&found)))
}
