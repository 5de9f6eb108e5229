//! UDP datagrams in IP packets.

use std::net::{IpAddr, SocketAddr};

use etherparse::{SlicedPacket, TransportSlice, UdpHeader};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Datagram {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    pub(crate) payload: Vec<u8>,
}

/// The way of a datagram, as Asterisk sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Inward,
    Outward,
}

impl Datagram {
    pub(crate) fn from_packet(packet: &[u8]) -> Option<Self> {
        let sliced = SlicedPacket::from_ip(packet).ok()?;
        let Some(TransportSlice::Udp(udp)) = sliced.transport else {
            return None;
        };
        let net = sliced.net?;
        let (source, destination): (IpAddr, IpAddr) = match (net.ipv4_ref(), net.ipv6_ref()) {
            (Some(ip), _) => (ip.header().source().into(), ip.header().destination().into()),
            (_, Some(ip)) => (ip.header().source().into(), ip.header().destination().into()),
            _ => return None,
        };
        Some(Self {
            source: (source, udp.source_port()).into(),
            destination: (destination, udp.destination_port()).into(),
            payload: udp.payload().to_vec(),
        })
    }

    /// Returns the UDP header and the payload, or `None` if the payload is too long or the address families differ.
    pub(crate) fn to_segment(&self) -> Option<Vec<u8>> {
        let (from, to) = (self.source.port(), self.destination.port());
        let mut header = UdpHeader::without_ipv4_checksum(from, to, self.payload.len()).ok()?;
        header.checksum = match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => header
                .calc_checksum_ipv4_raw(from.octets(), to.octets(), &self.payload)
                .ok()?,
            (IpAddr::V6(from), IpAddr::V6(to)) => header
                .calc_checksum_ipv6_raw(from.octets(), to.octets(), &self.payload)
                .ok()?,
            _ => return None,
        };
        Some([&header.to_bytes()[..], &self.payload].concat())
    }
}
