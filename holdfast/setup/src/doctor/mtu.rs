//! Measures the path MTU to a peer with ICMP echo requests that may not be fragmented.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use holdfast_system::clock::boottime;
use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, Timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto};

use crate::server::preflight::network::route_mtu;

/// Every link carries a packet of this size.
const SMALL_BYTES: u32 = 68;
const REPLY_WITHIN: Duration = Duration::from_millis(250);
const ATTEMPTS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PathMtu {
    /// The largest packet that this machine would send.
    pub(super) route: u32,
    /// The largest packet that the peer answered.
    pub(super) passes: u32,
}

/// Measures the path from a local address to a peer. Returns `None` if the peer answers no echo request at all.
pub(super) fn measure(from: IpAddr, to: IpAddr) -> io::Result<Option<PathMtu>> {
    let pinger = Pinger::open(from, to)?;
    let route = || route_mtu(from, to).map(|mtu| mtu.min(u16::MAX.into()));
    let passes = largest(route()?, |size| (0..ATTEMPTS).any(|_| pinger.is_answered(size)));
    // A router may have reported a smaller MTU in the meantime, which the kernel then uses.
    let route = route()?;
    Ok(passes.map(|passes| PathMtu { route, passes }))
}

/// Finds the largest size up to `limit` that passes, by a binary search. Returns `None` if even a small packet is lost.
fn largest(limit: u32, passes: impl Fn(u32) -> bool) -> Option<u32> {
    if passes(limit) {
        return Some(limit);
    }
    let mut good = passes(SMALL_BYTES).then_some(SMALL_BYTES)?;
    let mut bad = limit;
    while bad > good + 1 {
        let middle = good.midpoint(bad);
        if passes(middle) {
            good = middle;
        } else {
            bad = middle;
        }
    }
    // If only the first probe was lost, the search ends just below the limit, so the limit gets a second try.
    Some(if bad == limit && passes(limit) { limit } else { good })
}

struct Pinger {
    socket: OwnedFd,
    is_ipv4: bool,
}

impl Pinger {
    fn open(from: IpAddr, to: IpAddr) -> io::Result<Self> {
        let is_ipv4 = to.is_ipv4();
        let socket = if is_ipv4 {
            let socket = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::ICMP))?;
            sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DO)?;
            socket
        } else {
            let socket = rustix::net::socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6))?;
            sockopt::set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::DO)?;
            socket
        };
        rustix::net::bind(&socket, &SocketAddr::new(from, 0))?;
        rustix::net::connect(&socket, &SocketAddr::new(to, 0))?;
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_WITHIN))?;
        Ok(Self { socket, is_ipv4 })
    }

    /// Sends one echo request that makes an IP packet of `size` bytes, and returns true if its reply arrives in time.
    fn is_answered(&self, size: u32) -> bool {
        let (header_bytes, request_type, reply_type) = if self.is_ipv4 { (20, 8, 0) } else { (40, 128, 129) };
        // A random identifier and sequence number tell the reply from other ICMP packets on the raw socket.
        let tag: [u8; 4] = rand::random();
        let mut request = vec![0; (size as usize).saturating_sub(header_bytes).max(8)];
        request[0] = request_type;
        request[4..8].copy_from_slice(&tag);
        // The zeros that follow the header do not change the checksum. For IPv6, the kernel replaces it.
        let sum = holdfast_system::checksum::of(&request[..8]);
        request[2..4].copy_from_slice(&sum.to_be_bytes());
        if rustix::net::send(&self.socket, &request, SendFlags::empty()).is_err() {
            return false;
        }
        let until = boottime() + REPLY_WITHIN;
        let mut packet = [0; 128];
        while boottime() < until && rustix::net::recv(&self.socket, &mut packet[..], RecvFlags::empty()).is_ok() {
            // An IPv4 raw socket delivers the IP header too.
            let ip_header_bytes = if self.is_ipv4 {
                usize::from(packet[0] & 0xf) * 4
            } else {
                0
            };
            let reply = &packet[ip_header_bytes..];
            if reply[0] == reply_type && reply[4..8] == tag {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_the_exact_limit() {
        for limit in [68, 1280, 1499, 1500, 8999, 9000] {
            assert_eq!(largest(9000, |size| size <= limit), Some(limit));
        }
        assert_eq!(largest(1500, |_| false), None);
    }
}
