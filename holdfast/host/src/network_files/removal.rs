//! Takes the VIPs out of this server's network files. A file that has one gives it to the server at every boot, even
//! while another node is active. What cannot be edited safely stays, and status reports it as `vip-in-network-file`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_config::{Config, Vip, VipAddress, same_network, text};

use super::edit::{self, Format};
use super::{NETPLAN, assigning, text_of};
use crate::preflight::network::interfaces;
use crate::{compared, escape, is_in_servers_network, output, run, services};

const CLOUD_INIT_SETTINGS: &str = "/etc/cloud/cloud.cfg.d/90-holdfast.cfg";
const NO_SECONDARY_ADDRESSES: &str = "\
# Written by Holdfast. On Azure, cloud-init would otherwise put the VIP into the network file at every boot.
datasource:
  Azure:
    apply_network_config_for_secondary_ips: false
";

struct Edit {
    file: PathBuf,
    format: Format,
    text: String,
}

/// Returns the files from which `remove_vips` would take an address.
pub fn editable_files(config: &Config, vips: &Vip) -> Vec<PathBuf> {
    let all = vips.addresses().into_iter().flat_map(|vip| edits(config, vips, &vip));
    all.map(|edit| edit.file).collect()
}

/// Edits the files, and keeps the old ones. Returns a sentence about each. `config` is this node's, and need not have
/// the `vips` yet. The addresses of the running system do not change.
pub fn remove_vips(config: &Config, vips: &Vip) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    for vip in vips.addresses() {
        for edit in edits(config, vips, &vip) {
            let name = escape::path(&edit.file);
            let kept = replace(config, &edit).with_context(|| format!("removing the VIP from {name}"))?;
            notes.push(format!(
                "Removed {} from {name}. The old file is {}.",
                vip.address,
                escape::path(kept)
            ));
        }
    }
    if is_in_servers_network() && would_cloud_init_add(vips) {
        services::write_file(CLOUD_INIT_SETTINGS.as_ref(), NO_SECONDARY_ADDRESSES, 0o644)?;
        notes.push(format!(
            "{CLOUD_INIT_SETTINGS} now keeps cloud-init from adding the VIP."
        ));
    }
    Ok(notes)
}

fn edits(config: &Config, vips: &Vip, vip: &VipAddress) -> Vec<Edit> {
    let files = assigning(vip.address);
    if files.is_empty() || !is_in_servers_network() {
        return Vec::new();
    }
    let Some(heir) = heir(config, vips, vip) else {
        return Vec::new();
    };
    let plan = |(format, file): (Format, PathBuf)| {
        let text = edit::without(format, &text::read(&file).ok()?, vip.address, heir)?;
        Some(Edit { file, format, text })
    };
    files.into_iter().filter_map(plan).collect()
}

/// Returns another address that the VIP's interface has now and gets at boot. Without one, the interface needs the VIP
/// to reach its gateway.
fn heir(config: &Config, vips: &Vip, vip: &VipAddress) -> Option<IpAddr> {
    let own = config.cluster.nodes[config.this].address;
    let mut all = interfaces().ok()?;
    if let Some(holder) = all
        .iter()
        .position(|interface| interface.addresses.contains(&vip.address))
    {
        all = vec![all.swap_remove(holder)];
    }
    let is_alone_in_network = vip.prefix == if vip.address.is_ipv4() { 32 } else { 128 };
    let is_neighbour =
        |address: &IpAddr| same_network(vip.address, vip.prefix, *address) || (is_alone_in_network && *address == own);
    let shown = |address: &IpAddr, filter: &[&str]| {
        let address = address.to_string();
        output(&[&["ip", "-oneline", "address", "show", "to", &address], filter].concat()).unwrap_or_default()
    };
    let is_leased = |address: &IpAddr| !shown(address, &["dynamic"]).trim().is_empty();
    let reaches_network = |address: &IpAddr| has_network(&shown(address, &[]), *address, vip.prefix);
    all.into_iter()
        .flat_map(|interface| interface.addresses)
        .filter(|address| !vips.has_address(*address) && is_neighbour(address) && reaches_network(address))
        .find(|address| !assigning(*address).is_empty() || is_leased(address))
}

/// Returns true if the output of `ip address` has the address with this prefix or a shorter one. With a longer one, the
/// gateway may be out of its reach.
fn has_network(shown: &str, address: IpAddr, prefix: u8) -> bool {
    let start = format!("{address}/");
    let mut prefixes = shown
        .split_whitespace()
        .filter_map(|word| word.strip_prefix(&start)?.parse::<u8>().ok());
    prefixes.any(|own| own <= prefix)
}

/// Writes the edited file, and returns the path of the old one. That must not be in the same directory, where the
/// network manager might read it.
fn replace(config: &Config, edit: &Edit) -> Result<PathBuf> {
    let copy = compared::place_for_replaced(config)?
        .join(edit.file.strip_prefix("/")?)
        .path();
    services::write_file(&copy, &text::read(&edit.file)?, 0o600)?;
    holdfast_config::edit::replace(&edit.file, &edit.text)?;
    if edit.format == Format::NetworkManager {
        // NetworkManager would write its old settings back with the next change. The call fails if it does not run.
        let _ = run(&["nmcli", "connection", "load", &edit.file.to_string_lossy()]);
    }
    Ok(copy)
}

/// Returns true on Azure, where cloud-init writes the secondary addresses of an interface into its file at every boot.
/// A server that has another secondary address depends on that, and so is left alone.
fn would_cloud_init_add(vips: &Vip) -> bool {
    let written = text_of(Path::new(NETPLAN).join("50-cloud-init.yaml"));
    text_of("/var/lib/cloud/instance/datasource").starts_with("DataSourceAzure")
        && !Path::new(CLOUD_INIT_SETTINGS).exists()
        && !written.is_empty()
        && edit::netplan_addresses(&written)
            .into_iter()
            .all(|address| vips.has_address(address))
}

#[test]
fn an_address_with_a_longer_prefix_is_no_heir() {
    let address = "192.0.2.11".parse().unwrap();
    let shown = |prefix| format!("2: eth0    inet {address}/{prefix} scope global eth0");
    assert_eq!(
        [16, 24, 32].map(|own| has_network(&shown(own), address, 24)),
        [true, true, false]
    );
}
