//! One server's part in `holdfast leave`. Every step here is idempotent, and none deletes data.
//!
//! A *bind* is a local directory over which the active node mounts the replicated one, and a *link* is a symbolic link
//! into the mount. `aside` gives the name under which the migration has kept a directory's old contents.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::left::{Left, MARKER, SERVICE, remove_service};
use holdfast_cluster::server::local_directories::{self, binds};
use holdfast_cluster::server::old_data::{aside, is_occupied};
use holdfast_cluster::server::{is_in_servers_network, services};
use holdfast_config::preflight::files::is_linked;
use holdfast_config::{Config, Vip};
use holdfast_fuse_mount::{occupant, unseal};
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{escape, interfaces, systemctl};
use rustix::fs::RenameFlags;

use crate::server::firewall;
use crate::server::preflight::network::find_vip_interface;
use crate::server::prerequisites::PASSWORD_FILES;

const OWN_SERVICES: [&str; 3] = ["holdfast-backup.service", "vip-agent.service", "holdfast.service"];
const ADDRESS_SCRIPT: &str = "/usr/local/sbin/pbx-address";
/// The mount point from before a migration. The migration leaves it behind as an immutable directory.
const FIRST_MOUNT: &str = "/srv/holdfast";

/// Fails unless Holdfast runs as the server's own service, with the default configuration file.
pub fn ensure_possible(config: &Config) -> Result<()> {
    ensure!(
        is_in_servers_network()
            && config.file == Path::new(holdfast_config::defaults::CONFIG_FILE)
            && services::exists("holdfast.service"),
        "Holdfast does not run as holdfast.service with its usual configuration file; see \"Rollback\" in docs/migrate.md"
    );
    Ok(())
}

/// Installs and starts a systemd service that runs `holdfast` with these arguments until it succeeds.
pub fn start_service(arguments: &str) -> Result<()> {
    let program = holdfast_config::version::installed_path()?.display().to_string();
    let text = format!(
        "[Unit]\nDescription=Complete `holdfast leave`\nWants=network-online.target\nAfter=network-online.target docker.service\n\
         ConditionFileIsExecutable={program}\nStartLimitIntervalSec=0\n\
         [Service]\nExecStart={program:?} {arguments}\nRestart=on-failure\nRestartSec=10\nKillMode=process\n\
         [Install]\nWantedBy=multi-user.target\n"
    );
    services::install(SERVICE, &text)?;
    Ok(systemctl::run(&["start", "--no-block", SERVICE]).map(drop)?)
}

/// Writes the marker that keeps Holdfast's services from starting, and that `state` reads.
pub fn mark(config: &Config, left: Left) -> Result<()> {
    services::write_file(
        &config.file.with_file_name(MARKER),
        if left == Left::WithPbx { "pbx\n" } else { "standby\n" },
        0o644,
    )
}

/// Stops and disables Holdfast's services, detaches its mounts, and removes its empty mount points.
pub(crate) fn stop_holdfast(config: &Config) -> Result<()> {
    services::disable(OWN_SERVICES)?;
    crate::server::fail2ban::keep_only_logs()?;
    remove_mounts(config)
}

/// Does what `stop_holdfast` does, but leaves the slow `disable_holdfast` for later. The marker keeps the services down.
pub(crate) fn halt_holdfast(config: &Config) -> Result<()> {
    let all = ["holdfast-backup.timer"].into_iter().chain(OWN_SERVICES);
    systemctl::control(&["stop"], &Vec::from_iter(all.filter(|it| services::exists(it))))?;
    remove_mounts(config)
}

pub(crate) fn disable_holdfast() -> Result<()> {
    services::disable(OWN_SERVICES)?;
    crate::server::fail2ban::remove_settings()
}

