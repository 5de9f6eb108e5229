//! Binds the replicated directories over the local ones while this node is active, and keeps the PBX's services from
//! starting on the local ones.

use std::fs;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use holdfast_beneath::RootedPath;
use holdfast_config::binds::{Mounts, detach, detach_dead};
use holdfast_config::preflight::files::is_linked;
use holdfast_config::{Unit, UnitControl, atomic_file, link_target};
use holdfast_status::internal::Fault;
use tracing::{info, warn};

use super::spawn::off_runtime;
use super::{ClusterView, lock, misconfigured, systemd};
use crate::error::{Error, Result};

const SYSTEMD: &str = "/etc/systemd/system";
const DROP_IN: &str = "holdfast-binds.conf";

#[derive(Default)]
pub(crate) struct Binds {
    mount: PathBuf,
    /// This file exists while the critical units' directories are bound. A local directory may be a mount point too.
    marker: PathBuf,
    cluster: Arc<ClusterView>,
    units: Mutex<Vec<Unit>>,
    /// Held while mounts or drop-ins are changed.
    changing: Mutex<()>,
    has_old_drop_ins: AtomicBool,
    needs_reload: AtomicBool,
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

    pub(super) fn follow(&self, units: &[Unit]) {
        *lock(&self.units) = units.to_vec();
        self.has_old_drop_ins.store(true, Ordering::Relaxed);
    }

    pub(super) fn mount(&self) -> &Path {
        &self.mount
    }

