//! Reads the files of ifupdown, netplan, systemd-networkd and NetworkManager. `removal` takes the VIP out of them.

mod cloud_init;
mod edit;
mod reload;
mod removal;

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use holdfast_config::assignments;

use self::edit::{Format, assigns};
pub(crate) use self::reload::is_remembered;
pub(crate) use self::removal::{editable_files, remove_vips};
use holdfast_cluster::server::{output, shell_line};
use holdfast_system::directories::entries;

const NETPLAN: &str = "/etc/netplan";

fn ifupdown_files() -> impl Iterator<Item = PathBuf> {
    entries("/etc/network/interfaces.d".as_ref()).chain(["/etc/network/interfaces".into()])
}

fn text_of(file: impl AsRef<Path>) -> String {
    let bytes = file.as_ref().is_file().then(|| std::fs::read(file).ok()).flatten();
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

fn with_extension(directory: &Path, extension: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    entries(directory).filter(move |path| path.extension().is_some_and(|found| found == extension))
}

/// Returns the files that give this server the address.
pub(crate) fn with_address(address: IpAddr) -> Vec<PathBuf> {
    assigning(address).into_iter().map(|(_, file)| file).collect()
}

/// Works like `with_address`, and also returns the format of each file.
fn assigning(address: IpAddr) -> Vec<(Format, PathBuf)> {
    let networkd = Path::new("/etc/systemd/network");
    let drop_ins = with_extension(networkd, "d").flat_map(|directory| with_extension(&directory, "conf"));
    let networkd = with_extension(networkd, "network").chain(drop_ins);
    let connections = entries("/etc/NetworkManager/system-connections".as_ref());
    with_extension(NETPLAN.as_ref(), "yaml")
        .map(|file| (Format::Netplan, file))
        .chain(connections.map(|file| (Format::NetworkManager, file)))
        .chain(networkd.map(|file| (Format::Networkd, file)))
        .chain(ifupdown_files().map(|file| (Format::Ifupdown, file)))
        .filter(|(format, file)| assigns(*format, &text_of(file), address))
        .collect()
}

/// Returns the line of `ip address` about the address, if this server has it and it passes the filter.
fn shown(address: IpAddr, filter: &[&str]) -> String {
    let address = address.to_string();
    output(&[&["ip", "-oneline", "address", "show", "to", &address], filter].concat()).unwrap_or_default()
}

fn is_leased(address: IpAddr) -> bool {
    !shown(address, &["dynamic"]).trim().is_empty()
}

/// Returns a name for Holdfast's netplan file that sorts after the site's `files`. netplan reads the files in the order
/// of their names. The first address becomes the source of outgoing packets, and a VLAN must be defined before it is
/// extended.
fn last_netplan_name(files: impl Iterator<Item = PathBuf>) -> String {
    const USUAL: &str = "zz-holdfast.yaml";
    let names = files.filter_map(|file| Some(file.file_name()?.to_string_lossy().into_owned()));
    match names.filter(|name| !name.ends_with("holdfast.yaml")).max() {
        // An underscore sorts after the dot.
        Some(last) if last.as_str() > USUAL => format!("{}_holdfast.yaml", last.trim_end_matches(".yaml")),
        _ => USUAL.to_owned(),
    }
}

/// Returns the shell commands that add `new` next to the address `present`, now and at every boot.
pub(crate) fn commands_to_add(present: IpAddr, new: &str) -> Result<Vec<String>> {
    let shown = output(&["ip", "-oneline", "address", "show", "to", &present.to_string()])?;
    let [index, interface, family, address, ..] = Vec::from_iter(shown.split_whitespace())[..] else {
        bail!("no interface has {present}")
    };
    let new = &format!("{new}/{}", address.split_once('/').map_or("32", |(_, prefix)| prefix));
    let value = |file: String, key: &str| assignments::values(&text_of(file), key).next().map(str::to_owned);
    let write = |text: String, how: &str, file: &str| {
        format!("{} {how}{}", shell_line(&["printf", &text]), shell_line(&[file]))
    };
    let has_stanza = |file: &PathBuf| {
        text_of(file)
            .lines()
            .any(|line| line.split_whitespace().take(2).eq(["iface", interface]))
    };
    // Find out what configures the interface. systemd-networkd names its file here, and the name shows whether netplan
    // has generated it. The other candidates are ifupdown and NetworkManager.
    let network = value(
        format!("/run/systemd/netif/links/{}", index.trim_end_matches(':')),
        "NETWORK_FILE",
    );
    let network = network.as_deref().and_then(|file| file.rsplit('/').next());
    let connection = output(&[
        "nmcli",
        "--escape",
        "no",
        "--get-values",
        "GENERAL.CONNECTION",
        "device",
        "show",
        interface,
    ])
    .unwrap_or_default();
    let mut commands =
        if let Some(id) = network.and_then(|name| name.strip_prefix("10-netplan-")?.strip_suffix(".network")) {
            let directories = [NETPLAN, "/run/netplan", "/lib/netplan"].into_iter();
            let files = directories.flat_map(|directory| with_extension(directory.as_ref(), "yaml"));
            let file = format!("{NETPLAN}/{}", last_netplan_name(files));
            let kind = value(format!("/sys/class/net/{interface}/uevent"), "DEVTYPE")
                .filter(|it| ["bond", "bridge", "vlan"].contains(&&**it));
            let kind = kind.as_deref().unwrap_or("ethernet");
            vec![
                write(
                    format!(r#"network: {{version: 2, {kind}s: {{{id}: {{addresses: ["{new}"]}}}}}}\n"#),
                    ">",
                    &file,
                ),
                format!(
                    "chmod 600 {}; netplan generate; networkctl reload",
                    shell_line(&[&file])
                ),
            ]
        } else if let Some(name) = network {
            let directory = format!("/etc/systemd/network/{name}.d");
            vec![
                shell_line(&["mkdir", "-p", &directory]),
                write(
                    format!(r"[Network]\nAddress={new}\n"),
                    ">",
                    &format!("{directory}/holdfast.conf"),
                ),
                "networkctl reload".to_owned(),
            ]
        } else if let Some(file) = ifupdown_files().find(has_stanza) {
            vec![write(
                format!(r"\niface {interface} {family} static\n    address {new}\n"),
                ">>",
                &file.to_string_lossy(),
            )]
        } else if connection.trim().is_empty() {
            vec![format!("# Also add {new} to whatever configures {interface} at boot.")]
        } else {
            let key = if present.is_ipv4() {
                "+ipv4.addresses"
            } else {
                "+ipv6.addresses"
            };
            vec![
                shell_line(&["nmcli", "connection", "modify", connection.trim(), key, new]),
                shell_line(&["nmcli", "device", "reapply", interface]),
            ]
        };
    // `brd +` sets the broadcast address. systemd-networkd 252 stops managing the interface if one of its addresses has
    // no broadcast address.
    commands.push(
        shell_line(&["ip", "address", "replace", new, "dev", interface])
            + if present.is_ipv4() { " brd +" } else { "" },
    );
    if shown.split_whitespace().any(|word| word == "dynamic") {
        commands.push(format!(
            "# {present} is a DHCP lease. Reserve it, and give this server a static gateway and name server."
        ));
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_netplan_file_sorts_after_those_of_the_site() {
        for last in [
            "50-cloud-init.yaml",
            "99_config.yaml",
            "voice.yaml",
            "zz.yaml",
            "zzz-last.yaml",
        ] {
            let site = ["01-base.yaml", last].map(PathBuf::from);
            let name = last_netplan_name(site.iter().cloned());
            assert!(name.as_str() > last, "{name} {last}");
            // A second run replaces the file of the first.
            assert_eq!(last_netplan_name(site.into_iter().chain([name.clone().into()])), name);
        }
    }
}
