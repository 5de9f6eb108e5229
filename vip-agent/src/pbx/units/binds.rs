//! Binds the replicated directories over the local ones while this node is active.
//!
//! A *bind* is a directory in a unit's `binds`. Each node has it as a real local directory, and the active node mounts
//! the same path below Holdfast's mount over it. See `docs/migrate.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use holdfast_config::binds::{Mounts, detach, detach_dead, resolve_parent, write_list};
use holdfast_config::preflight::files::is_linked;
use holdfast_config::{Unit, UnitControl, link_target};
use holdfast_health::catalog::Problem;
use holdfast_system::safe_path::{RootedPath, path_of};
use parking_lot::Mutex;
use rustix::mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change, unmount};
use tracing::{info, warn};

use super::spawn::off_runtime;
use super::systemd::Conditions;
use super::{ClusterView, misconfigured};
use crate::error::{Error, Result};

/// The binds of all units of this node.
#[derive(Default)]
pub(crate) struct Binds {
    mount: PathBuf,
    /// This file exists while the critical units' directories are bound. The services' drop-ins require it, because
    /// being a mount point is no proof: a local directory may be one too.
    marker: PathBuf,
    cluster: Arc<ClusterView>,
    units: Mutex<Vec<Unit>>,
    /// Held while mounts are changed.
    changing: Mutex<()>,
    /// The directories of `keep_local` that this node lacks. They are looked for again with the next bind or reload.
    absent: Mutex<Vec<PathBuf>>,
}

impl Binds {
    pub(super) fn new(mount: &Path, run: &Path, cluster: Arc<ClusterView>) -> Self {
        Self {
            mount: mount.to_owned(),
            marker: run.join("bound"),
            cluster,
            ..Self::default()
        }
    }

    /// Uses the binds of these units from here on.
    pub(super) fn set_units(&self, units: &[Unit]) {
        *self.units.lock() = units.to_vec();
        self.absent.lock().clear();
    }

    pub(crate) fn mount(&self) -> &Path {
        &self.mount
    }

