//! Lists the networks from which the PBX could reach a trunk or a phone with an address of this server.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use holdfast_config::{VipAddress, is_routed, same_network};
use holdfast_system::interfaces::Link;

use crate::netlink::bounds;

/// Returns the interfaces that should be alike on all servers.
pub(super) fn compared_links<'a>(links: &'a [Link], own_address: IpAddr, vips: &[VipAddress]) -> Vec<&'a Link> {
    // A routed VIP has no network of its own, so each node may be in different networks.
    let has_routed_vip = vips.iter().any(|vip| is_routed(vip.address, vip.prefix));
    let is_vip = |address: &IpAddr| vips.iter().any(|vip| vip.address == *address);
    let has_static_address = |link: &Link| {
        let mut addresses = link.addresses.iter();
        addresses.any(|address| !is_vip(address) && !is_local(*address))
    };
    let differs_on_purpose =
        |link: &Link| (has_routed_vip && is_own(link, own_address)) || is_bridge_of_guests(link, links);
    links
        .iter()
        .filter(|link| has_static_address(link) && !differs_on_purpose(link))
        .collect()
}

/// Returns true for an interface with this node's cluster address or with a default route.
fn is_own(link: &Link, own_address: IpAddr) -> bool {
    link.addresses.contains(&own_address) || link.has_default_route.contains(&true)
}

/// Returns the networks for `Settings::networks`. It leaves out those in which a VIP gives each active node the same
/// address.
pub(super) fn for_callers(links: &[Link], own_address: IpAddr, vips: &[VipAddress]) -> BTreeSet<String> {
    let mut networks = BTreeSet::new();
    for link in compared_links(links, own_address, vips) {
        let has_vip = |address: IpAddr, prefix| vips.iter().any(|vip| same_network(address, prefix, vip.address));
        let is_loopback = link.addresses.contains(&Ipv4Addr::LOCALHOST.into());
        for (address, prefix) in link.addresses.iter().copied().zip(link.prefixes.iter().copied()) {
            if is_local(address) || has_vip(address, prefix) {
                continue;
            }
            if !is_routed(address, prefix) {
                networks.insert(format!("{}/{prefix}", bounds(address, prefix).0));
            } else if !is_loopback && !is_own(link, own_address) {
                // An address that stands alone, as on many tunnels, tells nothing about its network.
                networks.insert(format!("the network of {}", link.name));
            }
        }
    }
    networks
}

/// Returns true for a bridge that leads only to containers or virtual machines on this server.
fn is_bridge_of_guests(link: &Link, links: &[Link]) -> bool {
    let mut ports = links.iter().filter(|port| port.controller == Some(link.index));
    link.is_bridge && ports.all(|port| port.is_virtual)
}

/// Returns true for an address that is valid only on this server or on one link.
fn is_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(index: u32, addresses: &[&str]) -> Link {
        let split = addresses.iter().map(|text| text.split_once('/').unwrap());
        Link {
            index,
            name: format!("link{index}"),
            addresses: split.clone().map(|(address, _)| address.parse().unwrap()).collect(),
            prefixes: split.map(|(_, prefix)| prefix.parse().unwrap()).collect(),
            ..Link::default()
        }
    }

    #[test]
    fn bridges_of_containers_and_own_networks_under_a_routed_vip_do_not_count() {
        let bridge = |index, address| Link {
            is_bridge: true,
            ..link(index, &[address])
        };
        let port = |index, bridge, is_virtual| Link {
            controller: Some(bridge),
            is_virtual,
            ..link(index, &[])
        };
        let links = [
            link(1, &["127.0.0.1/8", "192.0.2.7/32"]),
            link(2, &["10.0.0.131/24", "fd00::131/64", "fe80::1/64"]),
            bridge(3, "172.17.0.1/16"),
            bridge(4, "172.18.0.1/16"),
            port(5, 4, true),
            bridge(6, "10.9.0.2/30"),
            port(7, 6, false),
            link(8, &["10.8.0.2/32"]),
        ];
        let networks = |address: &str, prefix| {
            let vip = VipAddress {
                address: address.parse().unwrap(),
                prefix,
                interface: None,
            };
            Vec::from_iter(for_callers(&links, [10, 0, 0, 131].into(), &[vip]))
        };
        assert_eq!(
            networks("10.0.0.130", 24),
            ["10.9.0.0/30", "fd00::/64", "the network of link8"]
        );
        assert_eq!(networks("10.255.0.1", 32), ["10.9.0.0/30", "the network of link8"]);
    }
}
