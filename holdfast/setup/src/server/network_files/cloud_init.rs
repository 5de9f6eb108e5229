//! Keeps cloud-init from adding the VIP. On Azure, it writes the secondary addresses of an interface into its network
//! file at every boot.

use std::path::Path;

use anyhow::{Context as _, Result};
use holdfast_cluster::server::services;
use holdfast_config::Vip;
use holdfast_system::directories::entries;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, unless_missing};

use super::{edit, text_of};

const SETTINGS: &str = "etc/cloud/cloud.cfg.d/90-holdfast.cfg";
const OPTION: &str = "apply_network_config_for_secondary_ips";
/// cloud-init reads the settings of its data source once, and takes them from this file at later boots. Without the
/// file it reads them again. It still recognises the server by its id, and so does not provision it again.
const CACHE: &str = "var/lib/cloud/instance/obj.pkl";

/// Turns the secondary addresses off, and returns a sentence if it has. A server that has a secondary address other
/// than a VIP depends on them, and so is left alone. `root` is `/`, except in a test.
pub(super) fn turn_secondary_addresses_off(root: &Path, vips: &Vip) -> Result<Option<String>> {
    let settings = root.join(SETTINGS);
    let written = text_of(root.join("etc/netplan/50-cloud-init.yaml"));
    let is_azure = text_of(root.join("var/lib/cloud/instance/datasource")).starts_with("DataSourceAzure");
    let has_other = edit::netplan_addresses(&written)
        .into_iter()
        .any(|address| !vips.has_address(address));
    if !is_azure || settings.exists() || written.is_empty() || has_other || !has_option(root) {
        return Ok(None);
    }
    // The cache goes first, because the settings mark the work as done.
    let cache = root.join(CACHE);
    let removed = RootedPath::anywhere(&cache).and_then(|file| file.remove_file());
    unless_missing(removed).with_context(|| format!("removing {}", escape::path(&cache)))?;
    let text = format!(
        "# Written by Holdfast. On Azure, cloud-init would otherwise put the VIP into the network file at every boot.\n\
         datasource:\n  Azure:\n    {OPTION}: false\n"
    );
    services::write_file(&settings, &text, 0o644)?;
    Ok(Some(format!(
        "{} now keeps cloud-init from adding the VIP.",
        escape::path(&settings)
    )))
}

/// Returns true if the installed cloud-init has the option. One before 23.4 would ignore it without a word.
fn has_option(root: &Path) -> bool {
    entries(&root.join("usr/lib"))
        .flat_map(|python| ["dist-packages", "site-packages"].map(|packages| python.join(packages)))
        .any(|packages| text_of(packages.join("cloudinit/sources/DataSourceAzure.py")).contains(OPTION))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs on a server with this data source, secondary address and source code of cloud-init. Returns the settings
    /// that were written, and whether the cache is left.
    fn outcome(source: &str, secondary: &str, code: &str) -> (String, bool) {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let network = format!(
            "network:\n  ethernets:\n    eth0:\n      addresses:\n      - {secondary}/24\n      dhcp4: true\n  version: 2\n"
        );
        for (path, text) in [
            ("etc/netplan/50-cloud-init.yaml", network.as_str()),
            ("var/lib/cloud/instances/id/datasource", source),
            ("var/lib/cloud/instances/id/obj.pkl", "cached"),
            (
                "usr/lib/python3/dist-packages/cloudinit/sources/DataSourceAzure.py",
                code,
            ),
        ] {
            std::fs::create_dir_all(root.join(path).with_file_name("")).unwrap();
            std::fs::write(root.join(path), text).unwrap();
        }
        let cloud = root.join("var/lib/cloud");
        std::os::unix::fs::symlink(cloud.join("instances/id"), cloud.join("instance")).unwrap();
        let vips = Vip::new("192.0.2.10".parse().unwrap(), 24);
        let note = turn_secondary_addresses_off(root, &vips).unwrap();
        assert_eq!(note.is_some(), root.join(SETTINGS).exists());
        assert_eq!(turn_secondary_addresses_off(root, &vips).unwrap(), None);
        (text_of(root.join(SETTINGS)), root.join(CACHE).exists())
    }

    #[test]
    fn cloud_init_is_changed_only_where_that_works_and_costs_no_address() {
        let azure = "DataSourceAzure: DataSourceAzure [seed=/dev/sr0]\n";
        let (settings, has_cache) = outcome(azure, "192.0.2.10", OPTION);
        let settings = &yaml_rust2::YamlLoader::load_from_str(&settings).unwrap()[0];
        assert_eq!(settings["datasource"]["Azure"][OPTION].as_bool(), Some(false));
        assert!(!has_cache);

        let unchanged = (String::new(), true);
        assert_eq!(outcome(azure, "192.0.2.77", OPTION), unchanged);
        assert_eq!(outcome(azure, "192.0.2.10", "apply_network_config"), unchanged);
        assert_eq!(
            outcome("DataSourceEc2: DataSourceEc2\n", "192.0.2.10", OPTION),
            unchanged
        );
    }
}
