//! One node's part in `holdfast migrate`. Nothing here deletes or overwrites data.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_config::{Config, UnitControl, edit, preflight, text};
use holdfast_fuse_mount::{Occupant, occupant};
use holdfast_proto::setup::MigrateRequest;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

use super::{files, mounts, run};
use crate::escape;
use crate::preflight::find_program;
use crate::preflight::network::{interfaces, vip_interface};

/// Returns where the old contents of a directory are kept.
pub fn aside(directory: &Path) -> PathBuf {
    format!("{}.before-holdfast", directory.display()).into()
}

/// Returns true if something must be set aside before Holdfast can mount there.
pub fn is_occupied(directory: &Path) -> bool {
    match occupant(directory) {
        Some(occupant) => matches!(occupant, Occupant::Other { .. }),
        None => fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()),
    }
}

pub(super) fn prepare(running: &Config, request: &MigrateRequest) -> Result<()> {
    let file = &running.file;
    let future = holdfast_config::parse_without_keys(file, &request.text)?;
    let directory = &future.mount.path;
    let (edited, _) = edit::with_values(
        file,
        &text::read(file)?,
        &[("mount", "path", &directory.to_string_lossy())],
    )?;
    files::install(&file.with_file_name(""), &request.files, &mut Vec::new())?;
    let mut obstacles = obstacles(running, &future)?;
    if !(request.check_only && request.unconfirmed) {
        obstacles.extend(old_managers(directory));
    }
    ensure!(obstacles.is_empty(), "{}", obstacles.join("\n  "));
    if request.check_only {
        return Ok(());
    }
    for unit in &future.units {
        if let UnitControl::Systemd { unit } = &unit.control {
            run(&["systemctl", "disable", "--now", "--", unit])?;
        }
    }
    set_aside(directory).with_context(|| format!("setting {} aside", escape::path(directory)))?;
    if let Some((interface, vip)) = foreign_vip(running, &future)? {
        // Otherwise removing the first address of a network removes this node's own address with it.
        fs::write(format!("/proc/sys/net/ipv4/conf/{interface}/promote_secondaries"), "1")
            .context("setting promote_secondaries")?;
        run(&["ip", "address", "flush", "dev", &interface, "to", &vip])?;
    }
    edit::replace(file, &edited).with_context(|| format!("writing {}", escape::path(file)))
}

/// Returns the interface and the address if this machine has the future VIP, and vip-agent has not added it.
fn foreign_vip(running: &Config, future: &Config) -> Result<Option<(String, String)>> {
    let Some(vip) = future.vip.as_ref().filter(|_| running.vip.is_none()) else {
        return Ok(None);
    };
    let holder = interfaces()?
        .into_iter()
        .find(|interface| interface.addresses.contains(&vip.address));
    Ok(holder.map(|interface| (interface.name, vip.address.to_string())))
}

/// Returns everything that would make the cut-over fail on this node, each with what to do.
fn obstacles(running: &Config, future: &Config) -> Result<Vec<String>> {
    let (directory, runs_pbx) = (&future.mount.path, future.this == running.this);
    let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
    let mut found = Vec::new();

    if let Some(volume) =
        mounts::containing(directory).filter(|it| it.is_drbd() && !(runs_pbx && it.point == *directory))
    {
        let point = escape::path(volume.point);
        found.push(format!(
            "DRBD holds {point}. If the PBX uses it, migrate that directory on that node. Otherwise run \
             `umount {point} && drbdadm secondary all` there"
        ));
    }

    if is_occupied(directory) && aside(directory).symlink_metadata().is_ok() {
        found.push(format!(
            "{kept} exists already. Rename it, because {name} gets that name"
        ));
    }
    if occupant(directory).is_none() && directory.symlink_metadata().is_ok_and(|it| !it.is_dir()) {
        found.push(format!(
            "{name} is a file or a symbolic link. Replace it with a directory or a bind mount"
        ));
    }
    match foreign_vip(running, future)? {
        Some((interface, vip)) if !runs_pbx => found.push(format!("it has the VIP. If the PBX runs there, migrate there. Otherwise run `ip address flush dev {interface} to {vip}`")),
        Some(_) if find_program("ip").is_none() => found.push("`ip` is missing. Install the package iproute2".to_owned()),
        _ => {}
    }
    if let Some(vip) = future.vip.as_ref().filter(|_| running.vip.is_none()) {
        found.extend(vip_interface(vip, &interfaces()?).err());
    }
    for unit in &future.units {
        if let UnitControl::Systemd { unit } = &unit.control
            && let file = Path::new(files::SYSTEMD).join(unit)
            && file.is_symlink()
            && file.is_file()
        {
            found.push(format!(
                "{} is a link, which disabling the service would delete. If it is an alias, use the service's real \
                 name. Otherwise replace the link with a copy",
                escape::path(file)
            ));
        }
        let faults = preflight::unit(unit, directory).faults;
        found.extend(
            faults
                .iter()
                .map(|fault| format!("unit {}: {}", unit.name, fault.message)),
        );
    }
    Ok(found)
}

/// Returns what still starts the old PBX or mounts its data. These must stay until the operator confirms the cut-over.
fn old_managers(directory: &Path) -> Vec<String> {
    let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
    let mut found = Vec::new();
    if mounts::processes().any(|process| fs::read(process.join("comm")).is_ok_and(|name| name == b"pacemakerd\n")) {
        found.push(
            "Pacemaker is running and would restart the PBX. Run `pcs property set maintenance-mode=true` once, then \
             `systemctl disable --now pacemaker` on each node. The PBX keeps running"
                .to_owned(),
        );
    }
    if is_in_fstab(&text::read(Path::new("/etc/fstab")).unwrap_or_default(), directory) {
        found.push(format!(
            "/etc/fstab mounts a volume in {name}. Change that path to {kept}, and leave the volume mounted"
        ));
    }
    for file in
        files::entries(Path::new(files::SYSTEMD)).filter(|file| file.extension().is_some_and(|it| it == "mount"))
    {
        let unit = text::read(&file).unwrap_or_default();
        let mut assignments = unit.lines().filter_map(|line| line.split_once('='));
        if assignments.any(|(key, point)| key.trim() == "Where" && Path::new(point.trim()).starts_with(directory)) {
            found.push(format!(
                "{} mounts a volume in {name}. Disable that unit and move its file away, but leave the volume mounted",
                escape::path(file)
            ));
        }
    }
    found
}

fn is_in_fstab(fstab: &str, directory: &Path) -> bool {
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .filter_map(|line| line.split_whitespace().nth(1))
        .any(|point| Path::new(&point.replace("\\040", " ")).starts_with(directory))
}

/// A directory is renamed, and a volume is mounted at the other name instead.
fn set_aside(directory: &Path) -> Result<()> {
    let mut kept = aside(directory);
    if matches!(occupant(directory), Some(Occupant::Other { .. })) {
        fs::create_dir(&kept)?;
        mount_bind_recursive(directory, &kept)?;
        unmount(directory, UnmountFlags::DETACH)?;
        // The volume may have hidden files in its mount point.
        kept.as_mut_os_string().push("-hidden");
    }
    if is_occupied(directory) {
        renameat_with(CWD, directory, CWD, &kept, RenameFlags::NOREPLACE)?;
        fs::File::open(kept.with_file_name("."))?.sync_all()?;
    }
    Ok(())
}
