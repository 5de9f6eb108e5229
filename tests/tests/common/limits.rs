//! Limits a process with a cgroup: either its disk reads, so that reads stall while writes still work, or its memory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use holdfast_tests::process::ProcessId;
use rustix::fs::{Advice, fadvise, major, minor, syncfs};

/// Limits a process until this value is dropped. Declare the value after the lab, so that the limit is lifted first: a
/// daemon that waits for its disk cannot be killed.
pub(crate) struct Limited {
    process: ProcessId,
    group: PathBuf,
    /// The cgroup that the process was in before.
    home: PathBuf,
    limit: Limit,
}

/// A control file of a cgroup, with the values that set the limit (`held`) and remove it (`lifted`).
struct Limit {
    controller: &'static str,
    file: &'static str,
    held: String,
    lifted: String,
}

impl Limited {
    /// Limits the process to reading one byte per second from the disk mounted at `point`. Cached data is not affected.
    pub(crate) fn reads(process: ProcessId, point: &Path) -> Self {
        let device = fs::metadata(point).unwrap().dev();
        let device = format!("{}:{}", major(device), minor(device));
        let old = Limit {
            controller: "blkio",
            file: "blkio.throttle.read_bps_device",
            held: format!("{device} 1"),
            lifted: format!("{device} 0"),
        };
        let new = Limit {
            controller: "io",
            file: "io.max",
            held: format!("{device} rbps=1"),
            lifted: format!("{device} rbps=max"),
        };
        Self::by(process, "reads", old, new)
    }

    /// Allows the process `mib` MiB in addition to the memory that it already has. The kernel kills it if it needs
    /// more. Its page cache counts towards the limit, but the kernel can reclaim that.
    pub(crate) fn memory(process: ProcessId, mib: u64) -> Self {
        let held = (mib << 20).to_string();
        let old = Limit {
            controller: "memory",
            file: "memory.limit_in_bytes",
            held: held.clone(),
            lifted: "-1".to_owned(),
        };
        let new = Limit {
            controller: "memory",
            file: "memory.max",
            held,
            lifted: "max".to_owned(),
        };
        Self::by(process, "memory", old, new)
    }

    fn by(process: ProcessId, name: &str, old: Limit, new: Limit) -> Self {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap();
        let controller = format!(":{}:", old.controller);
        let of_old = |line: &str| line.split_once(&controller).map(|(_, path)| path.to_owned());
        let root = PathBuf::from("/sys/fs/cgroup");
        let (root, home, limit) = match groups.lines().find_map(of_old) {
            Some(home) => (root.join(old.controller), home, old),
            None => {
                let home = groups.lines().find_map(|line| line.strip_prefix("0::"));
                let controller = format!("+{}", new.controller);
                fs::write(root.join("cgroup.subtree_control"), controller).unwrap();
                (root, home.expect("a process has a cgroup").to_owned(), new)
            }
        };
        let group = root.join(format!("holdfast-test-{name}-{}", process.pid));
        fs::create_dir(&group).unwrap();
        fs::write(group.join(limit.file), &limit.held).unwrap();
        fs::write(group.join("cgroup.procs"), process.pid.to_string()).unwrap();
        Self {
            process,
            home: root.join(home.trim_start_matches('/')),
            group,
            limit,
        }
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        drop(fs::write(self.group.join(self.limit.file), &self.limit.lifted));
        if self.process.alive() {
            drop(fs::write(self.home.join("cgroup.procs"), self.process.pid.to_string()));
        }
        if let Err(error) = fs::remove_dir(&self.group) {
            eprintln!("{} stays: {error}", self.group.display());
        }
    }
}

/// Evicts all files below `directory` from the page cache, so that the next read goes to the disk.
pub(crate) fn forget(directory: &Path) {
    syncfs(fs::File::open(directory).unwrap()).unwrap();
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            forget(&path);
        } else if let Ok(file) = fs::File::open(&path) {
            fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        }
    }
}
