//! Reports the processes on the active node that still use a local directory under a bind, or a mount that has ended. A
//! *bind* mounts a replicated directory over the local one, but a process that was there before keeps the local one.
//!
//! A process uses a directory or a mount if it has a file or its working directory there, or a mount of its own that
//! leads there. A copy of the server's whole mount table, as a sandbox or a monitoring container has, does not count as
//! a use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::binds::{is_dead, resolve_parent};
use holdfast_config::link_target;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_system::escape;
use holdfast_system::mounts::{self, Location, Mount};
use holdfast_system::processes::Process;
use tokio::task::spawn_blocking;

use crate::pbx::units::{Binds, ClusterView};

const EVERY: Duration = Duration::from_secs(2);
/// All processes are examined when the mounts have changed, and once in this many rounds. Otherwise only the suspects
/// are.
const ALL_EVERY_ROUNDS: u32 = 60;
const NAMED_MAX: usize = 20;

fn parent<'a>(mount: &Mount, table: &'a [Mount]) -> Option<&'a Mount> {
    table
        .iter()
        .find(|other| other.id == mount.parent && other.id != mount.id)
}

/// Returns the location of the directory that a mount covers.
fn covered_by(mount: &Mount, table: &[Mount]) -> Option<Location> {
    parent(mount, table)?.locate(&mount.point)
}

#[derive(Default)]
struct Scanner {
    /// The server's whole mount table.
    host: Vec<Mount>,
    /// This node's mount and its binds.
    own: Vec<Mount>,
    /// The local directories that the mounts in `own` cover, each with its usual path.
    covered: Vec<(Location, PathBuf)>,
    /// The local directories that are mounted inside a bind on purpose.
    kept: Vec<Location>,
    /// The devices of this node's mounts since the agent began.
    devices: BTreeSet<(u32, u32)>,
    /// The rounds since all processes were examined.
    rounds: u32,
    /// The processes that the last round has found, each with what it uses.
    suspects: BTreeMap<Process, String>,
}

impl Scanner {
    /// Takes in the server's current mount table. `points` are the mount points of this node's mount and binds.
    fn follow(&mut self, host: Vec<Mount>, points: &[PathBuf]) {
        let own: Vec<_> = host
            .iter()
            .filter(|mount| mount.is_holdfast() && points.contains(&mount.point))
            .cloned()
            .collect();
        self.rounds = if own == self.own {
            (self.rounds + 1) % ALL_EVERY_ROUNDS
        } else {
            0
        };
        self.devices.extend(own.iter().map(|mount| (mount.major, mount.minor)));
        self.covered = own
            .iter()
            .filter_map(|mount| Some((covered_by(mount, &host)?, mount.point.clone())))
            .collect();
        let inner = host
            .iter()
            .filter(|mount| own.iter().any(|bind| bind.id == mount.parent));
        self.kept = inner.map(Mount::top).collect();
        self.host = host;
        self.own = own;
    }

    /// Returns the processes that were found in this round and in the one before, each with what it uses.
    fn round(&mut self) -> Vec<String> {
        let earlier = std::mem::take(&mut self.suspects);
        let processes = match self.rounds {
            0 => Vec::from_iter(Process::all()),
            _ => earlier.keys().cloned().collect(),
        };
        self.suspects = processes
            .into_iter()
            .filter_map(|process| Some((process.clone(), self.examine(&process)?)))
            .collect();
        let lasting = self
            .suspects
            .iter()
            .filter(|(process, _)| earlier.contains_key(process));
        lasting
            .map(|(process, what)| format!("{} uses {what}", describe(process)))
            .collect()
    }

    /// Describes the covered directory or the ended mount that the process uses, if there is one.
    fn examine(&self, process: &Process) -> Option<String> {
        let table = match process.shares_mounts().ok()? {
            true => Vec::new(),
            false => mounts::of(&process.0).ok()?,
        };
        let has_ended = |device: (u32, u32)| self.host.iter().all(|mount| (mount.major, mount.minor) != device);
        let of_files = process.open_files().find_map(|file| {
            if self.devices.contains(&file.device) && has_ended(file.device) && is_dead(&file.link) {
                return Some("a mount that has ended".to_owned());
            }
            let mount = self.host.iter().chain(&table).find(|mount| mount.id == file.mount)?;
            self.local_use(&mount.locate(&file.path)?)
        });
        let of_mount = |mount: &Mount| {
            let device = (mount.major, mount.minor);
            let was_own = self.devices.contains(&device)
                || self
                    .own
                    .iter()
                    .any(|own| mount.point.starts_with(&own.point) || mount.root.starts_with(&own.point));
            let path = || link_target(&process.0.join("root"), &mount.point);
            match mount.is_holdfast() {
                true => (was_own && has_ended(device) && is_dead(&path()))
                    .then(|| format!("a mount at {} that has ended", escape::path(&mount.point))),
                false => self.local_use(&mount.top()),
            }
        };
        let of_mounts = || {
            table
                .iter()
                .filter(|mount| self.is_deliberate(mount, &table))
                .find_map(of_mount)
        };
        // The daemon itself reads the local directories, to find changes.
        of_files.or_else(of_mounts).filter(|_| process.program() != "holdfast")
    }

