//! Limits the rate of a TCP connection. The kernel spaces the packets evenly, so that no burst delays the audio of
//! calls that share the line.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

/// The most unsent bytes in the kernel, where urgent messages cannot overtake them. Data in flight is not limited.
const UNSENT_MAX: u32 = 512 << 10;
const UNSENT_MAX_WHILE_LIMITED: u32 = 32 << 10;

/// The limit on what this node sends to the peer at one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimit {
    pub peer: IpAddr,
    pub bytes_per_s: u32,
}

impl RateLimit {
    /// Returns the rate in bytes a second, if the limit applies to this address.
    pub fn towards(self, peer: IpAddr) -> Option<u32> {
        (self.peer == peer.to_canonical()).then_some(self.bytes_per_s)
    }
}

/// Sets a socket's rate limit, or lifts it with `None`. It also limits the unsent bytes that the kernel buffers.
pub fn set_rate(socket: BorrowedFd<'_>, bytes_per_s: Option<u32>) -> std::io::Result<()> {
    let rate = bytes_per_s.unwrap_or(u32::MAX);
    let unsent_max = bytes_per_s.map_or(UNSENT_MAX, |_| UNSENT_MAX_WHILE_LIMITED);
    for (level, option, value) in [
        (libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, rate),
        (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, unsent_max),
    ] {
        // SAFETY: The descriptor is open while it is borrowed, and the kernel reads the four bytes of the value.
        if unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), 4) } != 0 {
            return Err(std::io::Error::last_os_error());
        }
    }
    Ok(())
}
