//! Lists the TCP connections of the VIPs: this machine's sockets by sock_diag(7), and from conntrack those that it
//! forwards by destination NAT, as Docker does for a published port. The calls block.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use super::list::{CONNECTIONS_MAX, Connection, address_of};
use crate::netlink::{bytes_at, command, dump};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
/// The TCP states in which the client may not have seen a FIN, as a bit mask: ESTABLISHED, SYN_RECV, FIN_WAIT1,
/// CLOSE_WAIT, LAST_ACK and CLOSING.
const SOCKET_STATES: u32 = 1 << 1 | 1 << 3 | 1 << 4 | 1 << 8 | 1 << 9 | 1 << 11;

const ESTABLISHED: u32 = 1 << 1;
const LISTEN: u32 = 1 << 10;
/// `SOCKET_STATES` together with SYN_SENT and FIN_WAIT2. A connected UDP socket counts as established.
const CONNECTED: u32 = SOCKET_STATES | 1 << 2 | 1 << 5;

// The numbers of linux/netfilter/nfnetlink_conntrack.h.
const CONNTRACK_GET: u16 = 1 << 8 | 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_STATUS_MASK: u16 = 26;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const IPS_DST_NAT: u32 = 1 << 5;
/// The conntrack states of an open connection: SYN_RECV, ESTABLISHED, FIN_WAIT and CLOSE_WAIT.
const CONNTRACK_STATES: std::ops::RangeInclusive<u8> = 2..=5;

#[derive(Default)]
pub(crate) struct Scan {
    pub(crate) connections: BTreeSet<Connection>,
    /// Why some connections are missing.
    pub(crate) problem: Option<String>,
}

/// Lists the connections between these VIPs and other hosts.
pub(crate) fn scan(vips: &[IpAddr]) -> Scan {
    let mut connections = BTreeSet::new();
    let mut is_full = false;
    // A connection whose client is a VIP too is left out, because both of its ends are on this machine.
    let mut add = |found: Option<Connection>| match found {
        Some(found) if vips.contains(&found.vip.ip()) && !vips.contains(&found.client.ip()) => {
            if connections.len() < CONNECTIONS_MAX {
                connections.insert(found);
            } else {
                is_full = true;
            }
        }
        _ => {}
    };
    let listed = Listeners::list().and_then(|listeners| {
        sockets(SOCKET_STATES, |found| {
            add(Some(Connection {
                has_listener: listeners.accept(found.vip),
                ..found
            }));
        })
    });
    let mut problem = listed.err().map(|error| format!("listing the sockets failed: {error}"));
    if tracks_connections() {
        // Ask only for the entries with destination NAT.
        let mut request = vec![libc::AF_UNSPEC as u8, 0, 0, 0];
        for kind in [CTA_STATUS, CTA_STATUS_MASK] {
            request.extend([8_u16.to_ne_bytes(), kind.to_ne_bytes()].concat());
            request.extend(IPS_DST_NAT.to_be_bytes());
        }
        if let Err(error) = dump(libc::NETLINK_NETFILTER, CONNTRACK_GET, &request, |message| {
            add(forwarded_of(message));
        }) {
            problem = Some(format!("reading the conntrack table failed: {error}"));
        }
    }
    let too_many = is_full.then(|| format!("there are more than {CONNECTIONS_MAX}"));
    Scan {
        connections,
        problem: problem.or(too_many),
    }
}

/// The addresses on which this machine accepts TCP connections.
#[derive(Default)]
pub(crate) struct Listeners(Vec<SocketAddr>);

impl Listeners {
    pub(crate) fn list() -> io::Result<Self> {
        let mut all = Vec::new();
        sockets(LISTEN, |found| all.push(found.vip))?;
        Ok(Self(all))
    }

    /// Returns true if a socket listens on this address. The IPv6 wildcard address covers IPv4 too.
    pub(crate) fn accept(&self, address: SocketAddr) -> bool {
        let covers =
            |own: IpAddr| own == address.ip() || (own.is_unspecified() && (own.is_ipv6() || address.is_ipv4()));
        self.0
            .iter()
            .any(|own| own.port() == address.port() && covers(own.ip()))
    }
}

/// Returns the inode and the address of each listening TCP socket.
pub(crate) fn tcp_listeners() -> io::Result<Vec<(u64, SocketAddr)>> {
    const INODE_AT: usize = 68;
    let mut found = Vec::new();
    dump_sockets(libc::IPPROTO_TCP, LISTEN, |message| {
        if let Some((inode, socket)) = bytes_at(message, INODE_AT).zip(socket_of(message)) {
            found.push((u32::from_ne_bytes(inode).into(), socket.vip));
        }
    })?;
    Ok(found)
}

