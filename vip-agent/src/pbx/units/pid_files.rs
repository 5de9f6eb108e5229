//! Sets aside the pid files that an earlier active node has left on the mount.
//!
//! Such a file may name an unrelated process of this machine. A control script would take that process for the PBX,
//! refuse to start, and then kill it. A file is renamed to `NAME.pid.stale` if both of these hold:
//!
//! 1. It has not changed since this node became active, so nothing that runs now has written it.
//! 2. Its first line is the id of a process that exists.

use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_system::safe_path::RootedPath;
use parking_lot::Mutex;
use rustix::fs::{OFlags, RenameFlags};
use tracing::warn;
use vip_agent_core::UnixMs;

/// These limits bound the search on a mount with many recordings. The search is breadth-first.
const DEPTH_MAX: usize = 4;
const ENTRIES_PER_DIRECTORY_MAX: usize = 500;
const DIRECTORIES_PER_LEVEL_MAX: usize = 100;
const FILE_BYTES_MAX: u64 = 4096;
/// File times come from a coarse clock.
const CLOCK_SLACK_MS: i64 = 20;

/// The start and the checks of every unit may search at the same time, so they take turns.
static SEARCH: Mutex<()> = Mutex::new(());
static RENAMED: AtomicU64 = AtomicU64::new(0);

/// Returns how many files all searches have renamed so far.
pub(super) fn renamed() -> u64 {
    RENAMED.load(Ordering::SeqCst)
}

/// Renames the stale pid files on the mount, and returns true if there was one. `role_began` is the time at which this
/// node became active. This blocks.
pub(super) fn set_aside_stale(mount: &Path, role_began: UnixMs) -> bool {
    let _turn = SEARCH.lock();
    let mut directories = Vec::from_iter(RootedPath::open_root(mount));
    let mut has_renamed = false;
    for _ in 0..DEPTH_MAX {
        for directory in std::mem::take(&mut directories).iter().take(DIRECTORIES_PER_LEVEL_MAX) {
            let entries = directory.entries().into_iter().flatten();
            for (name, kind) in entries.take(ENTRIES_PER_DIRECTORY_MAX).flatten() {
                let path = directory.join(name);
                if kind.is_dir() {
                    directories.push(path);
                } else if is_stale(&path, role_began) {
                    let outcome = path.rename(&path.with_suffix(".stale"), RenameFlags::empty());
                    let path = path.path();
                    match outcome {
                        Ok(()) => {
                            warn!(
                                ?path,
                                "set aside a pid file from an earlier active node, which names an unrelated process"
                            );
                            has_renamed = true;
                            RENAMED.fetch_add(1, Ordering::SeqCst);
                        }
                        Err(error) => warn!(?path, %error, "cannot set aside a stale pid file"),
                    }
                }
            }
        }
    }
    has_renamed
}

fn is_stale(path: &RootedPath, role_began: UnixMs) -> bool {
    let is_old = |metadata: fs::Metadata| {
        let changed_ms = metadata
            .ctime()
            .saturating_mul(1000)
            .saturating_add(metadata.ctime_nsec() / 1_000_000);
        metadata.is_file()
            && metadata.len() <= FILE_BYTES_MAX
            && changed_ms < role_began.0.cast_signed() - CLOCK_SLACK_MS
    };
    let named = || {
        let text = io::read_to_string(path.open_file(OFlags::RDONLY).ok()?.take(FILE_BYTES_MAX)).ok()?;
        text.lines().next()?.trim().parse::<u32>().ok()
    };
    path.relative().extension().is_some_and(|extension| extension == "pid")
        && path.metadata().is_ok_and(is_old)
        && named().is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_pid_file_that_names_a_live_process_is_renamed() {
        let mount = tempfile::tempdir().unwrap();
        let before = crate::clock::now().unix;
        let (data, live) = (
            mount.path().join("postgresql/data"),
            format!("{}\n/data\n", std::process::id()),
        );
        fs::create_dir_all(&data).unwrap();
        let files = [
            ("live.pid", &live[..]),
            ("dead.pid", "99999999"),
            ("text.pid", "hello"),
            ("count", &live),
        ];
        for (name, text) in files {
            fs::write(data.join(name), text).unwrap();
        }
        assert!(!set_aside_stale(mount.path(), before));
        assert!(set_aside_stale(mount.path(), UnixMs(before.0 + 600_000)));
        assert_eq!(
            files.map(|(name, _)| data.join(name).exists()),
            [false, true, true, true]
        );
        assert_eq!(fs::read_to_string(data.join("live.pid.stale")).unwrap(), live);
    }
}
