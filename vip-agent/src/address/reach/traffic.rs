//! Watches which hosts send requests to a port of the VIP, and which of them are answered. A packet socket sees both
//! from outside the firewall. The core uses this to tell a firewall that blocks only the standbys from one that blocks
//! the phones too.
//!
//! A PBX also sends without being asked. Only a SIP response, or TCP's acknowledgement of a request, counts as an
//! answer.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use holdfast_config::{Health, SipTransport};
use socket2::{Domain, SockFilter, Socket, Type};
use vip_agent_core::reach::UnitProbe;

use crate::clock;
use crate::netlink::bytes_at;
use crate::sockets::list::address_of;

const CAPTURED_BYTES: usize = 512;
/// At most this many packets are read in a second, which bounds the work during a flood.
const PACKETS_MAX: usize = 5000;
/// Requests are no longer reported once a second has had this many reports.
const ASKERS_MAX: usize = 256;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;

/// The port that is watched.
struct Port {
    address: SocketAddr,
    protocol: i32,
    /// The sequence number of each client's last TCP request.
    requests: HashMap<SocketAddr, u32>,
}

/// Blocks for `period`, and calls `report` with a host and whether it was answered. Each host is reported at most twice
/// a second: once for a request, and once for an answer.
#[expect(clippy::disallowed_methods, reason = "it has a thread of its own")]
pub(super) fn watch(
    probe: &UnitProbe,
    interface: u32,
    period: Duration,
    report: impl Fn(IpAddr, bool),
) -> io::Result<()> {
    let (port, protocol) = match &probe.to_vip {
        Health::Sip(target) if target.transport == SipTransport::Udp => (target.port, libc::IPPROTO_UDP),
        Health::Sip(target) => (target.port, libc::IPPROTO_TCP),
        Health::Tcp(address) => (address.port(), libc::IPPROTO_TCP),
        Health::Command(_) | Health::Http(_) => return Ok(()),
    };
    let mut port = Port {
        address: (probe.vip, port).into(),
        protocol,
        requests: HashMap::new(),
    };
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let mut socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(all.into()))?;
    socket.attach_filter(&port.filter(interface))?;
    socket.set_read_timeout(Some(Duration::from_millis(200)))?;
    for _ in 0..period.as_secs() {
        let end = clock::now().boot.plus(Duration::from_secs(1));
        let mut reported = HashSet::new();
        for _ in (0..PACKETS_MAX).take_while(|_| clock::now().boot < end) {
            let mut packet = [0; CAPTURED_BYTES];
            let length = match socket.read(&mut packet) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => continue,
                read => read?,
            };
            if let Some((host, is_answer)) = port.classify(&packet[..length])
                && (is_answer || reported.len() < ASKERS_MAX)
                && reported.insert((host, is_answer))
            {
                report(host, is_answer);
            }
        }
        std::thread::sleep(end.since(clock::now().boot));
    }
    Ok(())
}

