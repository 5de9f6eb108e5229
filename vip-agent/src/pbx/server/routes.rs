//! Lists the IPv4 networks for which this server has a static route, such as the network of a trunk behind a router.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;

use holdfast_config::same_network;

use crate::netlink::{GatewayRoute, static_gateway_routes};

/// The main routing table, with 128 bytes for each route.
const TABLE: &str = "/proc/thread-self/net/route";
/// A table of over 250 routes comes from a routing daemon or a blocklist, and is too costly to list every few seconds.
const TABLE_BYTES_MAX: u64 = 32_000;

/// Returns the static routes through a gateway, or `None` if the table cannot be read or is too large.
pub(super) fn list() -> Option<Vec<GatewayRoute>> {
    let mut beginning = File::open(TABLE).ok()?.take(TABLE_BYTES_MAX);
    if io::copy(&mut beginning, &mut io::sink()).ok()? == TABLE_BYTES_MAX {
        return None;
    }
    static_gateway_routes().ok()
}

/// Returns the networks for `Settings::routes`.
///
/// Only routes on one of `interfaces` count. Routes to the cluster's `nodes` do not, because a node has none to its own
/// network.
pub(super) fn for_callers(routes: &[GatewayRoute], interfaces: &[u32], nodes: &[IpAddr]) -> BTreeSet<String> {
    let mut networks = BTreeSet::new();
    for route in routes.iter().filter(|route| interfaces.contains(&route.interface)) {
        let leads_to_node = nodes
            .iter()
            .any(|node| same_network(route.destination, route.prefix, *node));
        let is_link_local = matches!(route.destination, IpAddr::V4(address) if address.is_link_local());
        if !leads_to_node && !is_link_local {
            networks.insert(format!("{}/{}", route.destination, route.prefix));
        }
    }
    networks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_to_the_nodes_and_on_other_interfaces_do_not_count() {
        let routes = [
            ("10.5.0.0", 1),
            ("169.254.0.0", 1),
            ("10.201.0.0", 2),
            ("10.202.0.0", 3),
        ];
        let routes = routes.map(|(destination, interface)| GatewayRoute {
            destination: destination.parse().unwrap(),
            prefix: 16,
            interface,
        });
        let found = for_callers(&routes, &[1, 2], &[[10, 5, 0, 3].into()]);
        assert_eq!(Vec::from_iter(found), ["10.201.0.0/16"]);
    }
}
