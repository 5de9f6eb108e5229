//! This node's main routing table: which gateways to check, and how it differs from another node's.

use std::cmp::Reverse;
use std::net::IpAddr;

use holdfast_config::{is_routed, same_network};
use holdfast_proto::control::ReachRoute;

/// Bounds the number of gateway checks and the size of a report.
const ROUTES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gateway {
    pub address: IpAddr,
    pub interface: u32,
}

#[derive(Debug, Clone)]
pub struct Route {
    pub network: IpAddr,
    pub prefix: u8,
    /// The next hops, sorted. A directly connected network has none.
    pub gateways: Vec<Gateway>,
    /// False for a route that discards its packets, such as a blackhole.
    pub delivers: bool,
    /// The route is a default route, or leaves by a VIP's interface.
    pub is_for_phones: bool,
}

impl Route {
    fn via(&self) -> Vec<String> {
        self.gateways
            .iter()
            .map(|gateway| gateway.address.to_string())
            .collect()
    }

    /// Returns the name of the check of this route's gateways. That of a default gateway has no address in it, so that
    /// a node with a wrong default gateway is compared with the others.
    pub(super) fn gateway_name(&self) -> String {
        match self.prefix {
            0 if self.network.is_ipv4() => "the default gateway".to_owned(),
            0 => "the IPv6 default gateway".to_owned(),
            _ => format!("gateway {}", self.via().join(" or ")),
        }
    }

    pub(super) fn report(&self) -> ReachRoute {
        ReachRoute {
            network: self.network.to_string(),
            prefix: self.prefix.into(),
            gateways: self.via(),
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct Routes {
    /// The best route to each destination, without those that this agent adds.
    pub table: Vec<Route>,
    /// Each VIP with its prefix.
    pub vips: Vec<(IpAddr, u8)>,
}

impl Routes {
    pub(super) fn for_phones(&self) -> impl Iterator<Item = &Route> {
        self.table
            .iter()
            .filter(|route| route.is_for_phones && route.delivers)
            .take(ROUTES_MAX)
    }

    /// Returns the most specific route that covers the whole network, unless it discards its packets.
    fn look_up(&self, network: IpAddr, prefix: u32) -> Option<&Route> {
        let covers =
            |route: &&Route| u32::from(route.prefix) <= prefix && same_network(route.network, route.prefix, network);
        self.table
            .iter()
            .filter(covers)
            .min_by_key(|route| Reverse(route.prefix))
            .filter(|route| route.delivers)
    }

    pub(super) fn is_connected_to(&self, host: IpAddr) -> bool {
        self.look_up(host, u32::MAX)
            .is_some_and(|route| route.gateways.is_empty())
    }

    /// Returns true if a probe of the VIP from this node is meaningful. For a VIP that is not routed, a probe through a
    /// router would test only that router.
    pub(super) fn can_probe(&self, vip: IpAddr) -> bool {
        self.is_connected_to(vip)
            || self
                .vips
                .iter()
                .any(|(address, prefix)| *address == vip && is_routed(vip, *prefix))
    }

    /// Returns true if another node's route is a default route, and this node has none of its family.
    pub(super) fn lacks_default(&self, theirs: &ReachRoute) -> bool {
        theirs.prefix == 0 && theirs.network.parse().is_ok_and(|any| self.look_up(any, 0).is_none())
    }

    /// Describes the difference if this node would route the traffic of `node`'s route in another way.
    pub(super) fn difference(&self, node: &str, theirs: &ReachRoute) -> Option<String> {
        let ReachRoute {
            network,
            prefix,
            gateways,
        } = theirs;
        let own = self.look_up(network.parse().ok()?, *prefix).map(Route::via);
        let next_hop = gateways.first().unwrap_or(network).parse().ok()?;
        // A node without an address in a VIP's network gets the route to that network with the VIP, but no other route.
        let comes_with_vip = gateways.is_empty()
            && (self.vips.iter())
                .any(|(vip, prefix)| same_network(*vip, *prefix, next_hop) && !self.is_connected_to(*vip));
        // With a routed VIP, the other node may be in another network with other gateways. Any route is then enough.
        let is_elsewhere =
            !self.is_connected_to(next_hop) && self.vips.iter().any(|(vip, prefix)| is_routed(*vip, *prefix));
        if own.as_ref().is_some_and(|own| is_elsewhere || own == gateways) || comes_with_vip {
            return None;
        }
        let way = |via: &[String]| match via {
            [] => "directly".to_owned(),
            _ => format!("via {}", via.join(" and ")),
        };
        let own = own.map_or("has no route there".to_owned(), |via| {
            format!("routes it {}", way(&via))
        });
        Some(format!(
            "{node} routes {network}/{prefix} {}, but this node {own}",
            way(gateways)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vip_brings_the_route_to_its_network_but_none_through_a_gateway() {
        let standby = Routes {
            table: Vec::new(),
            vips: vec![([10, 9, 0, 2].into(), 30)],
        };
        let difference = |network: &str, prefix, gateways: &[&str]| {
            let route = ReachRoute {
                network: network.to_owned(),
                prefix,
                gateways: gateways.iter().map(|gateway| (*gateway).to_owned()).collect(),
            };
            standby.difference("n1", &route)
        };
        assert_eq!(difference("10.9.0.0", 30, &[]), None);
        assert_eq!(
            difference("10.200.0.0", 24, &["10.9.0.1"]).unwrap(),
            "n1 routes 10.200.0.0/24 via 10.9.0.1, but this node has no route there"
        );
    }
}
