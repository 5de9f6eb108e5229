//! One node's part in `holdfast migrate`. The PBX's old data is set aside, and is neither deleted nor overwritten.
//!
//! `running` is this node's present configuration. `future` is the configuration after the migration, as written for
//! the node that runs the PBX, so `future.this == running.this` holds only on that node.
//!
//! A *bind* is a local directory over which the active node mounts the replicated one. To *set aside* a directory is to
//! move it to `DIRECTORY.before-holdfast`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::local_directories::{self, binds};
use holdfast_cluster::server::old_data::{aside, is_occupied, is_vacated, set_aside};
use holdfast_cluster::server::{files, profiles, services};
use holdfast_config::{Config, Unit, UnitControl, assignments, edit, preflight, text};
use holdfast_fuse_mount::occupant;
use holdfast_proto::setup::MigrateRequest;
use holdfast_proto::software::ImageRequest;
use holdfast_system::directories::entries;
use holdfast_system::processes::Process;
use holdfast_system::{escape, mounts};

use super::comparison;
use crate::server::preflight::network::{find_vip_interface, interface_with};

/// Returns the units that this node will run.
fn own_units<'a>(running: &Config, future: &'a Config) -> &'a [Unit] {
    if running.never_serves() { &[] } else { &future.units }
}

/// This node's part in `holdfast config update`. Returns a sentence about where it keeps the files that it has replaced.
fn update_profile(running: &Config, request: &MigrateRequest) -> Result<Vec<String>> {
    if request.check_only {
        files::ensure_known(running, &request.files)?;
        return Ok(Vec::new());
    }
    if !request.text.is_empty() {
        let future = holdfast_config::parse_without_keys(&running.file, &request.text)?;
        // The daemon's own configuration has the units of its start.
        let present = holdfast_config::load_without_keys(&running.file)?;
        let mut added = own_units(running, &future).to_vec();
        added.retain(|unit| present.units.iter().all(|known| known.control != unit.control));
        services::take_over(&added)?;
    }
    let kept = files::replace(running, &request.files)?;
    Ok(Vec::from_iter(
        kept.map(|kept| format!("The previous files are in {kept}.")),
    ))
}

/// Gives this server the files and settings that the future configuration needs. Returns a sentence about each change,
/// the container images that still have to be copied, and the name of the node to copy them from.
pub fn provision(running: &Config, request: &MigrateRequest) -> Result<(Vec<String>, Vec<ImageRequest>, String)> {
    if request.only_update_profile {
        return Ok((update_profile(running, request)?, Vec::new(), String::new()));
    }
    let future = holdfast_config::parse_without_keys(&running.file, &request.text)?;
    let source = future.cluster.nodes[future.this].name.clone();
    let mut notes = crate::server::survey::or_warning(crate::server::survey::prepare_fail2ban(&future, &[]));
    if let Some(prerequisites) = request.equipment.as_ref().filter(|_| future.this != running.this) {
        let (early, _) = crate::server::prerequisites::split(prerequisites);
        let may_replace = true;
        notes.extend(crate::server::prerequisites::install(running, &early, may_replace)?);
    }
    let mut images = Vec::new();
    for unit in own_units(running, &future) {
        let UnitControl::Compose(compose) = &unit.control else {
            continue;
        };
        for image in request.images.iter().filter(|it| it.unit == unit.name) {
            let wanted = ImageRequest {
                name: image.name.clone(),
                docker_socket: preflight::docker_socket(compose)
                    .unwrap_or_default()
                    .to_string_lossy()
                    .into_owned(),
                ..ImageRequest::default()
            };
            if !images.contains(&wanted) && comparison::compare_image(image, &future.units, &source).is_some() {
                images.push(wanted);
            }
        }
    }
    Ok((notes, images, source))
}

/// Makes the changes of a migration on a server that joins later.
pub fn adopt(config: &Config) -> Result<()> {
    if holdfast_cluster::server::is_in_servers_network() {
        services::take_over(config.own_units())?;
    }
    Ok(())
}

