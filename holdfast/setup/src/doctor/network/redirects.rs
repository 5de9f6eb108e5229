//! Warns that the router must not send ICMP redirects for a routed VIP, which is one with a host prefix such as /32.
//! The nodes can neither read nor change that setting, so the warning appears whenever two nodes share a network.

use std::net::IpAddr;

use holdfast_config::{Config, Vip, is_routed, same_network};

use crate::doctor::finding::{Finding, SITE};
use crate::server::preflight::network::networks;

pub(in crate::doctor) fn check(config: &Config) -> Vec<Finding> {
    let vips = config.vip.iter().flat_map(Vip::addresses);
    let routed = vips.filter(|vip| is_routed(vip.address, vip.prefix));
    let own = &config.cluster.nodes[config.this].name;
    let Some(neighbour) = neighbour(config) else {
        return Vec::new();
    };
    routed.map(|vip| warning(vip.address, own, neighbour)).collect()
}

/// Returns the name of a node on this node's network.
fn neighbour(config: &Config) -> Option<&str> {
    let own = &config.cluster.nodes[config.this];
    let (_, prefix) = networks().find(|(address, _)| *address == own.address)?;
    let mut peers = config
        .cluster
        .nodes
        .iter()
        .filter(|peer| peer.name != own.name && !peer.removed);
    let neighbour = peers.find(|peer| same_network(own.address, prefix, peer.address))?;
    Some(&neighbour.name)
}

/// Returns the warning. It belongs to the check `site`, which does not count in the doctor's verdict, so a site whose
/// router has the setting still passes.
fn warning(vip: IpAddr, own: &str, neighbour: &str) -> Finding {
    let setting = match vip {
        IpAddr::V4(_) => "`send_redirects = 0` for `all` and for the interface on Linux, or `no ip redirects` on Cisco",
        IpAddr::V6(_) => {
            "`icmpv6 type nd-redirect drop` in nftables' output chain on Linux, or `no ipv6 redirects` on Cisco"
        }
    };
    SITE.warning(
        format!(
            "The VIP {vip} is routed, and {own} shares a network with {neighbour}. If the router sends ICMP redirects \
             there, phones on that network keep sending to the old node for minutes after a failover."
        ),
        format!(
            "Make sure that redirects are off on the router's interface for that network: {setting}. See \"A routed \
             address\" in docs/networks.md."
        ),
    )
}