    /// Returns true for a path that only the active node can read.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.replicated()
            .iter()
            .chain([&self.mount])
            .any(|directory| path.starts_with(directory))
    }

    /// Returns the binds of all units.
    pub(crate) fn replicated(&self) -> Vec<PathBuf> {
        let units = self.units.lock();
        units.iter().flat_map(|unit| &unit.binds).cloned().collect()
    }

    /// Returns the binds of these units, without those that are still links, each with its unit's name.
    fn binds_of(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, PathBuf)> {
        let units = self.units.lock().clone();
        let chosen = units.iter().filter(|unit| is_chosen(unit));
        let all = chosen.flat_map(|unit| unit.binds.iter().map(|path| (unit.name.clone(), path.clone())));
        all.filter(|(_, path)| !is_linked(path, &self.mount)).collect()
    }

    /// Returns the binds of the chosen units that are not mounted, each with its unit's name.
    fn missing(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, PathBuf)> {
        let mut all = self.binds_of(is_chosen);
        if !all.is_empty()
            && let Ok(mounts) = Mounts::read()
        {
            all.retain(|(_, path)| !mounts.is_bound(path, &self.mount));
        }
        all
    }

    /// Returns the paths of all binds that are not mounted.
    pub(crate) fn unbound(&self) -> Vec<String> {
        let missing = self.missing(|_| true);
        missing.iter().map(|(_, path)| path.display().to_string()).collect()
    }

    /// Makes sure that a unit would start on the replicated data. It may use the directories of any critical unit.
    pub(super) async fn prepare(self: &Arc<Self>, unit: &str) -> Result<()> {
        if self.units.lock().iter().all(|unit| unit.binds.is_empty()) {
            return Ok(());
        }
        let this = self.clone();
        let name = unit.to_owned();
        off_runtime(move || {
            let failures = this.bind_missing(|unit| unit.critical || unit.name == name);
            failures
                .into_iter()
                .next()
                .map_or(Ok(()), |(_, what)| Err(Error::unhealthy(what)))
        })
        .await
    }

    /// Brings the mounts up to date, and returns what has failed, by unit.
    pub(crate) async fn reconcile(self: &Arc<Self>) -> Vec<(String, Problem)> {
        let this = self.clone();
        off_runtime(move || Ok(this.reconcile_blocking()))
            .await
            .unwrap_or_default()
    }

    /// Detaches the dead binds once the node is fenced, or mounts the missing ones while the mount is writable.
    fn reconcile_blocking(&self) -> Vec<(String, Problem)> {
        let mut problems = Vec::new();
        if self.cluster.role_state().is_fenced && !self.binds_of(|_| true).is_empty() {
            let _changing = self.changing.lock();
            if let Err(error) = detach_dead(&self.replicated()).and_then(|()| self.update_marker()) {
                warn!(%error, "cannot detach the replicated directories");
            }
        } else if self.cluster.role_state().is_writable {
            let advice = "Import the directory with `holdfast import --into`, or remove it from `binds`.";
            let failures = self.bind_missing(|_| true).into_iter();
            problems.extend(failures.map(|(unit, what)| (unit, misconfigured(what, advice))));
        }
        problems
    }

    /// Mounts the missing binds of the chosen units. Returns the unit's name and a message for each failure.
    fn bind_missing(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, String)> {
        let _changing = self.changing.lock();
        if let Err(error) = self.publish() {
            warn!(%error, "cannot list the replicated directories for `holdfast if-active`");
        }
        let mut failures = Vec::new();
        let missing = self.missing(is_chosen);
        for (position, (unit, path)) in missing.iter().enumerate() {
            // Several units may list the same directory, which is mounted only once.
            if missing[..position].iter().all(|(_, earlier)| earlier != path)
                && let Err(error) = self.bind(path)
            {
                let source = link_target(&self.mount, path);
                failures.push((
                    unit.clone(),
                    format!("cannot bind {} over {}: {error}", source.display(), path.display()),
                ));
            }
        }
        if let Err(error) = self.update_marker().and_then(|()| self.keep_local()) {
            warn!(%error, "cannot bring the binds up to date");
        }
        failures
    }

    fn publish(&self) -> io::Result<()> {
        let Some(run) = self.marker.parent() else { return Ok(()) };
        let binds = self.binds_of(|_| true).into_iter().map(|(_, path)| path);
        let directories = Vec::from_iter(std::iter::once(self.mount.clone()).chain(binds));
        let has_units = !self.units.lock().is_empty();
        write_list(run, has_units.then_some(&directories))
    }

    /// Mounts the replicated directory over the local one at `path`. Both directories are opened first and mounted by
    /// their descriptors, because the PBX's user could put a symbolic link in the place of either.
    fn bind(&self, path: &Path) -> io::Result<()> {
        let source = RootedPath::open_root(&self.mount)?
            .join(link_target(Path::new(""), path))
            .open_directory()?;
        // A restore replaces a directory, and the bind of the previous one would stay underneath.
        detach(path)?;
        let local = RootedPath::entry(path)?;
        holdfast_system::directories::create_like(&local, &link_target(&self.mount, path))?;
        let target = local.open_directory()?;
        mount_bind(path_of(&source), path_of(&target))?;
        self.absent.lock().clear();
        info!("{} shows the replicated data", path.display());
        Ok(())
    }

    /// Mounts each directory of `keep_local` over its replicated copy. A failure leaves that copy, and stops no PBX.
    fn keep_local(&self) -> io::Result<()> {
        let kept: Vec<_> = self
            .units
            .lock()
            .iter()
            .flat_map(|unit| unit.keep_local.clone())
            .collect();
        if kept.is_empty() {
            return Ok(());
        }
        for (_, bind) in self.binds_of(|_| true) {
            for inner in kept.iter().filter_map(|path| path.strip_prefix(&bind).ok()) {
                let point = resolve_parent(&bind).join(inner);
                if !self.absent.lock().contains(&point)
                    && holdfast_system::mounts::own()?.iter().all(|mount| mount.point != point)
                    && Mounts::read()?.is_bound(&bind, &self.mount)
                    && let Err(error) = self.bind_local(&bind, inner)
                {
                    warn!(%error, "{} shows the replicated files instead of this node's", point.display());
                    self.absent.lock().push(point);
                }
            }
        }
        Ok(())
    }

    /// Mounts the local directory `bind/inner` over its replicated copy.
    ///
    /// The bind hides that directory. It is reached through a temporary second mount of the bind's parent, which has
    /// none of the mounts inside it.
    fn bind_local(&self, bind: &Path, inner: &Path) -> io::Result<()> {
        let view = RootedPath::entry(&self.marker.with_file_name("local"))?;
        let bound = RootedPath::entry(bind)?;
        view.create_directory()?;
        mount_bind(
            path_of(&RootedPath::open_root(&bind.with_file_name(""))?.open_directory()?),
            view.path(),
        )?;
        let mount = || {
            mount_change(view.path(), MountPropagationFlags::PRIVATE)?;
            let local = view.join(bind.file_name().unwrap_or_default()).join(inner);
            let source = local.open_directory()?;
            holdfast_system::directories::create_like(&bound.join(inner), &local.path())?;
            // The new mount must not appear in the replicated file system's own mount too.
            for propagation in [MountPropagationFlags::DOWNSTREAM, MountPropagationFlags::SHARED] {
                mount_change(path_of(&bound.open_directory()?), propagation)?;
            }
            Ok(mount_bind(
                path_of(&source),
                path_of(&bound.join(inner).open_directory()?),
            )?)
        };
        let mounted = mount();
        unmount(view.path(), UnmountFlags::DETACH)?;
        mounted
    }

    /// Creates the marker file if all binds of the critical units are mounted, and removes it otherwise.
    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    fn update_marker(&self) -> io::Result<()> {
        match (self.missing(|unit| unit.critical).is_empty(), self.marker.exists()) {
            (true, false) => fs::write(&self.marker, ""),
            (false, true) => fs::remove_file(&self.marker),
            _ => Ok(()),
        }
    }

    /// Returns each systemd service with the conditions that keep it from starting on the local directories.
    pub(crate) fn conditions(&self) -> Vec<Conditions> {
        let units = self.units.lock().clone();
        let of_unit = |unit: &Unit| {
            let UnitControl::Systemd { unit: service } = &unit.control else {
                return None;
            };
            let binds = self.binds_of(|other| other.critical || other.name == unit.name);
            Some(Conditions {
                service: service.clone(),
                binds: binds.into_iter().map(|(_, path)| path).collect(),
                marker: self.marker.clone(),
                start_limit: vip_agent_core::longest_start(unit.start_timeout),
                settings: unit.drop_in.clone(),
                restores_calls: unit.restores_calls,
            })
        };
        units.iter().filter_map(of_unit).collect()
    }
}