/// Checks that this node can be migrated. Unless the request has `check_only`, it then takes the PBX's services over,
/// sets the old directories aside and writes the new mount path. `MigrateRequest` explains the other flags.
pub fn prepare(running: &Config, request: &MigrateRequest) -> Result<()> {
    let file = &running.file;
    let future = holdfast_config::parse_without_keys(file, &request.text)?;
    let (directory, bound) = (&future.mount.path, binds(own_units(running, &future)));
    if request.only_unlink {
        if request.check_only && future.this != running.this {
            local_directories::ensure_nothing_is_hidden(
                &request.files,
                &bound,
                &future.cluster.nodes[future.this].name,
            )?;
        }
        return unlink(&bound, directory, request.check_only);
    }
    let (edited, _) = edit::with_values(
        file,
        &text::read(file)?,
        &[("mount", "path", &*directory.to_string_lossy())],
    )?;
    if running.units.is_empty() && !request.dry_run {
        profiles::remove_superseded(file, &request.files)?;
    }
    // The checks need the profile's files, so even a check installs them. A dry run removes them again, also after an
    // error.
    let written = files::install(&file.with_file_name(""), &request.files)?;
    let found = obstacles(running, &future, request.awaits_equipment);
    if request.dry_run {
        files::remove(&file.with_file_name(""), &written)?;
    }
    let mut obstacles = found?;
    let has_data = future.this == running.this;
    // Check that the `.before-holdfast` names are free only before the migration. Later, the migration itself uses
    // them.
    let moved = bound
        .iter()
        .filter(|it| request.check_only && local_directories::must_move(it, directory, has_data));
    obstacles.extend(moved.filter_map(|it| name_is_taken(it).or_else(|| local_directories::lacks_room(it))));
    if !running.never_serves() && future.this != running.this {
        let source = &future.cluster.nodes[future.this].name;
        let (accounts, images) = (
            request.accounts.iter(),
            request.images.iter().filter(|_| !request.awaits_equipment),
        );
        obstacles.extend(accounts.filter_map(|it| comparison::compare_account(it, &future.units, source)));
        obstacles.extend(images.filter_map(|it| comparison::compare_image(it, &future.units, source)));
    }
    // Before the operator has confirmed the migration, the old PBX still needs Pacemaker and its mounts.
    if !(request.check_only && request.unconfirmed) {
        let directories = Vec::from_iter([directory].into_iter().chain(&bound).cloned());
        obstacles.extend(old_managers(&directories)?);
    }
    ensure!(obstacles.is_empty(), "{}", obstacles.join("\n  "));
    if request.check_only {
        return Ok(());
    }
    // All checks have passed. The changes begin here.
    services::take_over(own_units(running, &future))?;
    if let Some(prerequisites) = &request.equipment {
        let (_, password_files) = crate::server::prerequisites::split(prerequisites);
        let may_replace = true;
        crate::server::prerequisites::install(running, &password_files, may_replace)?;
    }
    // On the node with the PBX's data, the migration can no longer be undone once the first old directory has been set
    // aside, here or in the loop below.
    set_aside(directory).with_context(|| format!("setting {} aside", escape::path(directory)))?;
    for path in &bound {
        local_directories::prepare(path, directory, has_data)
            .with_context(|| format!("setting {} aside", escape::path(path)))?;
        for inner in future
            .units
            .iter()
            .flat_map(|unit| &unit.keep_local)
            .filter_map(|it| it.strip_prefix(path).ok())
        {
            local_directories::keep(path, inner)
                .with_context(|| format!("keeping {} local", escape::path(path.join(inner))))?;
        }
        holdfast_cluster::server::local_changes::reset(running, path)?;
    }
    if holdfast_cluster::server::is_in_servers_network() {
        services::disable([services::ADDRESS])?;
    }
    if let Some(vips) = &future.vip {
        // Either the PBX is stopped, or this node is drained and restarts next.
        let may_interrupt = true;
        // A failure must not keep the PBX down. Status reports a file that still has the VIP.
        let _ = crate::server::network_files::remove_vips(running, vips, may_interrupt);
    }
    edit::replace(file, &edited).with_context(|| format!("writing {}", escape::path(file)))
}

/// Replaces the symbolic links at these paths with local directories.
fn unlink(directories: &BTreeSet<PathBuf>, mount: &Path, check_only: bool) -> Result<()> {
    for directory in directories {
        preflight::files::can_be_bound(directory, mount).map_err(anyhow::Error::msg)?;
        if !check_only {
            local_directories::create(directory, mount)
                .with_context(|| format!("creating {}", escape::path(directory)))?;
        }
    }
    Ok(())
}

