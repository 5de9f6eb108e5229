//! Prepares the server for the audio of restored calls.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use holdfast_system::clock::Stopwatch;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use procfs::{ProcError, ProcResult};
use rustix::fs::OFlags;
use socket2::{Domain, Protocol, Socket, Type};

use crate::keeper::Recording;

/// A phone sends a packet of audio every 20 to 60 ms.
const LISTEN_FOR: Duration = Duration::from_millis(70);

/// Returns the ports for RTP of the user who has this port for SIP. They are even, and not privileged.
pub(super) fn ports_beside(sip_port: u16) -> ProcResult<BTreeSet<u16>> {
    let mut table = procfs::net::udp()?;
    match procfs::net::udp6() {
        // A server may lack IPv6.
        Err(ProcError::NotFound(_)) => {}
        more => table.extend(more?),
    }
    let sockets = || table.iter().map(|socket| (socket.local_address.port(), socket.uid));
    let owner = sockets().find(|(port, _)| *port == sip_port).map(|(_, uid)| uid);
    let own = sockets().filter(|(port, uid)| Some(*uid) == owner && *port >= 1024 && port.is_multiple_of(2));
    Ok(own.map(|(port, _)| port).collect())
}

/// Occupies these ports, and those at which RTP arrives, unless they are in use. A party that nobody can tell of its
/// call's end, such as one on TCP, goes on sending, perhaps after a pause. A restored channel with that port would take
/// it for its own party behind NAT, and answer it.
///
/// `any` is the unspecified address of one family.
pub(super) fn occupy_ports(any: IpAddr, mut ports: BTreeSet<u16>) -> io::Result<Vec<UdpSocket>> {
    let mut copies = Socket::new(
        Domain::for_address(SocketAddr::new(any, 0)),
        Type::RAW,
        Some(Protocol::UDP),
    )?;
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&copies, 16 << 20)?;
    copies.set_read_timeout(Some(LISTEN_FOR / 10))?;
    let mut packet = [0; 80];
    let watch = Stopwatch::start();
    while watch.elapsed() < LISTEN_FOR {
        let length = copies.read(&mut packet).unwrap_or(0);
        // Only IPv4 comes with its header.
        let start = if any.is_ipv4() {
            usize::from(packet[0] & 15) * 4
        } else {
            0
        };
        if let Some([_, _, high @ 4..=255, low, _, _, _, _, 0x80..0xc0, ..]) = packet.get(start..length) {
            ports.insert(u16::from_be_bytes([*high, *low]));
        }
    }
    ports
        .into_iter()
        .map(|port| UdpSocket::bind((any, port)))
        .filter(|bound| !matches!(bound, Err(error) if error.kind() == io::ErrorKind::AddrInUse))
        .collect()
}

/// Completes the last frame of a recording. Asterisk has named the file, so root changes none outside the mount.
pub(super) fn pad(recording: &Recording, mount: &Path) -> io::Result<()> {
    let path = RootedPath::anywhere(recording.file.as_ref())?;
    let count = recording.padding(unless_missing(path.metadata())?.map_or(0, |metadata| metadata.len()));
    if count == 0 {
        return Ok(());
    }
    let mut file = path.open_file(OFlags::WRONLY | OFlags::APPEND)?;
    match file.metadata()?.dev() == mount.metadata()?.dev() {
        true => file.write_all(&vec![0; count as usize]),
        false => Err(io::Error::other("it is not replicated")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_port_of_the_previous_asterisk_is_occupied_although_nothing_arrives() {
        let mut sockets = std::iter::repeat_with(|| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let port = |socket: &UdpSocket| socket.local_addr().unwrap().port();
        let sip = sockets.next().unwrap();
        let audio = sockets.find(|socket| port(socket) % 2 == 0).unwrap();
        let wanted = port(&audio);
        assert!(ports_beside(port(&sip)).unwrap().contains(&wanted));
        drop(audio);
        let occupied = occupy_ports(Ipv4Addr::UNSPECIFIED.into(), [wanted, port(&sip)].into()).unwrap();
        assert!(occupied.iter().any(|socket| port(socket) == wanted));
        // Only a port that is in use may be left out.
        assert!(occupy_ports(Ipv4Addr::new(192, 0, 2, 1).into(), [wanted].into()).is_err());
    }

    #[test]
    fn a_free_port_at_which_rtp_arrives_is_occupied() {
        let free = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        let [audio, sip] = [free(), free()];
        let occupied = std::thread::scope(|scope| {
            // A busy machine may not run the sender during one attempt.
            let attempts = (0..500).map(|_| occupy_ports(Ipv4Addr::UNSPECIFIED.into(), BTreeSet::new()).unwrap());
            let mut ports =
                attempts.map(|sockets| Vec::from_iter(sockets.iter().map(|it| it.local_addr().unwrap().port())));
            let listener = scope.spawn(move || ports.find(|ports| ports.contains(&audio.port())));
            let phone = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            while !listener.is_finished() {
                phone.send_to(b"BYE sip:a SIP/2.0", sip).unwrap();
                phone.send_to(&[0x80; 172], audio).unwrap();
            }
            listener.join().unwrap()
        });
        assert!(!occupied.unwrap().contains(&sip.port()));
    }
}
