//! Opens Holdfast's ports to the other nodes in firewalld or ufw.
//!
//! A file next to the configuration lists the addresses that Holdfast has admitted. That file exists once the operator
//! has agreed to open the ports, and the daemon then keeps the rules up to date when a node is replaced or moved.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use holdfast_cluster::server::{ENROLMENT_PORT, is_in_servers_network, output, run};
use holdfast_config::preflight::files::find_program;
use holdfast_config::{Config, atomic_file, same_network};
use holdfast_health::status::{parity, words};
use holdfast_system::escape;

use crate::server::preflight::network::interface_with;

/// The name of the file that lists the admitted addresses.
const ADMITTED: &str = "admitted";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Firewall {
    Firewalld,
    Ufw,
}

fn peers(config: &Config) -> BTreeSet<IpAddr> {
    let nodes = config.cluster.nodes.iter().enumerate();
    nodes
        .filter(|(index, node)| *index != config.this && !node.removed)
        .map(|(_, node)| node.address)
        .collect()
}

/// Returns the ports that the other nodes connect to. Only the server that has the CA needs the enrolment port.
fn ports(config: &Config, with_enrolment: bool) -> Vec<u16> {
    let own = &config.cluster.nodes[config.this];
    [own.replication().port(), own.control().port()]
        .into_iter()
        .chain(with_enrolment.then_some(ENROLMENT_PORT))
        .collect()
}

fn needed_ports(config: &Config) -> Vec<u16> {
    ports(config, config.file.with_file_name("ca").exists())
}

/// Returns true if `network`, which is an address or `ADDRESS/PREFIX`, contains the address.
pub(crate) fn has_address(network: &str, address: IpAddr) -> bool {
    match network.split_once('/') {
        Some((network, prefix)) => {
            matches!((network.parse(), prefix.parse()), (Ok(network), Ok(prefix)) if same_network(network, prefix, address))
        }
        None => network.parse() == Ok(address),
    }
}

/// Returns true if a list such as `22,7400:7401`, `7400-7403` or `any` contains the port.
fn has_port(ranges: &str, port: u16) -> bool {
    ranges == "any"
        || ranges.split(',').any(|range| {
            let (first, last) = range.split_once(['-', ':']).unwrap_or((range, range));
            matches!((first.parse(), last.parse()), (Ok::<u16, _>(first), Ok(last)) if (first..=last).contains(&port))
        })
}

/// Returns true if this line of `firewall-cmd --list-all` or of ufw's rules file lets the peer connect to the port.
fn admits(line: &str, peer: IpAddr, port: u16) -> bool {
    let line = line.replace('"', "");
    match Vec::from_iter(line.split_whitespace())[..] {
        ["target:", "ACCEPT"] => true,
        ["ports:", ref all @ ..] => all
            .iter()
            .filter_map(|it| it.strip_suffix("/tcp"))
            .any(|it| has_port(it, port)),
        ["rule", ref all @ .., "accept"] => all.iter().all(|word| match word.split_once('=') {
            Some(("address", network)) => has_address(network, peer),
            Some(("port", range)) => has_port(range, port),
            Some((key, value)) => key == "family" || value == "tcp",
            None => ["source", "port"].contains(word),
        }),
        // This is a rule of ufw, such as `### tuple ### allow tcp 7400 0.0.0.0/0 any 10.0.0.2 in`.
        [
            "###",
            "tuple",
            "###",
            "allow",
            "tcp" | "any",
            ranges,
            _,
            "any",
            network,
            "in",
            ..,
        ] => has_port(ranges, port) && has_address(network, peer),
        _ => false,
    }
}

/// Returns the `--zone` option for the firewalld zone that handles traffic from `peer` to this node. With `None`, it is
/// the zone for any other host.
pub(crate) fn zone(config: &Config, peer: Option<IpAddr>) -> Result<String> {
    let own = config.cluster.nodes[config.this].address;
    let interface = interface_with(own)?.unwrap_or_default().name;
    let (active, mut name, mut found) = (output(&["firewall-cmd", "--get-active-zones"])?, "", None);
    // Each zone's name is followed by indented lines with its sources and interfaces. A zone that has the peer as a
    // source wins, then the zone of this node's interface, and then the default zone.
    for line in active.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["sources:", ref all @ ..] if all.iter().any(|it| peer.is_some_and(|peer| has_address(it, peer))) => {
                return Ok(format!("--zone={name}"));
            }
            ["interfaces:", ref all @ ..] if all.contains(&&*interface) => found = Some(name.to_owned()),
            [first, ..] if !line.starts_with(' ') => name = first,
            _ => {}
        }
    }
    Ok(format!(
        "--zone={}",
        found
            .map_or_else(|| output(&["firewall-cmd", "--get-default-zone"]), Ok)?
            .trim()
    ))
}