/// Returns true if this machine has an established TCP connection with another, which has this port at either end.
pub(crate) fn has_connection_on(port: u16) -> io::Result<bool> {
    let mut is_found = false;
    sockets(ESTABLISHED, |Connection { vip: own, client, .. }| {
        is_found |= [own.port(), client.port()].contains(&port) && own.ip() != client.ip() && !own.ip().is_loopback();
    })?;
    Ok(is_found)
}

/// Aborts the connected sockets whose own address is a VIP, as `ss --kill` does. It stops as soon as `is_wanted`
/// returns false.
pub(crate) fn destroy(vips: &[IpAddr], is_wanted: impl Fn() -> bool) -> io::Result<()> {
    // The socket's id in a `struct inet_diag_msg`. It includes the socket's cookie, so a later socket with the same
    // ports is not hit.
    const SOCKET_ID: std::ops::Range<usize> = 4..52;
    for protocol in [libc::IPPROTO_TCP, libc::IPPROTO_UDP] {
        let mut requests = Vec::new();
        dump_sockets(protocol, CONNECTED, |message| {
            if let Some((socket, id)) = socket_of(message).zip(message.get(SOCKET_ID))
                && vips.contains(&socket.vip.ip())
            {
                requests.push([&[message[0], protocol as u8, 0, 0][..], &CONNECTED.to_ne_bytes(), id].concat());
            }
        })?;
        for request in requests.iter().take_while(|_| is_wanted()) {
            match command(libc::NETLINK_SOCK_DIAG, SOCK_DESTROY, request) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => {}
                destroyed => destroyed?,
            }
        }
    }
    Ok(())
}

/// Calls `each` for every TCP socket in one of these states. `Connection::vip` is the socket's own address.
fn sockets(states: u32, mut each: impl FnMut(Connection)) -> io::Result<()> {
    dump_sockets(libc::IPPROTO_TCP, states, |message| {
        if let Some(socket) = socket_of(message) {
            each(socket);
        }
    })
}

fn dump_sockets(protocol: i32, states: u32, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    // An IPv6 socket can accept IPv4 connections too.
    for family in [libc::AF_INET, libc::AF_INET6] {
        let mut request = vec![family as u8, protocol as u8, 0, 0];
        request.extend(states.to_ne_bytes());
        // This is the size of `struct inet_diag_req_v2`.
        request.resize(56, 0);
        dump(libc::NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, &request, &mut each)?;
    }
    Ok(())
}

/// Returns true if the conntrack table has entries. A request for them would load the conntrack module on a machine
/// that does not use it.
fn tracks_connections() -> bool {
    std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").is_ok_and(|count| count.trim() != "0")
}

/// Reads a `struct inet_diag_msg`.
fn socket_of(message: &[u8]) -> Option<Connection> {
    let length = if i32::from(*message.first()?) == libc::AF_INET {
        4
    } else {
        16
    };
    let end = |port_at, address_at: usize| {
        let address = address_of(message.get(address_at..address_at + length)?)?;
        Some(SocketAddr::new(
            address.to_canonical(),
            u16::from_be_bytes(bytes_at(message, port_at)?),
        ))
    };
    Some(Connection {
        vip: end(4, 8)?,
        has_listener: false,
        client: end(6, 24)?,
    })
}

/// Reads a conntrack entry, and returns it as the client sees it if it is an open TCP connection.
fn forwarded_of(message: &[u8]) -> Option<Connection> {
    let find = |path: &[u16]| {
        path.iter()
            .try_fold(message.get(4..)?, |within, kind| attribute(within, *kind))
    };
    let state = find(&[CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE])?.first()?;
    let end = |addresses: [u16; 2], port| {
        let address = addresses
            .iter()
            .find_map(|kind| find(&[CTA_TUPLE_ORIG, CTA_TUPLE_IP, *kind]))?;
        let port = bytes_at(find(&[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, port])?, 0)?;
        Some(SocketAddr::new(address_of(address)?, u16::from_be_bytes(port)))
    };
    CONNTRACK_STATES.contains(state).then_some(Connection {
        vip: end([CTA_IP_V4_DST, CTA_IP_V6_DST], CTA_PROTO_DST_PORT)?,
        has_listener: false,
        client: end([CTA_IP_V4_SRC, CTA_IP_V6_SRC], CTA_PROTO_SRC_PORT)?,
    })
}

/// Returns the value of the first netlink attribute of this type.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(bytes_at(attributes, 0)?));
        let value = attributes.get(4..length)?;
        if u16::from_ne_bytes(bytes_at(attributes, 2)?) & libc::NLA_TYPE_MASK as u16 == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}