impl Port {
    /// Accepts the packets on this interface that have the port at either end.
    fn filter(&self, interface: u32) -> [SockFilter; 9] {
        let plain = |code: u32, value| SockFilter::new(code as u16, 0, 0, value);
        let skip = |value, if_equal, otherwise| {
            SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ) as u16, if_equal, otherwise, value)
        };
        let port = self.address.port().into();
        [
            plain(
                libc::BPF_LD | libc::BPF_ABS,
                (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX).cast_unsigned(),
            ),
            skip(interface, 0, 6),
            match self.address {
                SocketAddr::V4(_) => plain(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 0),
                SocketAddr::V6(_) => plain(libc::BPF_LDX | libc::BPF_IMM, 40),
            },
            plain(libc::BPF_LD | libc::BPF_H | libc::BPF_IND, 0),
            skip(port, 2, 0),
            plain(libc::BPF_LD | libc::BPF_H | libc::BPF_IND, 2),
            skip(port, 0, 1),
            plain(libc::BPF_RET, CAPTURED_BYTES as u32),
            plain(libc::BPF_RET, 0),
        ]
    }

    /// Returns the other host of a request or an answer, and whether it is an answer.
    fn classify(&mut self, packet: &[u8]) -> Option<(IpAddr, bool)> {
        let number = |at| bytes_at(packet, at).map(u16::from_be_bytes);
        // The first byte has the IP version, and for IPv4 the length of the header in words.
        let (protocol_at, addresses, header, length) = match packet.first()? {
            first @ 0x45..=0x4f => (9, 12..20, usize::from(first & 15) * 4, usize::from(number(2)?)),
            0x60..=0x6f => (6, 8..40, 40, 40 + usize::from(number(4)?)),
            _ => return None,
        };
        let (from, to) = packet.get(addresses.clone())?.split_at(addresses.len() / 2);
        let from = SocketAddr::new(address_of(from)?, number(header)?);
        let to = SocketAddr::new(address_of(to)?, number(header + 2)?);
        let is_answer = from == self.address;
        if i32::from(packet[protocol_at]) != self.protocol || !(is_answer || to == self.address) {
            return None;
        }
        // Cut the segment at the length in the IP header, because Ethernet pads a short packet.
        let client = if is_answer { to } else { from };
        let segment = packet.get(header..length.min(packet.len()))?;
        let counts = match self.protocol {
            libc::IPPROTO_UDP => is_sip(segment.get(8..)?, is_answer),
            _ => self.follow_tcp(client, segment, is_answer)?,
        };
        counts.then_some((client.ip(), is_answer))
    }

    /// Returns whether a segment counts. From the client, that is a SYN or data. From the port, it is the first
    /// acknowledgement of the client's last request that is not a reset. Returns `None` if the segment is too short, or
    /// no request awaits an answer.
    fn follow_tcp(&mut self, client: SocketAddr, segment: &[u8], is_answer: bool) -> Option<bool> {
        let number = |at| bytes_at(segment, at).map(u32::from_be_bytes);
        let [words, flags] = bytes_at(segment, 12)?;
        if is_answer {
            let is_acknowledged =
                flags & RST == 0 && number(8)?.wrapping_sub(*self.requests.get(&client)?).cast_signed() > 0;
            return Some(is_acknowledged && self.requests.remove(&client).is_some());
        }
        let is_request = flags & SYN != 0 || segment.len() > usize::from(words >> 4) * 4;
        self.requests.extend(is_request.then_some((client, number(4)?)));
        Some(is_request)
    }
}

/// Returns true for a SIP response if `is_answer`, and otherwise for a request that expects one, which a keep-alive and
/// an ACK do not. The standbys' probes are left out by their SIP user, because a standby may send them from another
/// address than its static one.
fn is_sip(message: &[u8], is_answer: bool) -> bool {
    let text = String::from_utf8_lossy(message);
    let first = text.lines().next().unwrap_or_default();
    let is_request = first.ends_with(" SIP/2.0") && !first.starts_with("ACK ");
    let is_response = first.starts_with("SIP/2.0 ");
    let is_expected_kind = if is_answer { is_response } else { is_request };
    let is_own_probe = text.contains("<sip:holdfast@");
    is_expected_kind && !is_own_probe
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether each packet between a phone and the port counts. A packet is its direction and what follows the
    /// ports.
    fn count<const N: usize>(protocol: i32, packets: [(bool, Vec<u8>); N]) -> [bool; N] {
        let mut port = Port {
            address: ([10, 0, 0, 9], 9).into(),
            protocol,
            requests: HashMap::new(),
        };
        packets.map(|(is_outgoing, rest)| {
            let (from, to) = if is_outgoing { (9, 7) } else { (7, 9) };
            let header = [0x45, 0, 0, 24 + rest.len() as u8, 0, 0, 0, 0, 64, protocol as u8, 0, 0];
            let packet = [
                &header[..],
                &[10, 0, 0, from, 10, 0, 0, to, 0, from, 0, to],
                &rest,
                &[0; 6],
            ]
            .concat();
            port.classify(&packet) == Some(([10, 0, 0, 7].into(), is_outgoing))
        })
    }

    #[test]
    fn what_the_pbx_sends_unasked_is_no_answer() {
        let [request, response, own] = [
            "OPTIONS sip:a SIP/2.0",
            "SIP/2.0 200 OK",
            "SIP/2.0 200 OK\r\nf: <sip:holdfast@b>",
        ]
        .map(|text| format!("....{text}\r\n").into_bytes());
        assert_eq!(
            count(
                libc::IPPROTO_UDP,
                [(false, request.clone()), (true, request), (true, response), (true, own)]
            ),
            [true, false, true, false]
        );
        let tcp = |is_outgoing, acknowledged, flags| {
            (
                is_outgoing,
                vec![0, 0, 0, 5, 0, 0, 0, acknowledged, 0x50, flags, 0, 0, 0, 0, 0, 0],
            )
        };
        let packets = [
            tcp(false, 0, 0),
            tcp(true, 6, 0),
            tcp(false, 0, SYN),
            tcp(true, 5, 0),
            tcp(true, 6, RST),
            tcp(true, 6, SYN),
        ];
        assert_eq!(
            count(libc::IPPROTO_TCP, packets),
            [false, false, true, false, false, true]
        );
    }
}
