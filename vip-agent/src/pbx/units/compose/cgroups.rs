//! Finds the containers' cgroups, so that they can be watched, frozen and killed without Docker.

use std::collections::BTreeMap;
use std::path::PathBuf;

use parking_lot::Mutex;
use rustix::process::Pid;
use walkdir::WalkDir;

use super::calls::Processes;
use super::container::Container;
use super::process;
use crate::pbx::units::cgroup;

/// Docker uses this hierarchy on a machine without cgroup v2.
const CGROUP_V1: &str = "/sys/fs/cgroup/pids";

/// Where each container's cgroup was last found, by its id. The lock is never held during a search.
#[derive(Default)]
pub(super) struct Cgroups(Mutex<BTreeMap<String, PathBuf>>);

impl Cgroups {
    /// Returns the state of each container whose cgroup is known. Each is given by its id and its main process.
    pub(super) fn read_cgroups(&self, containers: &[(String, Option<i32>)]) -> BTreeMap<String, Processes> {
        let cgroups = self.find(containers.iter().map(|(id, _)| id).collect());
        let state = |(id, main): &(String, Option<i32>)| {
            let is_stopped = |pid| process::is_in_container(pid, id) && process::is_stopped(pid);
            let state = match cgroup::members_below(cgroups.get(id)?).is_empty() {
                true => Processes::Ended,
                false if main.and_then(Pid::from_raw).is_some_and(is_stopped) => Processes::Suspended,
                false => Processes::Alive,
            };
            Some((id.clone(), state))
        };
        containers.iter().filter_map(state).collect()
    }

    pub(super) fn kill(&self, containers: &[String]) {
        self.populated(containers)
            .iter()
            .for_each(|directory| cgroup::kill_all(directory));
    }

    /// Returns the cgroups that have processes, or `None` if there is none or one of them cannot be frozen.
    pub(super) fn freezable(&self, containers: &[String]) -> Option<Vec<PathBuf>> {
        Some(self.populated(containers))
            .filter(|all| !all.is_empty() && all.iter().all(|directory| directory.join("cgroup.freeze").exists()))
    }

    pub(super) fn retain(&self, containers: &[Container]) {
        self.0
            .lock()
            .retain(|id, _| containers.iter().any(|container| container.id == *id));
    }

    fn populated(&self, containers: &[String]) -> Vec<PathBuf> {
        let all = self.find(containers.iter().collect()).into_values();
        all.filter(|directory| !cgroup::members_below(directory).is_empty())
            .collect()
    }

    /// Returns the cgroups of these containers, by id. The hierarchy is searched only for those that are not at their
    /// last known path. Docker names a container's cgroup after its id, with either cgroup driver.
    fn find(&self, mut wanted: Vec<&String>) -> BTreeMap<String, PathBuf> {
        let mut found = self.0.lock().clone();
        found.retain(|id, _| wanted.contains(&id));
        wanted.retain(|id| !found.get(*id).is_some_and(|known| known.exists()));
        if wanted.is_empty() {
            return found;
        }
        let roots = cgroup::directory("/").into_iter().chain([CGROUP_V1.into()]);
        let mut directories = roots
            .flat_map(|root| {
                WalkDir::new(root)
                    .into_iter()
                    .filter_entry(|entry| entry.file_type().is_dir())
            })
            .flatten();
        while !wanted.is_empty()
            && let Some(directory) = directories.next()
        {
            let name = directory.file_name().to_string_lossy();
            for id in wanted.extract_if(.., |id| name.contains(id.as_str())) {
                found.insert(id.clone(), directory.path().to_owned());
            }
        }
        self.0.lock().extend(found.clone());
        found
    }
}
