//! Moves a unit that somebody has restarted by hand back into its cgroup, so that it can be frozen and fenced.
//!
//! The agent remembers the unit's main processes, which are those whose parent is outside the cgroup. A process takes
//! the place of one of them, together with its descendants, if all of these hold:
//!
//! 1. It has the same command line, user and namespaces.
//! 2. It was started later, and the cgroup has no such process any more.
//! 3. It belongs to no unit.
//!
//! Reading /proc can wait for a process that is stuck on the mount, so fencing never calls this module.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use holdfast_system::processes;
use tracing::{info, warn};

use super::cgroup;
use crate::handoff;

/// The start time of each main process, by its signature.
type Signatures = BTreeMap<String, u64>;

#[derive(Debug, Clone, Copy)]
struct Process {
    pid: i32,
    parent: i32,
    /// The start time, in clock ticks since the boot.
    started: u64,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let stat = processes::Process::with_id(pid).stat()?;
        Some(Self {
            pid,
            parent: stat.ppid,
            started: stat.starttime,
        })
    }

    /// Returns a hash of the process's user, namespaces and command line.
    fn signature(&self) -> Option<String> {
        let directory = PathBuf::from(format!("/proc/{}", self.pid));
        let status = fs::read_to_string(directory.join("status")).ok()?;
        let mut hasher = blake3::Hasher::new();
        hasher.update(status.lines().find(|line| line.starts_with("Uid:"))?.as_bytes());
        for namespace in ["ns/net", "ns/pid"] {
            hasher.update(fs::read_link(directory.join(namespace)).ok()?.as_os_str().as_bytes());
        }
        hasher.update(
            &fs::read(directory.join("cmdline"))
                .ok()
                .filter(|line| !line.is_empty())?,
        );
        Some(hasher.finalize().to_string())
    }
}

fn members(cgroup: &Path) -> BTreeSet<i32> {
    cgroup::members_below(cgroup)
        .iter()
        .map(|pid| pid.as_raw_nonzero().get())
        .collect()
}

fn main_processes(cgroup: &Path) -> Signatures {
    let members = members(cgroup);
    let main = members
        .iter()
        .filter_map(|pid| Process::read(*pid))
        .filter(|process| !members.contains(&process.parent));
    main.filter_map(|process| Some((process.signature()?, process.started)))
        .collect()
}

/// Chooses, among the processes that belong to no unit, those that replace a missing one. Parents come first.
fn replacements(
    missing: &Signatures,
    mut others: Vec<Process>,
    signature: impl Fn(&Process) -> Option<String>,
) -> Vec<i32> {
    let replaces = |process: &mut Process| {
        missing.values().any(|started| process.started > *started)
            && signature(process)
                .and_then(|own| missing.get(&own))
                .is_some_and(|started| process.started > *started)
    };
    let mut chosen: Vec<_> = others.extract_if(.., replaces).map(|process| process.pid).collect();
    while let Some(position) = others.iter().position(|process| chosen.contains(&process.parent)) {
        chosen.push(others.swap_remove(position).pid);
    }
    chosen
}

/// Remembers one unit's main processes, and finds their replacements. All its methods block.
pub(super) struct Reclaimer {
    /// Holds `known` for the next agent.
    file: PathBuf,
    known: Signatures,
}

impl Reclaimer {
    pub(super) fn open(file: PathBuf) -> Self {
        let known = fs::read(&file)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            file,
            known: known.unwrap_or_default(),
        }
    }

    pub(super) fn knows_processes(&self) -> bool {
        !self.known.is_empty()
    }

    /// Notes the main processes that are in the cgroup. With `keeps_missing`, those that have ended stay noted too,
    /// because they are expected back.
    pub(super) fn remember(&mut self, cgroup: &Path, keeps_missing: bool) {
        let mut known = if keeps_missing {
            self.known.clone()
        } else {
            Signatures::new()
        };
        known.extend(main_processes(cgroup));
        if !known.is_empty() && known != self.known {
            if let Err(error) = handoff::replace(&self.file, &serde_json::json!(known).to_string()) {
                warn!(%error, "cannot write {}", self.file.display());
            }
            self.known = known;
        }
    }

    /// Moves the processes that replace a missing main process into the cgroup.
    #[expect(clippy::disallowed_methods, reason = "it is in the cgroup file system")]
    pub(super) fn reclaim(&self, cgroup: &Path) {
        let present = main_processes(cgroup);
        let mut missing = self.known.clone();
        missing.retain(|signature, _| !present.contains_key(signature));
        if missing.is_empty() {
            return;
        }
        // The second pass finds the children that were forked during the first.
        let mut moved = BTreeSet::new();
        for _ in 0..2 {
            let pids = processes::Process::all().filter_map(|process| process.id().parse().ok());
            let mut others: Vec<_> = pids.filter_map(Process::read).collect();
            let of_units = members(cgroup.parent().unwrap_or(cgroup));
            others.retain(|process| !of_units.contains(&process.pid) || moved.contains(&process.pid));
            for pid in replacements(&missing, others, Process::signature) {
                if moved.insert(pid) && fs::write(cgroup.join("cgroup.procs"), pid.to_string()).is_ok() {
                    info!(
                        pid,
                        "moved a process that was started by hand into {}",
                        cgroup.display()
                    );
                }
            }
            if moved.is_empty() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn exactly_the_later_twins_and_their_descendants_are_chosen(
            rows in prop::collection::vec((0..20usize, 0..10u64, any::<bool>()), 1..20),
        ) {
            let mut all = Vec::new();
            let mut expected = BTreeSet::new();
            for (position, (parent, started, is_twin)) in rows.iter().enumerate() {
                let pid = position as i32 + 1;
                let parent = (parent % (position + 1)) as i32;
                all.insert(0, Process { pid, parent, started: *started });
                if (*is_twin && *started > 5) || expected.contains(&parent) {
                    expected.insert(pid);
                }
            }
            let missing = [("true".to_owned(), 5), ("other".to_owned(), 0)].into();
            let chosen = replacements(&missing, all, |process| Some(rows[process.pid as usize - 1].2.to_string()));
            prop_assert_eq!(BTreeSet::from_iter(chosen), expected);
        }
    }
}
