//! The netlink requests that `rtnetlink` does not cover.

use std::io::{self, Read as _};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;

/// Sends a netlink dump request, and passes the body of each answer to `each`.
pub(crate) fn dump(protocol: i32, kind: u16, body: &[u8], each: impl FnMut(&[u8])) -> io::Result<()> {
    request(protocol, kind, libc::NLM_F_DUMP, body, each)
}

/// Sends a request that changes something, and waits for its acknowledgement.
pub(crate) fn command(protocol: i32, kind: u16, body: &[u8]) -> io::Result<()> {
    request(protocol, kind, libc::NLM_F_ACK, body, |_| {})
}

/// Sends one request on a new socket, and passes the body of each answer to `each`. This blocks.
fn request(protocol: i32, kind: u16, flag: i32, body: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(protocol.into()))?;
    socket.set_read_timeout(Some(ANSWER_WITHIN))?;
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | flag) as u16;
    // The header has the length, the type, the flags, and then a sequence number and a port id, which stay zero.
    socket.send(
        &[
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            &[0; 8],
            body,
        ]
        .concat(),
    )?;
    // One datagram may hold several messages. The answer ends with NLMSG_DONE or NLMSG_ERROR, whose body begins with
    // zero or a negative errno.
    let mut buffer = vec![0; 32 << 10];
    loop {
        let received = socket.read(&mut buffer)?;
        let mut rest = &buffer[..received];
        while let Some(length) = bytes_at(rest, 0).map(|length| u32::from_ne_bytes(length) as usize) {
            let body = rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            if let libc::NLMSG_DONE | libc::NLMSG_ERROR = i32::from(u16::from_ne_bytes([rest[4], rest[5]])) {
                return match bytes_at(body, 0).map_or(0, i32::from_ne_bytes) {
                    0 => Ok(()),
                    error => Err(io::Error::from_raw_os_error(error.saturating_neg())),
                };
            }
            each(body);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// Returns the `N` bytes at this offset, or `None` if the slice is too short.
pub(crate) fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}