/// Describes the conflict if the directory cannot be set aside because its `.before-holdfast` name exists.
fn name_is_taken(directory: &Path) -> Option<String> {
    let is_taken =
        directory.symlink_metadata().is_ok() && aside(directory).symlink_metadata().is_ok() && !is_vacated(directory);
    let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
    is_taken.then(|| format!("{kept} exists already. Rename it, because {name} gets that name"))
}

/// Describes the problems with this node's directories, VIP and units that would make the cut-over fail.
fn obstacles(running: &Config, future: &Config, awaits_prerequisites: bool) -> Result<Vec<String>> {
    let (directory, runs_pbx) = (&future.mount.path, future.this == running.this);
    let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
    let mut found = Vec::new();

    let table = mounts::own().unwrap_or_default();
    if let Some(volume) =
        mounts::containing(directory, &table).filter(|it| it.is_drbd() && !(runs_pbx && it.point == *directory))
    {
        let point = escape::path(&volume.point);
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
    if let Some(vip) = future.vip.as_ref().filter(|_| running.vip.is_none()) {
        // This node has no VIP configured yet, so vip-agent has not added the address.
        if let Some(holder) = interface_with(vip.address)?.filter(|_| !runs_pbx) {
            found.push(format!(
                "it has the VIP. If the PBX runs there, migrate there. Otherwise run `ip address flush dev {} to {}`",
                holder.name, vip.address
            ));
        }
        if !running.never_serves() {
            found.extend(find_vip_interface(vip).err());
        }
    }
    for unit in own_units(running, future) {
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
        // Check the unit without its binds, which the migration has yet to create.
        let mut unit = Unit {
            binds: Vec::new(),
            ..unit.clone()
        };
        if let (UnitControl::Compose(compose), true) = (&mut unit.control, awaits_prerequisites && !runs_pbx) {
            // The compose file has not been copied yet, so any regular file stands in for it during the check.
            compose.file.clone_from(&running.file);
        }
        let faults = preflight::unit(&unit, &future.units, directory).faults;
        found.extend(
            faults
                .iter()
                .filter(|fault| runs_pbx || !fault.awaits_copy)
                .map(|fault| format!("unit {}: {}", unit.name, fault.message)),
        );
    }
    Ok(found)
}

/// Describes what would still start the old PBX or mount its data: Pacemaker, and mounts at boot. The old PBX needs
/// these until the operator confirms the cut-over.
fn old_managers(directories: &[PathBuf]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    if Process::all().any(|process| process.program() == "pacemakerd") {
        found.push(
            "Pacemaker is running and would restart the PBX. Run `crm_attribute --name maintenance-mode --update true` \
             once, then `systemctl disable --now pacemaker corosync` on each node. The PBX keeps running"
                .to_owned(),
        );
    }
    for directory in directories {
        found.extend(boot_mounts(directory)?);
    }
    Ok(found)
}

/// Describes the fstab entries and mount units that would mount a volume at or below the directory at the next boot.
fn boot_mounts(directory: &Path) -> Result<Vec<String>> {
    let (name, kept) = (escape::path(directory), escape::path(aside(directory)));
    // A masked unit is a link to /dev/null.
    let read = |file: &Path| match file.is_file() {
        true => text::read(file).with_context(|| format!("reading {}", escape::path(file))),
        false => Ok(String::new()),
    };
    let mut found = Vec::new();
    if is_in_fstab(&read(Path::new("/etc/fstab"))?, directory) {
        found.push(format!(
            "/etc/fstab mounts a volume in {name}. Change that path to {kept}, and leave the volume mounted"
        ));
    }
    for file in entries(Path::new(files::SYSTEMD)).filter(|file| file.extension().is_some_and(|it| it == "mount")) {
        if assignments::values(&read(&file)?, "Where").any(|point| Path::new(point).starts_with(directory)) {
            found.push(format!(
                "{} mounts a volume in {name}. Disable that unit and move its file away, but leave the volume mounted",
                escape::path(file)
            ));
        }
    }
    Ok(found)
}

fn is_in_fstab(fstab: &str, directory: &Path) -> bool {
    let lines = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines
        .filter_map(|line| line.split_whitespace().nth(1))
        // fstab writes a space as `\040`.
        .any(|point| Path::new(&point.replace("\\040", " ")).starts_with(directory))
}
