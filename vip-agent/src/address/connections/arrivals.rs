//! Notices new TCP connections to the VIPs. Listing the connections walks a large kernel table, so an idle node does it
//! only after a SYN has arrived.

use std::io::{self, Read as _};
use std::net::IpAddr;

use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::address::frames::{IPV4, IPV6};

const SYN: u32 = 0x02;

pub(super) struct Arrivals(Vec<AsyncFd<Socket>>);

impl Arrivals {
    pub(super) fn open(vips: &[IpAddr]) -> io::Result<Self> {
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

    /// Returns when a SYN has arrived since the last call of `forget`. There must be at least one VIP.
    pub(super) async fn wait(&self) {
        let ready = self.0.iter().map(|socket| Box::pin(socket.readable()));
        if let (Ok(mut ready), ..) = futures::future::select_all(ready).await {
            ready.clear_ready();
        }
    }

    pub(super) fn forget(&self) {
        for socket in &self.0 {
            let mut socket = socket.get_ref();
            // The buffer holds only a few packets. The limit ends the loop during a flood.
            let _ = (0..64).find(|_| socket.read(&mut [0]).is_err());
        }
    }
}

/// Accepts the TCP segments with a SYN whose destination ends in the same four bytes as `vip`.
fn filter(vip: IpAddr) -> Vec<SockFilter> {
    let instruction = |code: u32, skip_if_false, value| SockFilter::new(code as u16, 0, skip_if_false, value);
    let load = |mode: u32, at| instruction(libc::BPF_LD | mode, 0, at);
    let require = |test: u32, value, skip| instruction(libc::BPF_JMP | test | libc::BPF_K, skip, value);
    let (protocol_at, destination_at, word, header_length) = match vip {
        IpAddr::V4(vip) => (
            9,
            16,
            vip.to_bits(),
            instruction(libc::BPF_LDX | libc::BPF_B | libc::BPF_MSH, 0, 0),
        ),
        IpAddr::V6(vip) => (
            6,
            36,
            vip.to_bits() as u32,
            instruction(libc::BPF_LDX | libc::BPF_IMM, 0, 40),
        ),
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