    /// Returns true for a path that only the active node can read.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.replicated()
            .iter()
            .chain([&self.mount])
            .any(|it| path.starts_with(it))
    }

    /// Returns the links and binds of all units.
    pub(super) fn replicated(&self) -> Vec<PathBuf> {
        let units = lock(&self.units);
        units
            .iter()
            .flat_map(|unit| unit.links.iter().chain(&unit.binds))
            .cloned()
            .collect()
    }

    /// Returns the binds of these units, without those that are still links, each with its unit's name.
    fn of(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, PathBuf)> {
        let units = lock(&self.units).clone();
        let chosen = units.iter().filter(|unit| is_chosen(unit));
        let all = chosen.flat_map(|unit| unit.binds.iter().map(|path| (unit.name.clone(), path.clone())));
        // Unlike most calls, `readlink` asks nothing of a mount that hangs.
        all.filter(|(_, path)| fs::read_link(path).is_err() || is_linked(path, &self.mount).is_err())
            .collect()
    }

    fn missing(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, PathBuf)> {
        let mut all = self.of(is_chosen);
        if let Some(Ok(mounts)) = all.first().map(|_| Mounts::read()) {
            all.retain(|(_, path)| !mounts.is_bound(path, &self.mount));
        }
        all
    }

    pub(crate) fn unbound(&self) -> Vec<String> {
        Vec::from_iter(
            self.missing(|_| true)
                .iter()
                .map(|(_, path)| path.display().to_string()),
        )
    }

    /// Makes sure that a unit would start on the replicated data. It may use the directories of any critical unit.
    pub(super) async fn prepare(self: &Arc<Self>, unit: &str) -> Result<()> {
        if lock(&self.units).iter().all(|unit| unit.binds.is_empty()) {
            return Ok(());
        }
        let (this, name) = (self.clone(), unit.to_owned());
        off_runtime(move || {
            let failures = this.bind_missing(|unit| unit.critical || unit.name == name);
            failures
                .into_iter()
                .next()
                .map_or(Ok(()), |(_, what)| Err(Error::Unhealthy { what }))
        })
        .await
    }

    /// Brings the mounts and the drop-ins up to date, and returns what has failed, by unit.
    pub(crate) async fn keep(self: &Arc<Self>) -> Vec<(String, Fault)> {
        let this = self.clone();
        let problems = off_runtime(move || Ok(this.keep_blocking())).await.unwrap_or_default();
        if self.needs_reload.swap(false, Ordering::Relaxed) && systemd::reload().await.is_err() {
            self.needs_reload.store(true, Ordering::Relaxed);
        }
        problems
    }

    fn keep_blocking(&self) -> Vec<(String, Fault)> {
        let mut problems = Vec::new();
        if self.cluster.is_fenced() && !self.of(|_| true).is_empty() {
            let _changing = lock(&self.changing);
            if let Err(error) = detach_dead(&self.replicated()).and_then(|()| self.mark()) {
                warn!(%error, "cannot detach the replicated directories");
            }
        } else if self.cluster.is_writable() {
            let advice = "Import the directory with `holdfast import --into`, or remove it from `binds`.";
            let failures = self.bind_missing(|_| true).into_iter();
            problems.extend(failures.map(|(unit, what)| (unit, misconfigured(what, advice))));
        }
        if let Err(error) = self.write_drop_ins() {
            let what =
                format!("the PBX's services could be started on the local directories: writing to {SYSTEMD}: {error}");
            problems.push((String::new(), misconfigured(what, "Make that directory writable.")));
        }
        problems
    }

    fn bind_missing(&self, is_chosen: impl Fn(&Unit) -> bool) -> Vec<(String, String)> {
        let _changing = lock(&self.changing);
        let mut failures = Vec::new();
        let missing = self.missing(is_chosen);
        for (position, (unit, path)) in missing.iter().enumerate() {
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
        if let Err(error) = self.mark() {
            warn!(%error, "cannot bring the binds up to date");
        }
        failures
    }

    /// Both directories are opened first, because the PBX's user could put a link in the place of either.
    fn bind(&self, path: &Path) -> io::Result<()> {
        let source = RootedPath::open_root(&self.mount)?
            .join(link_target(Path::new(""), path))
            .open_directory()?;
        // A restore replaces a directory, and the bind of the previous one would stay underneath.
        detach(path)?;
        let local = RootedPath::anywhere(&path.with_file_name(""))?.join(path.file_name().unwrap_or_default());
        holdfast_system::directories::create_like(&local, &link_target(&self.mount, path))?;
        let target = local.open_directory()?;
        let name = |file: &fs::File| format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::mount::mount_bind(name(&source), name(&target))?;
        info!("{} shows the replicated data", path.display());
        Ok(())
    }

    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    fn mark(&self) -> io::Result<()> {
        match (self.missing(|unit| unit.critical).is_empty(), self.marker.exists()) {
            (true, false) => fs::write(&self.marker, ""),
            (false, true) => fs::remove_file(&self.marker),
            _ => Ok(()),
        }
    }

    /// The first line tells this node's drop-ins from those of another agent on the same machine.
    fn heading(&self) -> String {
        format!(
            "# Written by Holdfast. The service may only start on the data in {:?}.\n",
            self.mount
        )
    }

    fn drop_in(&self, unit: &Unit) -> Option<(PathBuf, String)> {
        let UnitControl::Systemd { unit: service } = &unit.control else {
            return None;
        };
        let line = |key: &str, path: &Path| {
            format!(
                "{key}={}\n",
                path.to_string_lossy().replace('%', "%%").replace('\n', " ")
            )
        };
        let paths = self.of(|other| other.critical || other.name == unit.name);
        let conditions = String::from_iter(paths.iter().map(|(_, path)| line("ConditionPathIsMountPoint", path)));
        let text = format!(
            "{}[Unit]\n{}{conditions}",
            self.heading(),
            line("ConditionPathExists", &self.marker)
        );
        (!paths.is_empty()).then(|| (Path::new(SYSTEMD).join(format!("{service}.d/{DROP_IN}")), text))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "only root can write to systemd's configuration"
    )]
    fn write_drop_ins(&self) -> io::Result<()> {
        let _changing = lock(&self.changing);
        let units = lock(&self.units).clone();
        let wanted = Vec::from_iter(units.iter().filter_map(|unit| self.drop_in(unit)));
        for (file, text) in &wanted {
            if !fs::read_to_string(file).is_ok_and(|found| found == *text) {
                fs::create_dir_all(file.with_file_name(""))?;
                atomic_file::write(file, text.as_bytes(), 0o644)?;
                self.needs_reload.store(true, Ordering::Relaxed);
            }
        }
        if self.has_old_drop_ins.swap(false, Ordering::Relaxed) {
            for file in fs::read_dir(SYSTEMD)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path().join(DROP_IN))
            {
                let is_own = fs::read_to_string(&file).is_ok_and(|text| text.starts_with(&self.heading()));
                if is_own && wanted.iter().all(|(other, _)| *other != file) {
                    fs::remove_file(file).inspect_err(|_| self.has_old_drop_ins.store(true, Ordering::Relaxed))?;
                    self.needs_reload.store(true, Ordering::Relaxed);
                }
            }
        }
        Ok(())
    }
}
