//! Reads the files of ifupdown, netplan, systemd-networkd and NetworkManager. Holdfast never changes them.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use crate::files::entries;
use crate::{output, shell_line};

fn ifupdown_files() -> impl Iterator<Item = PathBuf> {
    entries("/etc/network/interfaces.d".as_ref()).chain(["/etc/network/interfaces".into()])
}

fn text_of(file: impl AsRef<Path>) -> String {
    let bytes = file.as_ref().is_file().then(|| std::fs::read(file).ok()).flatten();
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}

/// Returns the files that give this server the address.
pub fn with_address(address: IpAddr) -> Vec<PathBuf> {
    let ending = |directory: &Path, extension: &'static str| {
        entries(directory).filter(move |it| it.extension().is_some_and(|it| it == extension))
    };
    let networkd = Path::new("/etc/systemd/network");
    ending("/etc/netplan".as_ref(), "yaml")
        .chain(entries("/etc/NetworkManager/system-connections".as_ref()))
        .chain(ending(networkd, "network"))
        .chain(ending(networkd, "d").flat_map(|it| ending(&it, "conf")))
        .chain(ifupdown_files())
        .filter(|file| assigns(&text_of(file), address))
        .collect()
}

/// Returns the shell commands that add `new` next to the address `present`, now and at every boot.
pub fn commands_to_add(present: IpAddr, new: &str) -> Result<Vec<String>> {
    let shown = output(&["ip", "-oneline", "address", "show", "to", &present.to_string()])?;
    let [index, interface, family, address, ..] = Vec::from_iter(shown.split_whitespace())[..] else {
        bail!("no interface has {present}")
    };
    let new = &format!("{new}/{}", address.split_once('/').map_or("32", |(_, prefix)| prefix));
    let value = |file: String, key: &str| {
        text_of(file)
            .lines()
            .find_map(|line| line.strip_prefix(key))
            .map(str::to_owned)
    };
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
        "NETWORK_FILE=",
    );
    let network = network
        .as_deref()
        .and_then(|file| file.trim_matches('"').rsplit('/').next());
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
            const FILE: &str = "/etc/netplan/90-holdfast.yaml";
            let kind = value(format!("/sys/class/net/{interface}/uevent"), "DEVTYPE=")
                .filter(|it| ["bond", "bridge", "vlan"].contains(&&**it));
            let kind = kind.as_deref().unwrap_or("ethernet");
            vec![
                write(
                    format!(r#"network: {{version: 2, {kind}s: {{{id}: {{addresses: ["{new}"]}}}}}}\n"#),
                    ">",
                    FILE,
                ),
                format!("chmod 600 {FILE}; netplan generate; networkctl reload"),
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

/// Returns true if a line of the text assigns the address to an interface. A route, a rule or a list of name servers
/// may also contain the address, and does not count.
fn assigns(text: &str, address: IpAddr) -> bool {
    let assigns = |line: &str| {
        let line = line.split('#').next().unwrap_or_default().trim().to_ascii_lowercase();
        let words = Vec::from_iter(
            line.split(|c: char| c.is_whitespace() || "=,[]\"'".contains(c))
                .filter(|it| !it.is_empty()),
        );
        let Some(at) = words
            .iter()
            .position(|word| word.split('/').next().and_then(|it| it.parse().ok()) == Some(address))
        else {
            return false;
        };
        // The words before the address decide. Where a name server could have the same form, a prefix is required. The
        // test below has an example of each form.
        match words[..at] {
            ["address"] => true,
            ["-"] => words[at].contains('/'),
            [first, ..] if first.starts_with("address") => words[at].contains('/'),
            ["up" | "post-up", _, "a" | "addr" | "address", "add"] => true,
            _ => false,
        }
    };
    text.lines().any(assigns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_that_assigns_the_address_counts() {
        let counts = |line: &str| assigns(&line.replace("VIP", "10.0.0.13"), [10, 0, 0, 13].into());
        for line in [
            "  address VIP",
            "Address=VIP/24",
            "address2=VIP/24,10.0.0.1",
            " - \"VIP/24\"",
            "addresses: [10.0.0.2/24, VIP/24]",
            "up ip addr add VIP/24 dev eth0",
        ] {
            assert!(counts(line), "{line}");
        }
        for line in [
            "# address VIP",
            "address VIP1/24",
            "addresses: [VIP]",
            "- VIP",
            "- from: VIP/32",
            "From=VIP/32",
            "DNS=VIP",
        ] {
            assert!(!counts(line), "{line}");
        }
    }
}
