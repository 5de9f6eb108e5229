//! Notices that packets of one kind arrive for the VIPs, without reading them all.
//!
//! Each VIP gets a packet socket with a classic BPF filter and a minimal buffer. Only its readiness is used.

use std::io::{self, Read as _};
use std::net::IpAddr;

use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::address::frames::{IPV4, IPV6};

const SYN: u32 = 0x02;
/// The index of the loopback interface. Every other interface has a higher one.
const LOOPBACK_INDEX: u32 = 1;

pub(super) struct Arrivals(Vec<AsyncFd<Socket>>);

impl Arrivals {
    /// Waits for new TCP connections. Listing the connections walks a large kernel table, so an idle node does it only
    /// after a SYN has arrived.
    pub(super) fn of_syns(vips: &[IpAddr]) -> io::Result<Self> {
        Self::open(vips, syn_filter)
    }

    /// Waits for any packet that arrives from another host from now on.
    pub(super) fn from_outside(vip: IpAddr) -> io::Result<Self> {
        // A socket receives everything until it has its filter, so discard what has arrived so far.
        Self::open(&[vip], outside_filter).inspect(Self::forget)
    }

    fn open(vips: &[IpAddr], filter: impl Fn(IpAddr) -> Vec<SockFilter>) -> io::Result<Self> {
        let mut sockets = Vec::new();
        for vip in vips {
            let protocol = if vip.is_ipv4() { IPV4 } else { IPV6 };
            let socket = Socket::new(
                Domain::PACKET,
                Type::DGRAM.nonblocking(),
                Some(i32::from(protocol.to_be()).into()),
            )?;
            socket.attach_filter(&filter(*vip))?;
            // One packet is enough to wake the reader, so a flood is dropped by the kernel.
            socket.set_recv_buffer_size(0)?;
            // SAFETY: the socket owns its descriptor and keeps it open until it is dropped.
            sockets.push(unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?);
        }
        Ok(Self(sockets))
    }

    /// Returns when a packet has arrived since the last call of `forget`. There must be at least one VIP.
    pub(super) async fn wait(&self) {
        let ready = self.0.iter().map(|socket| Box::pin(socket.readable()));
        if let (Ok(mut ready), ..) = futures::future::select_all(ready).await {
            ready.clear_ready();
        }
    }

    /// Discards the packets that have arrived.
    pub(super) fn forget(&self) {
        for socket in &self.0 {
            let mut socket = socket.get_ref();
            // The buffer holds only a few packets. The limit ends the loop during a flood.
            for _ in 0..64 {
                if socket.read(&mut [0]).is_err() {
                    break;
                }
            }
        }
    }
}

fn instruction(code: u32, skip_if_false: u8, value: u32) -> SockFilter {
    SockFilter::new(code as u16, 0, skip_if_false, value)
}

fn load(mode: u32, at: u32) -> SockFilter {
    instruction(libc::BPF_LD | mode, 0, at)
}

/// Returns an instruction that skips the next `skip` instructions unless the loaded value passes the test. The filters
/// below use it to jump to their last instruction, which rejects the packet.
fn require(test: u32, value: u32, skip: u8) -> SockFilter {
    instruction(libc::BPF_JMP | test | libc::BPF_K, skip, value)
}

/// Returns the offset of the last four bytes of a packet's destination, and their value for `vip`.
fn destination(vip: IpAddr) -> (u32, u32) {
    match vip {
        IpAddr::V4(vip) => (16, vip.to_bits()),
        IpAddr::V6(vip) => (36, vip.to_bits() as u32),
    }
}

/// Accepts the packets whose destination ends in the same four bytes as `vip`, except on the loopback interface.
fn outside_filter(vip: IpAddr) -> Vec<SockFilter> {
    let (destination_at, word) = destination(vip);
    vec![
        load(libc::BPF_ABS, (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX).cast_unsigned()),
        require(libc::BPF_JGT, LOOPBACK_INDEX, 3),
        load(libc::BPF_W | libc::BPF_ABS, destination_at),
        require(libc::BPF_JEQ, word, 1),
        instruction(libc::BPF_RET | libc::BPF_K, 0, 1),
        instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
    ]
}

/// Accepts the TCP segments with a SYN whose destination ends in the same four bytes as `vip`.
fn syn_filter(vip: IpAddr) -> Vec<SockFilter> {
    let (destination_at, word) = destination(vip);
    // `header_length` loads the length of the IP header into the index register. The TCP flags are 13 bytes after it.
    let (protocol_at, header_length) = match vip {
        IpAddr::V4(_) => (9, instruction(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 0, 0)),
        IpAddr::V6(_) => (6, instruction(libc::BPF_LDX | libc::BPF_IMM, 0, 40)),
    };
    vec![
        load(libc::BPF_B | libc::BPF_ABS, protocol_at),
        require(libc::BPF_JEQ, libc::IPPROTO_TCP as u32, 6),
        load(libc::BPF_W | libc::BPF_ABS, destination_at),
        require(libc::BPF_JEQ, word, 4),
        header_length,
        load(libc::BPF_B | libc::BPF_IND, 13),
        require(libc::BPF_JSET, SYN, 1),
        instruction(libc::BPF_RET | libc::BPF_K, 0, 1),
        instruction(libc::BPF_RET | libc::BPF_K, 0, 0),
    ]
}
