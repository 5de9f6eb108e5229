//! Receives the packets that the rules copy (NFLOG) or divert (NFQUEUE), and sends datagrams with any source.
//!
//! Both kinds arrive on one netlink socket, so that their order is kept. The constants are those of
//! linux/netfilter/nfnetlink_log.h and nfnetlink_queue.h.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;

use holdfast_system::clock::boottime_ms;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::keeper::Input;
use crate::wire::udp::{Datagram, Direction};

/// The number of the log's group, and of the queue.
pub(super) const NUMBER: u16 = 7419;
const LOG: u16 = (libc::NFNL_SUBSYS_ULOG as u16) << 8;
const QUEUE: u16 = (libc::NFNL_SUBSYS_QUEUE as u16) << 8;
const NETLINK_HEADER_BYTES: usize = 16;
const NETFILTER_HEADER_BYTES: usize = 4;
const PACKET_BYTES_MAX: u32 = 0xffff;
/// The kernel keeps this much while the program waits for the mount.
const BUFFER_BYTES: usize = 16 << 20;
/// One round reads at most this many messages, so that a flood does not starve Asterisk's.
const BATCH_MAX: usize = 256;
const WARN_EVERY_MS: u64 = 60_000;

fn request(kind: u16, flags: i32, attributes: &[(i32, &[u8])]) -> Vec<u8> {
    let mut body = [[0, 0], NUMBER.to_be_bytes()].concat();
    for (kind, value) in attributes {
        body.extend((4 + value.len() as u16).to_ne_bytes());
        body.extend((*kind as u16).to_ne_bytes());
        body.extend(*value);
        body.resize(body.len().next_multiple_of(4), 0);
    }
    let length = (NETLINK_HEADER_BYTES + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | flags) as u16;
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        &body,
    ]
    .concat()
}

