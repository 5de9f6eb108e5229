//! Lists the IPv4 networks to which this server has a route of their own, such as that of a trunk behind a router.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr};

use holdfast_config::same_network;

/// The main routing table of this thread's network namespace.
const TABLE: &str = "/proc/thread-self/net/route";
/// This is room for 63 routes. A larger table comes from a routing daemon or a blocklist, and is not compared.
const TABLE_BYTES_MAX: usize = 8192;

/// Returns `None` if the table cannot be read or is too large.
#[expect(clippy::disallowed_methods, reason = "the kernel provides this file")]
pub(super) fn read_table() -> Option<String> {
    let mut table = String::new();
    let file = File::open(TABLE).ok()?;
    file.take(TABLE_BYTES_MAX as u64 + 1).read_to_string(&mut table).ok()?;
    (table.len() <= TABLE_BYTES_MAX).then_some(table)
}

/// Returns the networks for `Settings::routes`.
///
/// Only routes through a gateway on one of `interfaces` count. Routes to the cluster's `nodes` do not, because a node has
/// none to its own network.
pub(super) fn for_callers(table: &str, interfaces: &[&str], nodes: &[IpAddr]) -> BTreeSet<String> {
    let mut networks = BTreeSet::new();
    for route in table.lines().filter_map(Route::parse) {
        let leads_to_node = nodes
            .iter()
            .any(|node| same_network(route.destination.into(), route.prefix, *node));
        let is_for_callers = route.prefix > 0 && !route.destination.is_link_local() && !leads_to_node;
        if is_for_callers && !route.gateway.is_unspecified() && interfaces.contains(&route.interface) {
            networks.insert(format!("{}/{}", route.destination, route.prefix));
        }
    }
    networks
}

struct Route<'a> {
    interface: &'a str,
    destination: Ipv4Addr,
    prefix: u8,
    gateway: Ipv4Addr,
}

impl<'a> Route<'a> {
    /// Returns `None` for the table's heading.
    fn parse(line: &'a str) -> Option<Self> {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let address = |column: usize| {
            let number = u32::from_str_radix(columns.get(column)?, 16).ok()?;
            Some(Ipv4Addr::from(number.to_ne_bytes()))
        };
        Some(Self {
            interface: columns.first()?,
            destination: address(1)?,
            gateway: address(2)?,
            prefix: address(7)?.to_bits().count_ones().try_into().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_routes_through_a_gateway_to_other_networks_than_the_nodes_count() {
        let hex = |address: &str| u32::from_ne_bytes(address.parse::<Ipv4Addr>().unwrap().octets());
        let mut table = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT\n".to_owned();
        for (interface, destination, gateway, mask) in [
            ("eth0", "0.0.0.0", "10.0.0.1", "0.0.0.0"),
            ("eth0", "10.0.0.0", "0.0.0.0", "255.255.255.0"),
            ("eth0", "10.5.0.0", "10.0.0.2", "255.255.0.0"),
            ("eth0", "169.254.0.0", "10.0.0.1", "255.255.0.0"),
            ("eth1", "10.201.0.0", "10.8.0.1", "255.255.255.0"),
            ("docker0", "10.202.0.0", "172.17.0.2", "255.255.255.0"),
        ] {
            let [destination, gateway, mask] = [destination, gateway, mask].map(hex);
            table += &format!("{interface}\t{destination:08X}\t{gateway:08X}\t0003\t0\t0\t0\t{mask:08X}\t0\t0\t0\n");
        }
        let found = for_callers(&table, &["eth0", "eth1"], &[[10, 5, 0, 3].into()]);
        assert_eq!(Vec::from_iter(found), ["10.201.0.0/24"]);
    }
}
