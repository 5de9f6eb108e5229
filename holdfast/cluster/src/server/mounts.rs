//! Reads a process's mount table, without touching any mount.

use std::path::{Path, PathBuf};

pub struct Mount {
    /// The file system's `MAJOR:MINOR`.
    pub device: String,
    /// The directory of that file system which is mounted.
    pub root: PathBuf,
    pub point: PathBuf,
}

impl Mount {
    pub fn is_drbd(&self) -> bool {
        self.device.starts_with("147:")
    }
}

/// Returns the directory of each process in /proc.
pub fn processes() -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok())
        .map(|entry| entry.path())
}

/// Returns the mounts that a process sees, or nothing if the process has ended.
pub fn of(process: &Path) -> Vec<Mount> {
    read(process).unwrap_or_default()
}

pub fn read(process: &Path) -> std::io::Result<Vec<Mount>> {
    let convert = |it: holdfast_system::mounts::Mount| Mount {
        device: format!("{}:{}", it.major, it.minor),
        root: it.root,
        point: it.point,
    };
    Ok(holdfast_system::mounts::of(process)?.into_iter().map(convert).collect())
}

/// Returns the mount that contains `path`, which must have no symbolic links.
pub fn containing(path: &Path) -> Option<Mount> {
    let above = of(Path::new("/proc/self"))
        .into_iter()
        .filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}