fn attribute(mut attributes: &[u8], wanted: i32) -> Option<&[u8]> {
    loop {
        let [low, high, kind @ ..] = *attributes.first_chunk::<4>()?;
        let length = usize::from(u16::from_ne_bytes([low, high]));
        let value = attributes.get(4..length)?;
        if i32::from(u16::from_ne_bytes(kind)) == wanted {
            return Some(value);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn direction(hook: u8) -> Direction {
    if i32::from(hook) == libc::NF_INET_LOCAL_IN {
        Direction::Inward
    } else {
        Direction::Outward
    }
}

fn parse_message(message: &[u8]) -> Option<Input> {
    let attributes = message.get(NETLINK_HEADER_BYTES + NETFILTER_HEADER_BYTES..)?;
    match u16::from_ne_bytes([message[4], message[5]]) {
        LOG => {
            let hook = *attribute(attributes, libc::NFULA_PACKET_HDR)?.get(2)?;
            let datagram = Datagram::from_packet(attribute(attributes, libc::NFULA_PAYLOAD)?)?;
            Some(Input::Copied(datagram, direction(hook)))
        }
        QUEUE => {
            let [id @ .., _, _, hook] = *attribute(attributes, libc::NFQA_PACKET_HDR)?.first_chunk::<7>()?;
            // Each packet needs a verdict. One without a payload is no SIP, and goes its way.
            let nowhere = SocketAddr::from(([0; 4], 0));
            let empty = Datagram {
                source: nowhere,
                destination: nowhere,
                payload: Vec::new(),
            };
            let datagram = attribute(attributes, libc::NFQA_PAYLOAD).and_then(Datagram::from_packet);
            Some(Input::Diverted(
                u32::from_be_bytes(id),
                datagram.unwrap_or(empty),
                direction(hook),
            ))
        }
        _ => None,
    }
}

pub(crate) fn parse(mut bytes: &[u8]) -> Vec<Input> {
    let mut inputs = Vec::new();
    while let Some(length) = bytes.first_chunk().map(|length| u32::from_ne_bytes(*length) as usize)
        && let Some(message) = bytes.get(..length.max(NETLINK_HEADER_BYTES))
    {
        inputs.extend(parse_message(message));
        bytes = bytes.get(message.len().next_multiple_of(4)..).unwrap_or_default();
    }
    inputs
}

pub(super) struct Netfilter {
    socket: AsyncFd<Socket>,
    buffer: Vec<u8>,
    warns_from_ms: u64,
}

impl Netfilter {
    pub(super) fn open() -> io::Result<Self> {
        let mut socket = Socket::new(libc::AF_NETLINK.into(), Type::RAW, Some(libc::NETLINK_NETFILTER.into()))?;
        rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
        let size = PACKET_BYTES_MAX.to_be_bytes();
        let log = [
            (libc::NFULA_CFG_CMD, &[libc::NFULNL_CFG_CMD_BIND as u8][..]),
            (
                libc::NFULA_CFG_MODE,
                &[&size[..], &[libc::NFULNL_COPY_PACKET as u8, 0]].concat(),
            ),
            // The kernel would otherwise collect the copies for up to a second.
            (libc::NFULA_CFG_QTHRESH, &1_u32.to_be_bytes()),
        ];
        let queue = [
            (libc::NFQA_CFG_CMD, &[libc::NFQNL_CFG_CMD_BIND as u8, 0, 0, 0][..]),
            (
                libc::NFQA_CFG_PARAMS,
                &[&size[..], &[libc::NFQNL_COPY_PACKET as u8]].concat(),
            ),
        ];
        let mut buffer = vec![0; 2 * PACKET_BYTES_MAX as usize];
        for (kind, attributes) in [
            (LOG | libc::NFULNL_MSG_CONFIG as u16, &log[..]),
            (QUEUE | libc::NFQNL_MSG_CONFIG as u16, &queue),
        ] {
            socket.write_all(&request(kind, libc::NLM_F_ACK, attributes))?;
            // Rules that an earlier process has left may already deliver packets. Those are repeated or mere copies.
            while socket.read(&mut buffer)? < 6 || buffer[4..6] != (libc::NLMSG_ERROR as u16).to_ne_bytes() {}
            let error = i32::from_ne_bytes(
                *buffer[NETLINK_HEADER_BYTES..]
                    .first_chunk()
                    .expect("the buffer is large"),
            );
            if error != 0 {
                return Err(io::Error::from_raw_os_error(-error));
            }
        }
        socket.set_nonblocking(true)?;
        // SAFETY: the socket owns its descriptor, and nothing replaces it.
        let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        Ok(Self {
            socket,
            buffer,
            warns_from_ms: 0,
        })
    }

    /// Waits for packets. Cancelling this loses none.
    pub(super) async fn receive(&mut self) -> io::Result<Vec<Input>> {
        // An overflow is signalled as an error.
        let mut ready = self.socket.ready(Interest::READABLE | Interest::ERROR).await?;
        let mut inputs = Vec::new();
        for _ in 0..BATCH_MAX {
            match ready.try_io(|socket| socket.get_ref().read(&mut self.buffer)) {
                Ok(Ok(length)) => inputs.extend(parse(&self.buffer[..length])),
                // A lost BYE shows in Asterisk's events, and the numbers of requests continue after a gap.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    if boottime_ms() >= self.warns_from_ms {
                        self.warns_from_ms = boottime_ms() + WARN_EVERY_MS;
                        tracing::warn!("too many packets have arrived; a call that was just answered will not be kept");
                    }
                }
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => break,
            }
        }
        Ok(inputs)
    }

    pub(super) fn decide(&self, id: u32, goes_on: bool) -> io::Result<()> {
        let verdict = if goes_on { libc::NF_ACCEPT } else { libc::NF_DROP };
        let header = [verdict.to_be_bytes(), id.to_be_bytes()].concat();
        let kind = QUEUE | libc::NFQNL_MSG_VERDICT as u16;
        self.socket
            .get_ref()
            .write_all(&request(kind, 0, &[(libc::NFQA_VERDICT_HDR, &header)]))
    }
}

/// Sends a datagram from a port that Asterisk has bound, or to Asterisk from an address of another host.
pub(super) fn send(datagram: &Datagram, direction: Direction) -> io::Result<()> {
    let segment = datagram.to_segment().ok_or(io::ErrorKind::InvalidInput)?;
    let socket = Socket::new(Domain::for_address(datagram.source), Type::RAW, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    // An outward datagram fails unless this server has its source address, so a standby cannot speak for the VIP.
    match (direction, datagram.source) {
        (Direction::Outward, _) => {}
        (Direction::Inward, SocketAddr::V4(_)) => socket.set_ip_transparent_v4(true)?,
        (Direction::Inward, SocketAddr::V6(_)) => socket.set_ip_transparent_v6(true)?,
    }
    socket.bind(&SocketAddr::new(datagram.source.ip(), 0).into())?;
    socket
        .send_to(&segment, &SocketAddr::new(datagram.destination.ip(), 0).into())
        .map(drop)
}
