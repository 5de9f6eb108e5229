//! Checks that the file system and the process's limits are suitable for a store. The checks run in advance, because a
//! problem that appeared later would stop a node in service.

use super::resources::descriptor_limit;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::types::{BLOCK, MAX_FILE};
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::process::{Resource, getrlimit};
use std::io;
use std::path::Path;

/// The name of the test file. It is one of `open::UNFORMATTED_ENTRIES`, so a file that an interrupted test leaves
/// behind does not prevent the directory from being formatted later.
const PROBE: &str = "identity.new";
const ADVICE: &str =
    "the store requires a local file system such as XFS, or ext4 with 4 KiB blocks (`mkfs.ext4 -b 4096`)";

/// The `statfs` types of file systems that keep files in memory, or that rely on another machine to store them.
const FOREIGN: [(i64, &str); 6] = [
    (0x0102_1994, "tmpfs"),
    (0x8584_58f6, "ramfs"),
    (0x6969, "NFS"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x6573_5546, "FUSE"),
];

/// Returns the name of the file system if it cannot hold a store. `kind` is the `f_type` that `statfs` reports.
pub fn unsuitable_kind(kind: i64) -> Option<&'static str> {
    FOREIGN
        .iter()
        .find(|(number, _)| *number == kind)
        .map(|(_, name)| *name)
}

/// Fails if the file system of `directory` cannot hold a store. Call it before a store is created there. `disk` must
/// refer to the same directory.
pub fn refuse_unfit<D: Disk>(disk: &D, directory: &Path) -> Result<(), StoreError> {
    let kind = rustix::fs::statfs(directory).map_or(0, |stat| stat.f_type);
    if let Some(name) = unsuitable_kind(kind) {
        return Err(StoreError::Identity {
            path: directory.display().to_string(),
            why: format!("it is on {name}, which does not guarantee that synced data is on a local disk; {ADVICE}"),
        });
    }
    probe(disk, directory)?;
    disk.remove(PROBE).map_err(StoreError::disk("removing", PROBE))
}

/// What the kernel reports about the store's disk and this process.
#[derive(Clone, Copy)]
struct Machine {
    /// The alignment that direct I/O requires, or zero if it is not reported.
    alignment: u64,
    open_files: u64,
    file_bytes: u64,
}

impl Machine {
    /// The number of descriptors that are needed in addition to those of the log. Caches may use three eighths of the
    /// process's limit.
    const OPEN_FILES_MIN: u64 = 448;

    fn objection(self, log_files: u64) -> Option<String> {
        let Self {
            alignment,
            open_files,
            file_bytes,
        } = self;
        let needed = Self::OPEN_FILES_MIN + 2 * log_files;
        if alignment > BLOCK {
            Some(format!(
                "its disk has sectors of {alignment} bytes; use a disk with sectors of at most {BLOCK} bytes"
            ))
        } else if open_files < needed {
            Some(format!(
                "the daemon may open {open_files} files but needs {needed}; raise LimitNOFILE= or `ulimit -n`"
            ))
        } else if file_bytes < MAX_FILE {
            Some(format!(
                "the daemon's files are limited to {file_bytes} bytes; remove LimitFSIZE= or `ulimit -f`"
            ))
        } else {
            None
        }
    }
}

/// Fails if the sector size or a resource limit would stop the node later, under load and at the same time as its
/// peers. Call it at each start, with the store locked, because the store may have been moved or the service's settings
/// changed.
pub fn refuse_limits(store: &Path, log_files: u64) -> Result<(), StoreError> {
    let stat = rustix::fs::statx(CWD, store.join("lock"), AtFlags::empty(), StatxFlags::DIOALIGN);
    let machine = Machine {
        alignment: stat.map_or(0, |stat| stat.stx_dio_offset_align.max(stat.stx_dio_mem_align).into()),
        open_files: descriptor_limit(),
        file_bytes: getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX),
    };
    let path = store.display().to_string();
    machine
        .objection(log_files)
        .map_or(Ok(()), |why| Err(StoreError::Identity { path, why }))
}

fn probe<D: Disk>(disk: &D, directory: &Path) -> Result<(), StoreError> {
    let file = disk
        .open(PROBE, OpenHow::CREATE)
        .map_err(StoreError::disk("making", PROBE))?;
    let unfit = |what: &str| {
        let why = format!("its file system cannot {what}; {ADVICE}");
        move |source: io::Error| StoreError::Identity {
            path: directory.display().to_string(),
            why: format!("{why} ({source})"),
        }
    };
    // Every replica must be able to hold the largest file that any replica accepts.
    file.set_len(MAX_FILE).map_err(unfit("hold files of 16 TiB"))?;
    file.punch(0, BLOCK).map_err(unfit("punch holes in files"))?;
    let direct = OpenHow::DIRECT;
    let around = disk.open(PROBE, direct).map(drop);
    around.map_err(unfit("bypass the page cache (O_DIRECT)"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::real::RealDisk;

    #[test]
    fn limits_that_would_stop_the_node_later_are_named() {
        let usual = Machine {
            alignment: 4096,
            open_files: 1024,
            file_bytes: u64::MAX,
        };
        assert_eq!(usual.objection(64), None);
        assert!(usual.objection(1024).unwrap().contains("LimitNOFILE"));
        let (alignment, file_bytes) = (16 << 10, 1 << 30);
        assert!(
            Machine { alignment, ..usual }
                .objection(16)
                .unwrap()
                .contains("sectors")
        );
        assert!(
            Machine { file_bytes, ..usual }
                .objection(16)
                .unwrap()
                .contains("LimitFSIZE")
        );
    }

    #[test]
    fn nothing_is_left_of_the_trial() {
        let directory = tempfile::tempdir().expect("a folder");
        let disk = RealDisk::open(directory.path()).expect("opens");
        refuse_unfit(&disk, directory.path()).expect("this machine's file system will do");
        assert_eq!(disk.list("").expect("lists"), [""; 0]);
    }
}
