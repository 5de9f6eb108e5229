//! Reads and installs the *prerequisites* of the units: the files, firewall services and jobs that a server needs in
//! order to run them. `migrate` and `join` copy them from another node, in the gRPC message `Equipment`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::file_copy::tree;
use holdfast_cluster::server::old_data::aside;
use holdfast_cluster::server::{run, words_of};
use holdfast_config::{Config, Unit, UnitControl};
use holdfast_health::status::words;
use holdfast_proto::setup::Equipment;
use holdfast_proto::software::Tree;
use holdfast_system::directories::entries;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::server::firewall::{self, Firewall};
use crate::server::jobs::FUSIONPBX_JOBS;

const SERVICES: &str = "/etc/firewalld/services";
/// An existing firewalld zone is never replaced, because it may be what lets the operator or the other nodes connect.
const ZONES: &str = "/etc/firewalld/zones";
const PORTSIP: &str = "/opt/portsip";
/// Each installation of FreePBX has its own password for the database in this file.
pub(crate) const FREEPBX_SETTINGS: &str = "/etc/freepbx.conf";
const FREEPBX_OLD_SETTINGS: &str = "/etc/amportal.conf";
/// The files with a PBX's database password. A server needs its own versions while it has its own database, and again
/// after `holdfast leave`.
pub(crate) const PASSWORD_FILES: [&str; 4] = [
    FREEPBX_SETTINGS,
    FREEPBX_OLD_SETTINGS,
    FUSIONPBX_JOBS[0],
    FUSIONPBX_JOBS[1],
];

/// Returns the directory's entries whose names begin with `first` and end with `last`.
fn named(directory: &Path, first: &'static str, last: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    let matches = move |name: &str| name.starts_with(first) && name.ends_with(last);
    entries(directory).filter(move |path| path.file_name().and_then(|it| it.to_str()).is_some_and(matches))
}

/// Returns the paths that the unit compares between the nodes, and the related files that its vendor's installer
/// creates.
fn paths(unit: &Unit) -> Vec<PathBuf> {
    let mut all = Vec::from_iter(unit.compared().into_iter().map(|(_, path)| path));
    if all.contains(&FREEPBX_SETTINGS.into()) {
        all.push(FREEPBX_OLD_SETTINGS.into());
    }
    if let UnitControl::Compose(compose) = &unit.control {
        all.extend(compose.files().into_iter().chain([compose.directory().join(".env")]));
        if compose.file.starts_with(PORTSIP) {
            all.extend(named(PORTSIP.as_ref(), "", ".sh").chain(named(compose.directory(), ".configure_", "")));
            all.extend(named(SERVICES.as_ref(), "portsip-", ".xml"));
            all.push("/etc/sysctl.d/ip_unprivileged_port_start.conf".into());
        }
    }
    all
}

/// Collects the prerequisites from this server.
pub fn read(config: &Config) -> Result<Equipment> {
    let all = BTreeSet::from_iter(config.own_units().iter().flat_map(paths));
    let mut trees = tree::read_all(config, all.iter().map(|path| (String::new(), path.clone())));
    trees.retain(|tree| !tree.entries.is_empty());
    let mut firewall_services = Vec::new();
    if Firewall::find() == Some(Firewall::Firewalld) {
        firewall_services = enabled_services(&firewall::zone(config, None)?)?;
        firewall_services.retain(|name| all.contains(&Path::new(SERVICES).join(format!("{name}.xml"))));
    }
    Ok(Equipment {
        trees,
        firewall_services,
        jobs: crate::server::jobs::export(config),
    })
}

fn enabled_services(zone: &str) -> Result<Vec<String>> {
    words_of(&["firewall-cmd", zone, "--list-services"])
}

/// Splits the prerequisites into two parts. A migration installs the first while it can still be undone. It installs
/// the second, the password files that would replace existing ones, afterward.
pub fn split(all: &Equipment) -> (Equipment, Equipment) {
    let is_late = |tree: &Tree| PASSWORD_FILES.contains(&tree.path.as_str()) && Path::new(&tree.path).exists();
    let (mut early, mut late) = (all.clone(), Equipment::default());
    late.trees.extend(early.trees.extract_if(.., |tree| is_late(tree)));
    (early, late)
}

/// Installs the files, firewall services and jobs, and returns a sentence about each change. `config` is this node's
/// configuration, and may still lack the units.
pub fn install(config: &Config, prerequisites: &Equipment, may_replace: bool) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    if config.never_serves() {
        return Ok(notes);
    }
    let is_needed = |(path, tree): &(PathBuf, &Tree)| {
        !path.exists() || (may_replace && !path.starts_with(ZONES) && !tree::is_present(tree))
    };
    let trees = Vec::from_iter(
        prerequisites
            .trees
            .iter()
            .map(|tree| (PathBuf::from(&tree.path), tree))
            .filter(is_needed),
    );
    // Keep this server's own password files before they are replaced, because `holdfast leave` puts them back.
    for (path, _) in trees
        .iter()
        .filter(|(_, tree)| PASSWORD_FILES.contains(&tree.path.as_str()))
    {
        let kept = aside(path);
        if path.exists() && !kept.exists() {
            RootedPath::entry(&kept)?
                .create_hard_link(&RootedPath::entry(path)?)
                .with_context(|| format!("keeping {}", escape::path(path)))?;
        }
    }
    if !trees.is_empty() {
        let kept = tree::write_all(config, &trees)?.kept_in;
        notes.push(format!(
            "Copied {}.",
            words::list(&Vec::from_iter(trees.iter().map(|(path, _)| escape::path(path))))
        ));
        notes.extend((!kept.is_empty()).then(|| format!("The previous files are in {kept}.")));
    }
    for (_, tree) in trees.iter().filter(|(path, _)| path.starts_with("/etc/sysctl.d")) {
        notes.extend(
            run(&["sysctl", "--load", &tree.path])
                .err()
                .map(|error| format!("WARNING: {error:#}.")),
        );
    }
    for name in &prerequisites.firewall_services {
        if Firewall::find() != Some(Firewall::Firewalld) {
            notes.push(format!("WARNING: firewalld does not run here, so its service {name} is not enabled. Start it, and run `holdfast node prepare`."));
        } else if let zone = firewall::zone(config, None)?
            && !enabled_services(&zone)?.contains(name)
        {
            firewall::change_firewalld(&[zone, format!("--add-service={name}")])?;
            notes.push(format!("Enabled the firewall service {name}."));
        }
    }
    notes.extend(crate::server::jobs::install(config, &prerequisites.jobs, may_replace)?);
    Ok(notes)
}
