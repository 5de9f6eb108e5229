//! Asks the local network which host has an address, and listens to the answers, by ARP (RFC 5227) or IPv6 neighbour
//! discovery (RFC 4861). The answers come from kernels, so a node whose user space hangs answers too.
//!
//! The address is usually a VIP, and `reach::gateway` uses this for gateways. The offsets into a frame count from the
//! start of its Ethernet header.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv6Addr};

use socket2::Socket;

use crate::address::frames::{self, ADVERTISEMENT, ARP, BROADCAST, ICMPV6, IPV6, Mac, SOLICITATION};
use crate::error::{Error, Result};
use crate::netlink::Attachment;

/// At most this many frames are read at once, so that a flood cannot delay the renewal of the VIP's lifetime.
const FRAMES_MAX: usize = 256;
/// A nonce option (RFC 3971) that distinguishes the nodes' solicitations from those of phones and routers.
const PROBE_MARK: &[u8; 8] = b"\x0e\x01holdfa";
const ARP_REQUEST: u16 = 1;

// The offsets of the fields in a frame. The Ethernet header begins with the destination's MAC address.
const SOURCE_MAC_AT: usize = 6;
const ETHER_TYPE_AT: usize = 12;
const ARP_SENDER_MAC_AT: usize = 22;
const ARP_SENDER_ADDRESS_AT: usize = 28;
const ARP_TARGET_ADDRESS_AT: usize = 38;
const IPV6_NEXT_HEADER_AT: usize = 20;
const IPV6_SOURCE_AT: usize = 22;
const ICMPV6_TYPE_AT: usize = 54;
const ICMPV6_TARGET_AT: usize = 62;
/// The MAC address in the first option of a solicitation or an advertisement.
const ICMPV6_OPTION_MAC_AT: usize = 80;
/// The second option, where a node's probe has `PROBE_MARK`.
const PROBE_MARK_AT: usize = 86;

/// A summary of the frames that one call of `Neighbours::listen` has read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Heard {
    /// The MAC address of another host that claims the address.
    pub claimant: Option<Mac>,
    /// That claim was an answer to this node's probe.
    pub answer: bool,
    /// Another node has probed for the VIP.
    pub probe: bool,
}

/// A packet socket for the frames about one address on one interface.
pub(crate) struct Neighbours {
    address: IpAddr,
    /// The index of the interface.
    index: u32,
    /// The MAC address of the interface.
    interface_mac: Mac,
    socket: Socket,
}

impl Neighbours {
    /// Starts to listen on the interface.
    pub(crate) fn open(address: IpAddr, attachment: &Attachment) -> Result<Self> {
        let interface = &attachment.interface;
        let interface_mac = interface.mac.ok_or_else(|| Error::NotEthernet {
            name: interface.name.clone(),
        })?;
        let socket = frames::listener(interface.index, address).map_err(|source| Error::Ask { address, source })?;
        Ok(Self {
            address,
            index: interface.index,
            interface_mac,
            socket,
        })
    }

    /// Returns true if the socket was opened for this interface and its present MAC address.
    pub(crate) fn is_on(&self, attachment: &Attachment) -> bool {
        (self.index, Some(self.interface_mac)) == (attachment.interface.index, attachment.interface.mac)
    }

    /// Reads what has arrived, without waiting. `machine_macs` are the MAC addresses of all interfaces of this machine,
    /// whose frames do not count.
    pub(crate) fn listen(&self, machine_macs: &[Mac]) -> Heard {
        let mut heard = Heard::default();
        let mut buffer = [0; 128];
        for _ in 0..FRAMES_MAX {
            match (&self.socket).read(&mut buffer) {
                Ok(length) => heard.add(self.address, &buffer[..length], self.interface_mac, machine_macs),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The socket reports once that its interface went down, and works again when it is up.
                Err(_) => {}
            }
        }
        heard
    }

    pub(crate) fn probe(&self) -> Result<()> {
        self.ask_from(None)
    }