fn remove_mounts(config: &Config) -> Result<()> {
    for directory in binds(&config.units).iter().chain([&config.mount.path]) {
        holdfast_config::binds::detach(directory).with_context(|| format!("detaching {}", escape::path(directory)))?;
    }
    for point in [&config.mount.path, Path::new(FIRST_MOUNT)] {
        if occupant(point).is_none() && point.is_dir() && !point.is_symlink() && !is_occupied(point) {
            unseal(point)
                .and_then(|()| RootedPath::entry(point)?.remove_directory())
                .with_context(|| format!("removing the mount point {}", escape::path(point)))?;
        }
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    let target = RootedPath::entry(to)?;
    let renamed = RootedPath::entry(from)?
        .rename(&target, RenameFlags::empty())
        .and_then(|()| target.sync_parent());
    renamed.with_context(|| format!("renaming {} to {}", escape::path(from), escape::path(to)))
}

/// Takes a standby out of the cluster. The server gets back the directories that it had before Holdfast, and its PBX
/// stays disabled.
pub(crate) fn retire_standby(config: &Config) -> Result<()> {
    mark(config, Left::AsStandby)?;
    stop_holdfast(config)?;
    crate::server::jobs::release(config, Left::AsStandby)?;
    services::disable(services::of(config.own_units()).rev())?;
    services::sync()?;
    let (mount, units) = (&config.mount.path, config.own_units());
    // Put each old directory back, unless its path is in use or it is a mount point. A link that gets no old directory
    // back becomes a local directory.
    for directory in binds(units).iter().chain([mount]) {
        let (is_link, old) = (is_linked(directory, mount), aside(directory));
        let is_free = directory.symlink_metadata().is_err() || (!directory.is_symlink() && !is_occupied(directory));
        if (is_link || is_free) && old.is_dir() && occupant(&old).is_none() {
            if is_link {
                RootedPath::entry(directory)?.remove_file()?;
            }
            rename(&old, directory)?;
        } else if is_link {
            local_directories::create(directory, mount)?;
        }
    }
    for file in PASSWORD_FILES.map(Path::new).iter().filter(|it| aside(it).is_file()) {
        rename(&aside(file), file)?;
    }
    services::remove_drop_ins()?;
    firewall::close(config)?;
    remove_service()
}

/// Returns the names under which `place` keeps what a directory held while the node was a standby.
pub(crate) fn replaced_names(directory: &Path) -> impl Iterator<Item = PathBuf> {
    (1..).map(move |number: u32| format!("{}.standby-{number}", directory.display()).into())
}

/// Replaces `directory` with `copy`, by a rename or by a symbolic link. The replaced directory is kept under another
/// name unless it is empty.
pub fn place(copy: &Path, directory: &Path, as_link: bool) -> Result<()> {
    // An earlier run has already renamed the copy or created the link.
    if !copy.try_exists()? || fs::read_link(directory).is_ok_and(|target| target == copy) {
        ensure!(
            copy.exists() || !as_link,
            "{} is missing. Mount its volume",
            escape::path(copy)
        );
        return Ok(());
    }
    let place = RootedPath::entry(directory)?;
    if directory.is_symlink() {
        place.remove_file()?;
    } else if directory.exists() && place.remove_directory().is_err() {
        rename(
            directory,
            &replaced_names(directory)
                .find(|it| !it.exists())
                .context("no name is free")?,
        )?;
    }
    if !as_link {
        return rename(copy, directory);
    }
    place.create_symlink(copy)?;
    Ok(place.sync_parent()?)
}

/// Returns each VIP with its prefix, followed by its interface.
pub fn addresses(config: &Config) -> Result<Vec<String>> {
    let (all, mut words) = (interfaces::list()?, Vec::new());
    for it in config.vip.iter().flat_map(Vip::addresses) {
        let configured = Vip {
            interface: it.interface.clone(),
            ..Vip::new(it.address, it.prefix)
        };
        let holder = all.iter().find(|interface| interface.addresses.contains(&it.address));
        let interface = holder
            .map_or_else(|| find_vip_interface(&configured), |it| Ok(it.name.clone()))
            .map_err(anyhow::Error::msg)?;
        words.extend([format!("{}/{}", it.address, it.prefix), interface]);
    }
    Ok(words)
}

/// Installs a service that assigns the `addresses` to this server, now and at every boot.
pub(crate) fn keep_addresses(config: &Config, addresses: &[String]) -> Result<()> {
    write_address_service(config, addresses)?;
    systemctl::run(&["enable", services::ADDRESS])?;
    services::sync()?;
    Ok(systemctl::control(&["restart"], &[services::ADDRESS])?)
}

/// Writes the service of `keep_addresses`, but neither enables nor starts it.
pub(crate) fn write_address_service(config: &Config, addresses: &[String]) -> Result<()> {
    let (arguments, before) = (
        addresses.join(" "),
        Vec::from_iter(services::of(&config.units)).join(" "),
    );
    services::write_file(ADDRESS_SCRIPT.as_ref(), include_str!("pbx-address.sh"), 0o755)?;
    let text = format!(
        "[Unit]\nDescription=The address of the PBX\nWants=network-online.target\nAfter=network-online.target\n\
         Before=docker.service {before}\n\
         [Service]\nExecStartPre={ADDRESS_SCRIPT} once {arguments}\nExecStart={ADDRESS_SCRIPT} always {arguments}\nRestart=always\n\
         [Install]\nWantedBy=multi-user.target\n"
    );
    services::write_unit(services::ADDRESS, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_takes_the_place_of_the_local_directory_only_once() {
        for as_link in [false, true] {
            let top = tempfile::tempdir().unwrap();
            let path = |name: &str| top.path().join(name);
            for name in ["copy/current", "data/local"] {
                fs::create_dir_all(path(name)).unwrap();
            }
            for _ in 0..2 {
                place(&path("copy"), &path("data"), as_link).unwrap();
                assert!(
                    path("data/current").exists()
                        && path("data.standby-1/local").exists()
                        && !path("data.standby-2").exists()
                );
            }
        }
    }
}