/// Changes both the runtime and the permanent rules. A reload is avoided, because it would drop the rules that others
/// have not made permanent.
pub(crate) fn change_firewalld(options: &[String]) -> Result<()> {
    for first in [&["firewall-cmd", "--permanent"][..], &["firewall-cmd"]] {
        run(&Vec::from_iter(
            first.iter().copied().chain(options.iter().map(String::as_str)),
        ))?;
    }
    Ok(())
}

impl Firewall {
    /// Returns the firewall that is in force.
    pub(crate) fn find() -> Option<Self> {
        let is_enabled = |text: String| text.lines().any(|line| line.trim() == "ENABLED=yes");
        match () {
            () if !is_in_servers_network() => None,
            () if run(&["firewall-cmd", "--state"]).is_ok() => Some(Self::Firewalld),
            () => (find_program("ufw").is_some() && fs::read_to_string("/etc/ufw/ufw.conf").is_ok_and(is_enabled))
                .then_some(Self::Ufw),
        }
    }

    fn is_open(self, config: &Config, peer: IpAddr) -> Result<bool> {
        let rules = match self {
            Self::Firewalld => output(&["firewall-cmd", "--permanent", &zone(config, Some(peer))?, "--list-all"])?,
            Self::Ufw => fs::read_to_string(if peer.is_ipv4() {
                "/etc/ufw/user.rules"
            } else {
                "/etc/ufw/user6.rules"
            })
            .context("reading ufw's rules")?,
        };
        Ok(needed_ports(config)
            .iter()
            .all(|port| rules.lines().any(|line| admits(line, peer, *port))))
    }

    /// Adds or removes the rules for a peer. Both operations are idempotent.
    fn set(self, config: &Config, peer: IpAddr, is_open: bool) -> Result<()> {
        let ports = if is_open {
            needed_ports(config)
        } else {
            let with_enrolment = true;
            ports(config, with_enrolment)
        };
        if self == Self::Ufw {
            let (verb, peer) = (if is_open { "prepend" } else { "delete" }, peer.to_string());
            return ports.iter().try_for_each(|port| {
                run(&[
                    "ufw",
                    verb,
                    "allow",
                    "proto",
                    "tcp",
                    "from",
                    &peer,
                    "to",
                    "any",
                    "port",
                    &port.to_string(),
                ])
            });
        }
        let (verb, family) = (
            if is_open { "add" } else { "remove" },
            if peer.is_ipv4() { 4 } else { 6 },
        );
        let rule = |port| {
            format!(
                "--{verb}-rich-rule=rule family=ipv{family} source address={peer} port port={port} protocol=tcp accept"
            )
        };
        change_firewalld(&Vec::from_iter(
            ports.iter().map(rule).chain([zone(config, Some(peer))?]),
        ))
    }
}

/// Describes the firewall rules that this node lacks, as part of a sentence. Returns `None` if it lacks none.
pub fn fault(config: &Config) -> Result<Option<String>> {
    let (Some(firewall), mut closed) = (Firewall::find(), Vec::new()) else {
        return Ok(None);
    };
    for peer in peers(config) {
        closed.extend((!firewall.is_open(config, peer)?).then(|| peer.to_string()));
    }
    let name = if firewall == Firewall::Ufw { "ufw" } else { "firewalld" };
    let ports = words::list(&Vec::from_iter(needed_ports(config).iter().map(u16::to_string)));
    Ok((!closed.is_empty()).then(|| {
        format!(
            "{name} has no permanent rule that opens the TCP ports {ports} to {}",
            words::list(&closed)
        )
    }))
}