    /// Asks who has the address. With an IPv4 source, this sends an ordinary ARP request instead of a probe, because a
    /// router may take a probe for its own address as a conflict.
    pub(crate) fn ask_from(&self, source: Option<IpAddr>) -> Result<()> {
        let frame = match (source, self.address) {
            (Some(IpAddr::V4(from)), IpAddr::V4(to)) => frames::arp(
                BROADCAST,
                ARP_REQUEST,
                (self.interface_mac, from.octets()),
                ([0; 6], to.octets()),
            ),
            _ => probe(self.address, self.interface_mac),
        };
        let send = || -> io::Result<usize> { self.socket.send_to(&frame, &frames::through(self.index)?) };
        send().map(drop).map_err(|source| Error::Ask {
            address: self.address,
            source,
        })
    }
}

impl Heard {
    fn add(&mut self, address: IpAddr, frame: &[u8], interface_mac: Mac, machine_macs: &[Mac]) {
        let is_own = |at: usize| machine_macs.iter().any(|mac| frame.get(at..at + 6) == Some(mac));
        // A switch that suppresses ARP answers from its own MAC address, but names this node inside the packet.
        let named_at = if address.is_ipv4() {
            ARP_SENDER_MAC_AT
        } else {
            ICMPV6_OPTION_MAC_AT
        };
        if is_own(SOURCE_MAC_AT) || is_own(named_at) {
            return;
        }
        if let Some(mac) = claimant(address, frame) {
            self.claimant = Some(mac);
            self.answer |= frame[..6] == interface_mac;
        }
        self.probe |= is_probe(address, frame);
    }
}

pub(crate) fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Returns the frame of a probe. It never has the VIP as its sender, so no host caches anything about the VIP from it.
fn probe(address: IpAddr, interface_mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => frames::arp(
            BROADCAST,
            ARP_REQUEST,
            (interface_mac, [0; 4]),
            ([0; 6], address.octets()),
        ),
        IpAddr::V6(address) => {
            let (group, group_mac) = frames::solicited_node(address);
            let mut message = vec![SOLICITATION, 0, 0, 0, 0, 0, 0, 0]; // type, code, checksum
            message.extend(address.octets());
            message.extend([1, 1]); // option: source link-layer address, one unit of 8 bytes
            message.extend(interface_mac);
            message.extend(PROBE_MARK);
            // From the unspecified address, the answer would go to all hosts and overwrite their caches.
            // So the probe comes from the link-local address that the MAC address yields (modified EUI-64, RFC 4291):
            // its universal/local bit is inverted, and ff:fe is inserted in the middle.
            let [a, b, c, d, e, f] = interface_mac;
            let link_local = Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
            frames::icmpv6((interface_mac, group_mac), link_local, group, message)
        }
    }
}

/// Returns true if the frame is another node's probe for the address.
fn is_probe(address: IpAddr, frame: &[u8]) -> bool {
    let has = |at: usize, bytes: &[u8]| frame.get(at..at + bytes.len()) == Some(bytes);
    match address {
        // An ARP probe has an all-zero sender address.
        IpAddr::V4(address) => {
            has(ETHER_TYPE_AT, &ARP.to_be_bytes())
                && has(ARP_SENDER_ADDRESS_AT, &[0; 4])
                && has(ARP_TARGET_ADDRESS_AT, &address.octets())
        }
        IpAddr::V6(address) => {
            has(ICMPV6_TYPE_AT, &[SOLICITATION])
                && has(ICMPV6_TARGET_AT, &address.octets())
                && has(PROBE_MARK_AT, PROBE_MARK)
        }
    }
}

