//! Encodes and decodes a set of TCP connections to the VIPs. The daemons share this compact form, so that the next
//! holder of a VIP can tell the clients that their connections are gone (`docs/internals/adr/0031-tcp-connections.md`).

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use holdfast_proto::connections::{ConnectionList, Endpoint};

/// At most this many connections are shared. The lists of two peers then fit one gRPC message of 4 MiB.
pub(crate) const CONNECTIONS_MAX: usize = 32_768;

/// A TCP connection between a VIP and a client. Both ends are of the same address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Connection {
    pub(crate) vip: SocketAddr,
    /// False if the connection is forwarded, or the node has opened it.
    pub(crate) has_listener: bool,
    pub(crate) client: SocketAddr,
}

/// Groups the connections by their VIP and port. Each client takes the bytes of its address, and two for its port.
pub(crate) fn encode(connections: &BTreeSet<Connection>) -> ConnectionList {
    let mut endpoints = Vec::<Endpoint>::new();
    let mut current = None;
    for Connection {
        vip,
        has_listener,
        client,
    } in connections
    {
        if current.replace((vip, has_listener)) != Some((vip, has_listener)) {
            endpoints.push(Endpoint {
                address: octets(vip.ip()),
                port: vip.port().into(),
                clients: Vec::new(),
                no_listener: !has_listener,
            });
        }
        if let Some(endpoint) = endpoints.last_mut() {
            endpoint.clients.extend(octets(client.ip()));
            endpoint.clients.extend(client.port().to_be_bytes());
        }
    }
    ConnectionList { endpoints }
}

/// Reverses `encode`, and skips whatever is malformed.
pub(crate) fn decode(list: &ConnectionList) -> BTreeSet<Connection> {
    let mut connections = BTreeSet::new();
    for endpoint in &list.endpoints {
        let (Some(address), Ok(port)) = (address_of(&endpoint.address), u16::try_from(endpoint.port)) else {
            continue;
        };
        let clients = endpoint.clients.chunks_exact(endpoint.address.len() + 2);
        connections.extend(clients.filter_map(|client| {
            let (client, client_port) = client.split_last_chunk()?;
            Some(Connection {
                vip: SocketAddr::new(address, port),
                has_listener: !endpoint.no_listener,
                client: SocketAddr::new(address_of(client)?, u16::from_be_bytes(*client_port)),
            })
        }));
    }
    connections
}

pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

pub(crate) fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_grouped_by_port_and_malformed_parts_are_skipped() {
        let pairs = [
            ("10.0.0.9:5061", "10.0.0.1:40000"),
            ("10.0.0.9:5061", "10.0.0.2:40000"),
            ("10.0.0.9:443", "10.0.0.1:40001"),
            ("[fd00::9]:5061", "[fd00::1]:40000"),
        ];
        let connections = BTreeSet::from(pairs.map(|(vip, client)| Connection {
            vip: vip.parse().unwrap(),
            has_listener: vip.ends_with(":5061"),
            client: client.parse().unwrap(),
        }));
        let mut list = encode(&connections);
        let sizes: Vec<_> = list.endpoints.iter().map(|endpoint| endpoint.clients.len()).collect();
        assert_eq!(sizes, [6, 12, 18]);
        list.endpoints[0].clients.push(1);
        for (address, port) in [(vec![], 1), (vec![1; 5], 1), (vec![1; 4], 65_536)] {
            let clients = vec![1; 42];
            list.endpoints.push(Endpoint {
                address,
                port,
                clients,
                no_listener: false,
            });
        }
        assert_eq!(decode(&list), connections);
    }
}
