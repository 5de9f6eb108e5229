//! Changes systemd's units when Holdfast takes the PBX's services over, and when it gives them back.

#![expect(
    clippy::disallowed_methods,
    reason = "only root can write to systemd's and Holdfast's configuration"
)]

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_config::service_files::{self, ServiceFile};
use holdfast_config::{Unit, UnitControl, atomic_file};
use holdfast_system::escape;
use holdfast_system::systemctl::{self, properties};

use crate::server::files::SYSTEMD;

pub const FREEPBX: &str = "freepbx.service";
/// The service that keeps the PBX's address on a server that has left its cluster.
pub const ADDRESS: &str = "pbx-address.service";
const END_ASTERISK: &str = "\
# Written by Holdfast. An Asterisk that `fwconsole restart` has started outside this service must end with it.
[Service]
ExecStartPre=-/usr/bin/pkill -KILL --ns 1 --nslist pid --exact safe_asterisk|asterisk
ExecStopPost=-/usr/bin/pkill -KILL --ns 1 --nslist pid --exact safe_asterisk|asterisk
";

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
        let file = ServiceFile::freepbx_drop_in(FREEPBX);
        file.write(END_ASTERISK)
            .with_context(|| format!("writing {}", escape::path(file.path())))?;
        reload()?;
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
