//! Takes the VIPs out of this server's network files. A file that has one gives it to the server at every boot, even
//! while another node is active. What cannot be edited safely stays, and status reports it as `vip-in-network-file`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::file_copy::Replaced;
use holdfast_cluster::server::{is_in_servers_network, run, services};
use holdfast_config::{Config, Vip, VipAddress, atomic_file, same_network, text};
use holdfast_system::{escape, interfaces};

use super::edit::{self, Format};
use super::reload::{Manager, set_remembered};
use super::{assigning, cloud_init, is_leased, shown};

struct Edit {
    file: PathBuf,
    format: Format,
    text: String,
    /// The running program that has the old file in its memory.
    manager: Option<Manager>,
}

/// Returns the files from which `remove_vips` would take an address.
pub(crate) fn editable_files(config: &Config, vips: &Vip) -> Vec<PathBuf> {
    let all = vips.addresses().into_iter().flat_map(|vip| edits(config, vips, &vip));
    all.map(|edit| edit.file).collect()
}

/// Edits the files, keeps the old ones, and has the network manager read the new ones. Returns a sentence about each.
/// `config` is this node's, and need not have the `vips` yet.
///
/// `may_interrupt` is true if the PBX does not need this server's network for a moment. Otherwise a file that needs a
/// reload stays as it is, so that status keeps reporting it.
pub(crate) fn remove_vips(config: &Config, vips: &Vip, may_interrupt: bool) -> Result<Vec<String>> {
    let own = config.cluster.nodes[config.this].address;
    let mut notes = Vec::new();
    let mut reloads = Vec::new();
    let mut replaced = Vec::new();
    let mut reloaded_vips = Vec::new();
    for vip in vips.addresses() {
        for edit in edits(config, vips, &vip) {
            let name = escape::path(&edit.file);
            let manager = edit.manager.clone().filter(|manager| manager.keeps(own));
            if manager.is_some() && !may_interrupt {
                notes.push(format!(
                    "{name} keeps {}, because its removal interrupts the network. Run `holdfast node prepare` when \
                     this node is a standby and the other two are up.",
                    vip.address
                ));
                continue;
            }
            if edit.manager.is_some() {
                set_remembered(vip.address, true)?;
            }
            let kept = replace(config, &edit).with_context(|| format!("removing the VIP from {name}"))?;
            notes.push(format!(
                "Removed {} from {name}. The old file is {}.",
                vip.address,
                escape::path(&kept)
            ));
            match manager {
                Some(manager) => {
                    reloads.push((manager, edit.format));
                    replaced.push((edit.file, kept));
                    reloaded_vips.push(vip.address);
                }
                None if edit.manager.is_some() => notes.push(format!(
                    "That takes effect at the next boot, because a reload of the network could take {own} away. \
                     Status reports it until then."
                )),
                None => {}
            }
        }
    }
    reloads.dedup();
    let outcome = reloads.iter().try_for_each(|(manager, format)| manager.reload(*format));
    if outcome.is_err() {
        // The manager still has the VIP, and may refuse the new files at boot too. The old ones keep that in status.
        for (file, kept) in replaced.iter().rev() {
            atomic_file::rewrite(file, &text::read_bytes(kept)?)?;
        }
    }
    for vip in reloaded_vips {
        set_remembered(vip, false)?;
    }
    outcome.context("the network files keep the VIP, because their reload failed")?;
    if is_in_servers_network() {
        notes.extend(cloud_init::turn_secondary_addresses_off(Path::new("/"), vips)?);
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
        let text = edit::without(format, &text::read_intact(&file, &['#', ';']).ok()?, vip.address, heir)?;
        let manager = Manager::of(heir).filter(|_| format != Format::Ifupdown);
        Some(Edit {
            file,
            format,
            text,
            manager,
        })
    };
    files.into_iter().filter_map(plan).collect()
}

/// Returns another address that the VIP's interface has now and gets at boot. Without one, the interface needs the VIP
/// to reach its gateway.
fn heir(config: &Config, vips: &Vip, vip: &VipAddress) -> Option<IpAddr> {
    let own = config.cluster.nodes[config.this].address;
    let mut all = interfaces::list().ok()?;
    if let Some(holder) = all
        .iter()
        .position(|interface| interface.addresses.contains(&vip.address))
    {
        all = vec![all.swap_remove(holder)];
    }
    let is_alone_in_network = vip.prefix == if vip.address.is_ipv4() { 32 } else { 128 };
    let is_neighbour =
        |address: &IpAddr| same_network(vip.address, vip.prefix, *address) || (is_alone_in_network && *address == own);
    let reaches_network = |address: &IpAddr| has_network(&shown(*address, &[]), *address, vip.prefix);
    all.into_iter()
        .flat_map(|interface| interface.addresses)
        .filter(|address| !vips.has_address(*address) && is_neighbour(address) && reaches_network(address))
        .find(|address| !assigning(*address).is_empty() || is_leased(*address))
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
    let copy = Replaced::new(config)?.place(&edit.file).path();
    services::write_file(&copy, &text::read_bytes(&edit.file)?, 0o600)?;
    holdfast_config::edit::replace(&edit.file, &edit.text)?;
    if edit.format == Format::NetworkManager {
        // NetworkManager would write its old settings back with the next change. The call fails if it does not run.
        let _ = run(&["nmcli", "connection", "load", &edit.file.to_string_lossy()]);
    }
    Ok(copy)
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
