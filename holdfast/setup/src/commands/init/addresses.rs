//! Finds this server's addresses and names, from which `setup` and `migrate` take defaults and suggestions.

use std::net::IpAddr;
use std::time::Duration;

use holdfast_config::same_network;
use holdfast_health::status::words;
use holdfast_system::{Limit, Program};

use crate::server::preflight::network;

const RESOLVED_WITHIN: Duration = Duration::from_secs(3);

/// Returns each address that other machines could reach, with its prefix length.
fn networks() -> impl Iterator<Item = (IpAddr, u8)> {
    let is_usable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    network::networks().filter(move |(address, _)| is_usable(address))
}

pub(crate) fn own() -> Vec<IpAddr> {
    networks().map(|(address, _)| address).collect()
}

/// Returns the prefix length of this server's most specific network that contains the address. A /32 or /128 counts
/// only if there is no other, because a second address is often configured with that prefix.
pub(crate) fn prefix_of(address: IpAddr) -> Option<u8> {
    let containing = networks().filter(|(own, prefix)| same_network(*own, *prefix, address));
    let host = if address.is_ipv4() { 32 } else { 128 };
    containing
        .map(|(_, prefix)| prefix)
        .max_by_key(|prefix| (*prefix != host, *prefix))
}

/// Returns the part of a question that lists these addresses of this server.
pub(crate) fn offer(addresses: &[IpAddr]) -> String {
    if addresses.is_empty() {
        return String::new();
    }
    let all: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    format!(" (this server has {})", words::list(&all))
}

/// Returns the host name of the machine with this address, without its domain, if that is known.
pub(crate) fn host_name(address: IpAddr) -> Option<String> {
    let name = match own().contains(&address) {
        true => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        false => {
            let mut getent = Program::new("getent", Limit::Total(RESOLVED_WITHIN));
            let shown = getent.args(["hosts", &address.to_string()]).output().ok()?;
            shown.split_whitespace().nth(1)?.to_owned()
        }
    };
    Some(name.split('.').next()?.to_ascii_lowercase()).filter(|name| name != "localhost")
}
