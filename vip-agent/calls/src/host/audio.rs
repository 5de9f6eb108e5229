//! Prepares the server for the audio of restored calls.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use holdfast_system::safe_path::{RootedPath, unless_missing};
use rustix::fs::OFlags;

use crate::keeper::Recording;

/// Each orphan has been redirected or has got its BYE after this time.
const RESERVED_MS: u64 = 65_000;

/// Keeps Asterisk from giving an orphan's port to another channel, which would then hear that party.
#[derive(Default)]
pub(super) struct Reservations(BTreeMap<SocketAddr, (UdpSocket, u64)>);

impl Reservations {
    pub(super) fn update(&mut self, added: Vec<SocketAddr>, now_ms: u64) {
        self.0.retain(|_, (_, until_ms)| now_ms < *until_ms);
        for address in added {
            // The VIP may not be here yet.
            let any: IpAddr = if address.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            let held = self.0.remove(&address).map(|(socket, _)| socket);
            if let Some(socket) = held.or_else(|| UdpSocket::bind((any, address.port())).ok()) {
                // Nobody reads the audio.
                let _ = socket2::SockRef::from(&socket).set_recv_buffer_size(0);
                self.0.insert(address, (socket, now_ms + RESERVED_MS));
            }
        }
    }
}

/// Completes the last frame of a recording.
pub(super) fn pad(recording: &Recording) -> io::Result<()> {
    let path = RootedPath::anywhere(recording.file.as_ref())?;
    let length = unless_missing(path.metadata())?.map_or(0, |metadata| metadata.len());
    match recording.padding(length) {
        0 => Ok(()),
        count => path
            .open_file(OFlags::WRONLY | OFlags::APPEND)?
            .write_all(&vec![0; count as usize]),
    }
}
