//! Builds Ethernet frames for ARP and IPv6 neighbour discovery, and opens the raw packet sockets that send and receive
//! them. Such frames bypass the node's routes and its IP firewall.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::AsRawFd;

use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, SockFilter, Socket, Type};

pub(crate) type Mac = [u8; 6];

pub(crate) const BROADCAST: Mac = [0xff; 6];
pub(crate) const IPV4: u16 = 0x0800;
pub(crate) const ARP: u16 = 0x0806;
pub(crate) const IPV6: u16 = 0x86dd;
pub(crate) const ICMPV6: u8 = 58;
/// The types of the ICMPv6 messages of neighbour discovery.
pub(crate) const SOLICITATION: u8 = 135;
pub(crate) const ADVERTISEMENT: u8 = 136;

/// Returns an Ethernet header. `kind` is the EtherType.
pub(crate) fn ethernet(to: Mac, from: Mac, kind: u16) -> Vec<u8> {
    [to.as_slice(), &from, &kind.to_be_bytes()].concat()
}

/// Returns the frame of an ARP packet. `operation` is 1 for a request and 2 for a reply. `sender` and `target` are each
/// a MAC address and an IPv4 address.
pub(crate) fn arp(to: Mac, operation: u16, sender: (Mac, [u8; 4]), target: (Mac, [u8; 4])) -> Vec<u8> {
    let mut frame = ethernet(to, sender.0, ARP);
    frame.extend([0, 1, 8, 0, 6, 4]); // Ethernet and IPv4, with the lengths of their addresses
    frame.extend(operation.to_be_bytes());
    for (mac, address) in [sender, target] {
        frame.extend(mac);
        frame.extend(address);
    }
    frame
}

/// Returns the frame of a neighbour discovery message, and fills in its checksum at bytes 2 and 3. `macs` is the source
/// and then the destination.
pub(crate) fn icmpv6(macs: (Mac, Mac), from: Ipv6Addr, to: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let checksum = icmpv6_checksum(from, to, &message);
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    let mut frame = ethernet(macs.1, macs.0, IPV6);
    // The IPv6 header: version, payload length, next header, and the hop limit that neighbour discovery requires.
    frame.extend([0x60, 0, 0, 0, 0, message.len() as u8, ICMPV6, 255]);
    frame.extend(from.octets());
    frame.extend(to.octets());
    frame.extend(message);
    frame
}

pub(crate) fn icmpv6_checksum(from: Ipv6Addr, to: Ipv6Addr, message: &[u8]) -> u16 {
    let length = message.len() as u8;
    let pseudo = [
        from.octets().as_slice(),
        &to.octets(),
        &[0, 0, 0, length, 0, 0, 0, ICMPV6],
        message,
    ]
    .concat();
    holdfast_system::checksum::of(&pseudo)
}

/// Returns the multicast group to which solicitations for this address go, and the group's MAC address.
pub(crate) fn solicited_node(address: Ipv6Addr) -> (Ipv6Addr, Mac) {
    let [.., a, b, c] = address.octets();
    let group = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c]);
    (group, [0x33, 0x33, 0xff, a, b, c])
}

/// Opens a socket that only sends. With protocol 0 it receives nothing until it is bound.
pub(crate) fn sender() -> io::Result<Socket> {
    Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None::<Protocol>)
}

/// Opens a socket on this interface that also receives the ARP or neighbour discovery frames that name `vip`.
pub(crate) fn listener(index: u32, vip: IpAddr) -> io::Result<Socket> {
    let socket = sender()?;
    // The filter comes before the bind, so that the node's other traffic never fills the buffer.
    socket.attach_filter(&filter(vip))?;
    socket.bind(&address(index, if vip.is_ipv4() { ARP } else { IPV6 })?)?;
    if let IpAddr::V6(vip) = vip {
        join(&socket, index, solicited_node(vip).1)?;
    }
    Ok(socket)
}

/// Makes the network card accept frames for a multicast MAC address while the socket is open.
fn join(socket: &Socket, index: u32, [a, b, c, d, e, f]: Mac) -> io::Result<()> {
    let request = libc::packet_mreq {
        mr_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        mr_type: libc::PACKET_MR_MULTICAST as u16,
        mr_alen: 6,
        mr_address: [a, b, c, d, e, f, 0, 0],
    };
    let value = (&raw const request).cast();
    let length = size_of_val(&request) as libc::socklen_t;
    // SAFETY: the option takes a packet_mreq of this length, which outlives the call.
    let done = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_ADD_MEMBERSHIP,
            value,
            length,
        )
    };
    if done == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// Accepts the frames whose sender or target address ends in the same four bytes as `vip`.
fn filter(vip: IpAddr) -> Vec<SockFilter> {
    let load = |size: u32, at| SockFilter::new((libc::BPF_LD | size | libc::BPF_ABS) as u16, 0, 0, at);
    // The two numbers say how many instructions are skipped if the value is equal, and if it is not.
    let equal = |value, yes, no| SockFilter::new((libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16, yes, no, value);
    let accept = |bytes| SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, bytes);
    let (mut program, word, sender_at, target_at) = match vip {
        IpAddr::V4(vip) => (Vec::new(), vip.to_bits(), 28, 38),
        IpAddr::V6(vip) => {
            let is_neighbour_discovery = vec![
                load(libc::BPF_B, 20), // next header
                equal(ICMPV6.into(), 0, 8),
                load(libc::BPF_B, 54), // type
                equal(SOLICITATION.into(), 1, 0),
                equal(ADVERTISEMENT.into(), 0, 5),
            ];
            (is_neighbour_discovery, vip.to_bits() as u32, 34, 74)
        }
    };
    program.extend([
        load(libc::BPF_W, sender_at),
        equal(word, 2, 0),
        load(libc::BPF_W, target_at),
        equal(word, 0, 1),
        accept(u32::MAX),
        accept(0),
    ]);
    program
}

/// Returns the socket address for sending a frame through the interface with this index.
pub(crate) fn through(index: u32) -> io::Result<SockAddr> {
    address(index, 0)
}

/// Returns the socket address of an interface and an EtherType.
fn address(index: u32, kind: u16) -> io::Result<SockAddr> {
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: all bytes zero is a valid sockaddr_ll, and sockaddr_storage is large and aligned enough for any address
    // type.
    let link = unsafe { storage.view_as::<libc::sockaddr_ll>() };
    link.sll_family = libc::AF_PACKET as u16;
    link.sll_protocol = kind.to_be();
    link.sll_ifindex = i32::try_from(index).map_err(io::Error::other)?;
    link.sll_halen = 6;
    let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    // SAFETY: `storage` holds a sockaddr_ll of exactly this length, with its family set.
    Ok(unsafe { SockAddr::new(storage, length) })
}
