//! Sends *tickle ACKs*, which make a client notice that its TCP connection to the VIP's previous holder is gone.
//! Samba's CTDB does the same.
//!
//! The new holder knows no sequence numbers, so a client would ignore its reset. It sends an ACK with wrong numbers
//! instead. The client answers with the right ones (RFC 9293, section 3.10.7.4), and the kernel, which does not know
//! the connection, answers that with a valid reset. A connection that is alive is not harmed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::sockopt::set_socket_send_buffer_size_force;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::sockets::list::{Connection, octets};

const ACK: u8 = 0x10;
/// The sequence and acknowledgement numbers to send. A router that tracks connections passes only numbers that lie
/// behind the true ones, which one of these pairs does.
const NUMBERS: [[u32; 2]; 4] = [[0, 0], [0, 1 << 31], [1 << 31, 0], [1 << 31, 1 << 31]];
/// A pause after this many segments keeps them and their answers from overflowing a queue.
const BURST: usize = 128;
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// The buffer is large, because a segment for a client that is gone stays in it until its neighbour lookup fails.
const SEND_BUFFER_BYTES: usize = 32 << 20;

/// Sends four tickle ACKs for each connection. They must all belong to `vip`, which must be on this node.
pub(super) async fn tickle(vip: IpAddr, connections: &[Connection]) -> io::Result<()> {
    let socket = open(vip)?;
    for burst in connections.chunks(BURST / NUMBERS.len()) {
        for (connection, numbers) in burst
            .iter()
            .flat_map(|connection| NUMBERS.map(|numbers| (connection, numbers)))
        {
            // A client without a route must not keep the others waiting. The next round tries it again.
            let _ = socket.send_to(
                &segment(connection, numbers),
                &SocketAddr::new(connection.client.ip(), 0).into(),
            );
        }
        tokio::time::sleep(BURST_PAUSE).await;
    }
    Ok(())
}

fn open(vip: IpAddr) -> io::Result<Socket> {
    let from = SocketAddr::new(vip, 0);
    let socket = Socket::new(Domain::for_address(from), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    // A raw socket would otherwise receive a copy of every segment.
    socket.attach_filter(&[SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0)])?;
    socket.bind(&from.into())?;
    // If this is refused, the default size applies.
    let _ = set_socket_send_buffer_size_force(&socket, SEND_BUFFER_BYTES);
    Ok(socket)
}

/// Returns the TCP header of an ACK with these sequence and acknowledgement numbers.
fn segment(Connection { vip, client, .. }: &Connection, numbers: [u32; 2]) -> [u8; 20] {
    let mut segment = [0; 20];
    segment[0..2].copy_from_slice(&vip.port().to_be_bytes());
    segment[2..4].copy_from_slice(&client.port().to_be_bytes());
    segment[4..12].copy_from_slice(numbers.map(u32::to_be_bytes).as_flattened());
    // The header has five words, and the window is 1024 bytes.
    segment[12..16].copy_from_slice(&[5 << 4, ACK, 4, 0]);
    // The pseudo-headers of IPv4 and IPv6 differ only in zeros and in the order of their words.
    let protocol_and_length = [0, libc::IPPROTO_TCP as u8, 0, segment.len() as u8];
    let covered = [
        &octets(vip.ip())[..],
        &octets(client.ip()),
        &protocol_and_length,
        &segment,
    ]
    .concat();
    segment[16..18].copy_from_slice(&holdfast_system::checksum::of(&covered).to_be_bytes());
    segment
}
