//! Opens TCP connections, and finds the moment at which the network returns.
//!
//! The kernel is slow to notice that. TCP doubles its pause after each retransmission, and an unanswered SYN or ARP
//! request is repeated only after a second. A link that was up recently therefore makes a new attempt every 50 ms.

use super::neighbours;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

const ATTEMPT_EVERY: Duration = Duration::from_millis(50);
/// All attempts but the first are given up after this time, so that only a few reach the peer when the network returns.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);

/// Makes one attempt to connect from the address `bind`.
pub(super) async fn once(bind: IpAddr, peer: SocketAddr) -> io::Result<TcpStream> {
    let socket = if peer.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    // Bind to the static address, so that adding or removing the VIP never affects the stream.
    socket.bind((bind, 0).into())?;
    socket.connect(peer).await
}

/// Starts overlapping attempts to connect, until the peer's kernel accepts or refuses one. The caller sets the time
/// limit.
pub(super) async fn eagerly(bind: IpAddr, peer: SocketAddr) -> io::Result<TcpStream> {
    let attempts = async {
        let mut in_flight = FuturesUnordered::new();
        let mut next = interval(ATTEMPT_EVERY);
        next.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first attempt stays open, for a path with a long round trip.
        let mut time_limit = super::handshake::TIMEOUT;
        loop {
            tokio::select! {
                biased;
                Some(ended) = in_flight.next() => match ended {
                    Ok(Err(error)) if is_outage(&error) => {}
                    Ok(connected) => return connected,
                    // This attempt has timed out.
                    Err(_) => {}
                },
                _ = next.tick() => in_flight.push(timeout(std::mem::replace(&mut time_limit, ATTEMPT_TIMEOUT), once(bind, peer))),
            }
        }
    };
    // Meanwhile, keep the kernel asking for the peer's MAC address. This never completes.
    let resolve = async {
        loop {
            sleep(ATTEMPT_EVERY).await;
            neighbours::resolve_again(peer.ip()).await;
        }
    };
    tokio::select! {
        connected = attempts => connected,
        never = resolve => never,
    }
}

fn is_outage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown
    )
}

/// Returns the time since the peer's last TCP acknowledgement, less two round trips. Returns `None` if no sent data
/// waits for one.
pub(super) fn unacknowledged_for(socket: BorrowedFd<'_>) -> Option<Duration> {
    let mut queued: libc::c_int = 0;
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: `tcp_info` holds only integers, for which zero is valid. The descriptor is open while it is borrowed, and
    // the kernel writes one int and at most `length` bytes.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (fd, to) = (socket.as_raw_fd(), (&raw mut info).cast());
        let waits = libc::ioctl(fd, libc::TIOCOUTQ, &raw mut queued) == 0 && queued > 0;
        (waits && libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length) == 0).then_some(info)?
    };
    let silent = Duration::from_millis(info.tcpi_last_ack_recv.into());
    Some(silent.saturating_sub(2 * Duration::from_micros(info.tcpi_rtt.into())))
}