    /// Describes the covered directory that contains this location, unless that part is kept local on purpose.
    fn local_use(&self, location: &Location) -> Option<String> {
        let contains = |top: &Location| top.contains(location);
        let (_, name) = self
            .covered
            .iter()
            .find(|(top, _)| contains(top) && !self.kept.iter().any(contains))?;
        Some(format!("the local {}", escape::path(name)))
    }

    /// Returns true if a process was given this mount on purpose. That is not so for a mere copy of one of the server's
    /// mounts, nor for a mount that the replicated data covers. `table` is the mount table of the process.
    fn is_deliberate(&self, mount: &Mount, table: &[Mount]) -> bool {
        let is_copy = |place: Location| self.covered.iter().any(|(top, _)| *top == place);
        let is_below = |other: &Mount| {
            let ancestors = std::iter::successors(Some(mount), |child| parent(child, table));
            ancestors.take(table.len()).any(|ancestor| ancestor.id == other.id)
        };
        let covers = |other: &Mount| {
            self.own.iter().any(|own| own.device() == other.device())
                && mount.point.starts_with(&other.point)
                && !is_below(other)
        };
        !(covered_by(mount, table).is_some_and(is_copy) || table.iter().any(covers))
    }
}

fn describe(process: &Process) -> String {
    let groups = process.cgroups();
    let owner = match (groups.container(), groups.service()) {
        (Some(id), _) => format!(" in the container {id:.12}"),
        (_, Some(service)) => format!(" of {service}"),
        _ => String::new(),
    };
    escape::printable(&format!("{} (process {}{owner})", process.program(), process.id()))
}

/// Scans the processes every few seconds while the mount is writable, and calls `report` in each round.
pub(crate) async fn watch(binds: Arc<Binds>, cluster: Arc<ClusterView>, report: impl Fn(Vec<Problem>)) {
    let mut scanner = Scanner::default();
    loop {
        let binds = binds.clone();
        let is_serving = cluster.role_state().is_writable;
        let scan = move || {
            let points = binds.replicated().into_iter().chain([binds.mount().to_owned()]);
            let host = mounts::own().unwrap_or_default();
            let points: Vec<_> = points.map(|point| resolve_parent(&point)).collect();
            scanner.follow(host, &points);
            if !is_serving {
                scanner.own.clear();
                return (Vec::new(), scanner);
            }
            (scanner.round(), scanner)
        };
        let mut users;
        (users, scanner) = spawn_blocking(scan).await.unwrap_or_default();
        if let more @ 1.. = users.len().saturating_sub(NAMED_MAX) {
            users.splice(NAMED_MAX.., [format!("and {more} more")]);
        }
        let what = format!("programs miss the replicated data: {}", users.join("; "));
        if users.is_empty() {
            report(Vec::new());
        } else {
            report(vec![Problem::new(Kind::StaleDirectoryInUse, what)]);
        }
        tokio::time::sleep(EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[&str]) -> Vec<Mount> {
        let line = |row: &&str| {
            format!(
                "{row} rw - {} none rw\n",
                if row.contains(" 0:") { "fuse.holdfast" } else { "ext4" }
            )
        };
        mounts::parse(String::from_iter(rows.iter().map(line)).as_bytes())
    }

    #[test]
    fn only_a_visible_mount_that_a_process_was_given_is_a_use() {
        let root = "1 0 8:1 / /";
        let bind = "2 1 0:50 /pbx /pbx";
        let mut scanner = Scanner::default();
        scanner.follow(table(&[root, bind, "3 2 8:1 /pbx/doc /pbx/doc"]), &["/pbx".into()]);
        let disk = table(&[root]).remove(0);
        let is_local = |path: &str| scanner.local_use(&disk.locate(path.as_ref()).unwrap()).is_some();
        assert!(is_local("/pbx/calls") && !is_local("/pbx/doc/core.xml") && !is_local("/pbx2"));
        for (rows, is_use) in [
            (&["9 1 0:49 /pbx /pbx", root][..], false),
            (&["9 1 0:49 /pbx /pbx", "1 0 9:9 / /"], true),
            (&["9 1 8:1 /pbx/calls /pbx/calls", root, bind], false),
            (
                &["9 8 0:49 /pbx/calls /pbx/calls", "8 2 0:49 /pbx /pbx", root, bind],
                true,
            ),
        ] {
            let table = table(rows);
            assert_eq!(scanner.is_deliberate(&table[0], &table), is_use, "{rows:?}");
        }
    }
}