/// Returns the sender of the frame if the frame claims the address.
pub(crate) fn claimant(address: IpAddr, frame: &[u8]) -> Option<Mac> {
    let field = |at: usize, length: usize| frame.get(at..at + length);
    let kind = u16::from_be_bytes(field(ETHER_TYPE_AT, 2)?.try_into().ok()?);
    let sender: Mac = field(SOURCE_MAC_AT, 6)?.try_into().ok()?;
    match address {
        // Answers, announcements and requests for other addresses all carry the sender's own address.
        IpAddr::V4(address) => (kind == ARP && field(ARP_SENDER_ADDRESS_AT, 4)? == address.octets()).then_some(sender),
        IpAddr::V6(address) => {
            // An advertisement claims its target address, and a solicitation its source address.
            let claimed = match (kind, *frame.get(IPV6_NEXT_HEADER_AT)?, *frame.get(ICMPV6_TYPE_AT)?) {
                (IPV6, ICMPV6, ADVERTISEMENT) => field(ICMPV6_TARGET_AT, 16)?,
                (IPV6, ICMPV6, SOLICITATION) => field(IPV6_SOURCE_AT, 16)?,
                _ => return None,
            };
            (claimed == address.octets()).then_some(sender)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Mac = [2, 0, 0, 0, 0, 7];
    const SECOND_NIC: Mac = [2, 0, 0, 0, 1, 7];
    const OTHER: Mac = [2, 0, 0, 0, 0, 8];

    /// Returns the claimant, whether the frame is an answer, and whether it is a probe.
    fn heard(address: impl Into<IpAddr>, frame: &[u8]) -> (Option<Mac>, bool, bool) {
        let mut heard = Heard::default();
        heard.add(address.into(), frame, OWN, &[OWN, SECOND_NIC]);
        (heard.claimant, heard.answer, heard.probe)
    }

    const NOTHING: (Option<Mac>, bool, bool) = (None, false, false);

    #[test]
    fn arp_frames_are_told_apart() {
        let vip = [10, 0, 0, 9];
        assert_eq!(heard(vip, &probe(vip.into(), OTHER)), (None, false, true));
        assert_eq!(heard(vip, &probe(vip.into(), OWN)), NOTHING);
        let answer = frames::arp(OWN, 2, (OTHER, vip), (OWN, [0; 4]));
        assert_eq!(heard(vip, &answer), (Some(OTHER), true, false));
        assert_eq!(heard(vip, &answer[..20]), NOTHING);
        let request = frames::arp(BROADCAST, 1, (OTHER, vip), ([0; 6], [10, 0, 0, 1]));
        assert_eq!(heard(vip, &request), (Some(OTHER), false, false));
        let of_a_phone = frames::arp(BROADCAST, 1, (OTHER, [10, 0, 0, 8]), ([0; 6], vip));
        assert_eq!(heard(vip, &of_a_phone), NOTHING);
    }

    #[test]
    fn an_answer_by_this_machine_or_in_its_name_is_no_conflict() {
        let vip = [10, 0, 0, 9];
        let mut answer = frames::arp(OWN, 2, (SECOND_NIC, vip), (OWN, [0; 4]));
        assert_eq!(heard(vip, &answer), NOTHING);
        answer[6..12].copy_from_slice(&OTHER);
        assert_eq!(heard(vip, &answer), NOTHING);
    }

    #[test]
    fn neighbour_discovery_frames_are_told_apart() {
        let [vip, phone] = ["fd00::9", "fd00::8"].map(|text| text.parse::<Ipv6Addr>().unwrap());
        let asked = probe(vip.into(), OTHER);
        assert_eq!(asked[..6], [0x33, 0x33, 0xff, 0, 0, 9]);
        assert_eq!(heard(vip, &asked), (None, false, true));
        let frame = |kind, from, target: Ipv6Addr| {
            let message = [&[kind, 0, 0, 0, 0, 0, 0, 0][..], &target.octets()].concat();
            frames::icmpv6((OTHER, OWN), from, phone, message)
        };
        assert_eq!(heard(vip, &frame(ADVERTISEMENT, vip, vip)), (Some(OTHER), true, false));
        assert_eq!(heard(vip, &frame(SOLICITATION, vip, phone)).0, Some(OTHER));
        assert_eq!(heard(vip, &frame(SOLICITATION, phone, vip)), NOTHING);
        assert_eq!(heard(vip, &frame(ADVERTISEMENT, phone, phone)), NOTHING);
    }
}
