//! Changes systemd's units when Holdfast takes the PBX's services over, and when it gives them back.

#![expect(
    clippy::disallowed_methods,
    reason = "only root can write to systemd's and Holdfast's configuration"
)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_config::service_files;
use holdfast_config::{Unit, UnitControl, atomic_file};
use holdfast_system::clock::Stopwatch;
use holdfast_system::processes::members_below;
use holdfast_system::systemctl::{self, properties};
use holdfast_system::{daemons, escape};
use rustix::process::{Pid, Signal, kill_process};

use crate::server::files::SYSTEMD;

const FREEPBX: &str = "freepbx.service";
/// The service that keeps the PBX's address on a server that has left its cluster.
pub const ADDRESS: &str = "pbx-address.service";
/// How long killed processes may take to end.
const KILLED_WITHIN: Duration = Duration::from_secs(10);

pub fn exists(unit: &str) -> bool {
    properties(unit, "LoadState").is_ok_and(|state| state == ["loaded"])
}

/// Returns the sockets, timers and paths that would start a service on demand, followed by the service itself.
pub fn with_triggers(service: &str) -> Result<Vec<String>> {
    Ok([properties(service, "TriggeredBy")?, vec![service.to_owned()]].concat())
}

fn path(name: &str) -> PathBuf {
    Path::new(SYSTEMD).join(name)
}

fn reload() -> Result<()> {
    Ok(systemctl::run(&["daemon-reload"]).map(drop)?)
}

pub fn write_file(file: &Path, contents: &(impl AsRef<[u8]> + ?Sized), mode: u32) -> Result<()> {
    fs::create_dir_all(file.with_file_name(""))
        .and_then(|()| atomic_file::write(file, contents.as_ref(), mode))
        .with_context(|| format!("writing {}", escape::path(file)))
}

pub fn write_unit(name: &str, text: &str) -> Result<()> {
    write_file(&path(name), text, 0o644)
}

/// Writes a unit, and enables it durably.
pub fn install(name: &str, text: &str) -> Result<()> {
    write_unit(name, text)?;
    systemctl::run(&["enable", name])?;
    sync()
}

/// Syncs the file system that holds systemd's units, because systemctl does not sync the links with which it enables a
/// unit.
pub fn sync() -> Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(SYSTEMD)?)?)
}

/// Undoes `install`, without stopping the unit.
pub fn remove(name: &str) -> Result<()> {
    if path(name).exists() {
        systemctl::run(&["disable", "--no-reload", name])?;
        fs::remove_file(path(name)).with_context(|| format!("removing {name}"))?;
        reload()?;
    }
    Ok(())
}

/// Stops and disables services with their triggers. One command disables them all, because each such command reloads systemd.
pub fn disable<'a>(services: impl IntoIterator<Item = &'a str>) -> Result<()> {
    let is_off = |state: &String| ["inactive", "failed", "disabled", "static"].contains(&state.as_str());
    let mut names = Vec::new();
    for service in services.into_iter().filter(|service| exists(service)) {
        for name in with_triggers(service)? {
            if !properties(&name, "ActiveState,UnitFileState")?.iter().all(is_off) {
                names.push(name);
            }
        }
    }
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if !names.is_empty() {
        systemctl::control(&["disable"], &names)?;
    }
    // `disable --now` does not stop the service of a SysV script.
    for name in names {
        systemctl::control(&["stop"], &[name])?;
    }
    Ok(())
}

/// Returns the systemd services among the units.
pub fn of(units: &[Unit]) -> impl DoubleEndedIterator<Item = &str> {
    units.iter().filter_map(|unit| match &unit.control {
        UnitControl::Systemd { unit } => Some(unit.as_str()),
        _ => None,
    })
}

/// Stops and disables the units' services. vip-agent enables them again when their conditions are in force.
pub fn take_over(units: &[Unit]) -> Result<()> {
    disable(of(units).rev())?;
    if of(units).any(|service| service == FREEPBX) {
        disable(["asterisk.service"])?;
    }
    end_remains(units)
}

/// Returns the processes in the cgroup of a service, whatever its state is.
pub fn processes(service: &str) -> Result<Vec<Pid>> {
    let name = properties(service, "ControlGroup")?.pop().unwrap_or_default();
    let Some(name) = name.strip_prefix('/') else {
        return Ok(Vec::new());
    };
    // systemd mounts its hierarchy at one of these paths.
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
    Ok(roots.iter().flat_map(|root| members_below(&root.join(name))).collect())
}

/// Ends what still runs of the units after systemd has stopped their services: the processes that a script has not
/// waited for, and the daemons of the units' users.
pub fn end_remains(units: &[Unit]) -> Result<()> {
    for unit in units.iter().rev() {
        let UnitControl::Systemd { unit: service } = &unit.control else {
            continue;
        };
        let began = Stopwatch::start();
        let mut signalled = Vec::new();
        loop {
            let mut remains = processes(service)?;
            remains.extend(unit.daemon_user().map(daemons::of_user).unwrap_or_default());
            let Some(first) = remains.first() else { break };
            ensure!(
                began.elapsed() < unit.stop_timeout + KILLED_WITHIN,
                "process {first} of unit {} still runs although it was killed",
                unit.name
            );
            // A signal fails if its process has ended meanwhile.
            for process in remains {
                if began.elapsed() >= unit.stop_timeout {
                    let _ = kill_process(process, Signal::KILL);
                } else if !signalled.contains(&process) {
                    let _ = kill_process(process, Signal::TERM);
                    signalled.push(process);
                }
            }
            std::thread::park_timeout(Duration::from_millis(50));
        }
    }
    Ok(())
}

/// Removes Holdfast's systemd drop-ins, so that the PBX's services can start on the local directories.
pub fn remove_drop_ins() -> Result<()> {
    for file in service_files::existing() {
        file.remove()
            .with_context(|| format!("removing {}", escape::path(file.path())))?;
    }
    reload()
}
