//! The cgroups in which `vip-agent` keeps PBX units. An agent that was killed leaves them behind; the lab removes those
//! of its own nodes, once they are empty.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::configure::NodeFiles;
use super::names::NODES;
use crate::process::look_at_all;

pub struct Cgroups(Vec<PathBuf>);

impl Cgroups {
    /// Finds the cgroups of the lab's agents. Call this while the lab's processes still run: an agent creates its
    /// cgroup below the one in which it was started, and that can be anywhere in the hierarchy.
    pub fn of(dir: &Path) -> Self {
        let Some(root) = mount_point() else {
            return Self(Vec::new());
        };
        let paths: BTreeSet<PathBuf> = look_at_all(cgroup_of).0.into_iter().collect();
        let above: BTreeSet<&Path> = paths.iter().flat_map(|path| path.ancestors()).collect();
        let names: Vec<String> = NODES
            .iter()
            .map(|node| agent_name(&NodeFiles::of(dir, node).socket()))
            .collect();
        let below = |path: &Path| -> Vec<PathBuf> { names.iter().map(|name| root.join(path).join(name)).collect() };
        Self(
            above
                .into_iter()
                .flat_map(below)
                .filter(|directory| directory.is_dir())
                .collect(),
        )
    }

    /// Removes the cgroups that are empty. The kernel refuses to remove the others.
    pub fn remove(&self) {
        for directory in &self.0 {
            remove_tree(directory);
        }
    }
}

fn remove_tree(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    drop(fs::remove_dir(directory));
}

/// Returns the name that vip-agent derives for its cgroup from the path of the node's socket.
fn agent_name(socket: &Path) -> String {
    format!(
        "vip-agent{}",
        socket.to_string_lossy().replace('-', "--").replace('/', "-")
    )
}

fn mount_point() -> Option<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let line = table.lines().find(|line| line.contains(" - cgroup2 "))?;
    line.split(' ').nth(4).map(PathBuf::from)
}

/// Returns the cgroup of a process, relative to the cgroup2 mount point.
fn cgroup_of(pid: i32) -> Option<PathBuf> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    groups
        .lines()
        .find_map(|line| line.strip_prefix("0::/"))
        .map(PathBuf::from)
}
