//! Names the setting that the router needs for a routed VIP. The nodes can neither read nor change it.

use std::net::IpAddr;

use holdfast_config::{Config, is_routed, same_network};

use crate::doctor::finding::{Finding, SITE};

pub(in crate::doctor) fn check(config: &Config) -> Option<Finding> {
    let mut vips = config.vip.as_ref()?.addresses().into_iter();
    let vip = vips.find(|vip| is_routed(vip.address, vip.prefix))?.address;
    let own = &config.cluster.nodes[config.this];
    let links = holdfast_system::interfaces::list().ok()?;
    let mut networks = links
        .into_iter()
        .flat_map(|link| link.addresses.into_iter().zip(link.prefixes));
    let (_, prefix) = networks.find(|(address, _)| *address == own.address)?;
    let mut peers = config
        .cluster
        .nodes
        .iter()
        .filter(|peer| peer.name != own.name && !peer.removed);
    let neighbour = peers.find(|peer| same_network(own.address, prefix, peer.address))?;
    Some(warning(vip, &own.name, &neighbour.name))
}

/// A warning about the site does not count in the verdict, so a site that has the setting still passes.
fn warning(vip: IpAddr, own: &str, neighbour: &str) -> Finding {
    SITE.warning(
        format!(
            "The VIP {vip} is routed, and {own} shares a network with {neighbour}. If the router sends ICMP redirects \
             there, phones on that network keep sending to the old node for minutes after a failover."
        ),
        "Make sure that redirects are off on the router's interface for that network: `send_redirects = 0` for `all` and \
         for the interface on Linux, or `no ip redirects` on Cisco. See \"A routed address\" in docs/networks.md.",
    )
}