/// Returns the rules that are in force, whichever tool has made them, or `None` if they cannot be read.
pub fn in_kernel(config: &Config) -> Option<parity::Firewall> {
    if !is_in_servers_network() {
        return None;
    }
    let mut rules = parity::Firewall::default();
    let nodes = Vec::from_iter(config.cluster.nodes.iter().map(|node| node.address));
    let vip = config.vip.as_ref().map_or(nodes[config.this], |vip| vip.address);
    if find_program("nft").is_some() {
        // `--terse` leaves out the elements of named sets, which may be long block lists.
        let mut listed = output(&["nft", "--stateless", "--terse", "list", "ruleset"]).ok()?;
        if listed.lines().any(|line| line.contains('@') && line.contains("accept")) {
            listed = output(&["nft", "--stateless", "list", "ruleset"]).ok()?;
        }
        rules.add(&listed, &nodes, vip);
    }
    let prefix = if vip.is_ipv6() { "ip6" } else { "ip" };
    // Asking for a legacy table that is not in use would load it.
    let has_legacy = fs::read(format!("/proc/net/{prefix}_tables_names")).is_ok_and(|names| !names.is_empty());
    let legacy = has_legacy.then(|| format!("{prefix}tables-legacy-save"));
    for program in [format!("{prefix}tables-save")].into_iter().chain(legacy) {
        if find_program(&program).is_some() {
            rules.add(&output(&[&program, "--table", "filter"]).ok()?, &nodes, vip);
        }
    }
    Some(rules)
}

fn admitted_file(config: &Config) -> PathBuf {
    config.file.with_file_name(ADMITTED)
}

fn admitted(config: &Config) -> Option<BTreeSet<IpAddr>> {
    Some(
        fs::read_to_string(admitted_file(config))
            .ok()?
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect(),
    )
}

/// Opens the ports to `wanted`, closes them to the other addresses that were admitted before, and records the new list.
fn admit_only(config: &Config, wanted: &BTreeSet<IpAddr>) -> Result<()> {
    let Some(firewall) = Firewall::find() else {
        return Ok(());
    };
    for peer in wanted {
        if !firewall.is_open(config, *peer)? {
            let is_open = true;
            firewall.set(config, *peer, is_open)?;
        }
    }
    for peer in admitted(config).unwrap_or_default().difference(wanted) {
        let is_open = false;
        firewall.set(config, *peer, is_open)?;
    }
    let text = String::from_iter(wanted.iter().map(|peer| format!("{peer}\n")));
    atomic_file::write(&admitted_file(config), text.as_bytes(), 0o644)
        .with_context(|| format!("writing {}", escape::path(admitted_file(config))))
}

/// Opens the ports to the other nodes. The operator must have agreed.
pub fn open(config: &Config) -> Result<()> {
    admit_only(config, &peers(config))
}

/// Returns true if `open` was called for addresses other than those that the nodes have now. This starts no program.
pub fn is_outdated(config: &Config) -> bool {
    admitted(config).is_some_and(|it| it != peers(config))
}

/// Removes the rules that `open` has added.
pub fn close(config: &Config) -> Result<()> {
    admitted(config).map_or(Ok(()), |_| admit_only(config, &BTreeSet::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_counts_only_for_its_source_and_its_ports() {
        for (line, expected) in [
            ("  target: ACCEPT", [true; 3]),
            ("  ports: 7403/udp 7400-7401/tcp", [true, true, false]),
            (
                r#"rule family="ipv4" source address="10.0.0.0/30" port port="7400-7403" protocol="tcp" accept"#,
                [true, false, true],
            ),
            (
                r#"rule family="ipv4" source NOT address="10.0.0.2" service name="ssh" accept"#,
                [false; 3],
            ),
            (
                "### tuple ### allow tcp 22,7400:7401 0.0.0.0/0 any 10.0.0.2 in",
                [true, false, false],
            ),
            (
                "### tuple ### allow any 7403 0.0.0.0/0 any 0.0.0.0/0 in comment=41",
                [false, false, true],
            ),
            ("### tuple ### deny tcp 7400 0.0.0.0/0 any 10.0.0.2 in", [false; 3]),
        ] {
            assert_eq!(
                [(2, 7400), (9, 7400), (2, 7403)].map(|(host, port)| admits(line, [10, 0, 0, host].into(), port)),
                expected,
                "{line}"
            );
        }
    }
}
