//! Delays the frames between the nodes, without needing netem in the kernel. The bridge stops forwarding between the
//! nodes' ports, and a thread forwards their frames instead.

use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netdevice, socket_with};

use super::names::{LabId, NODES, port};
use super::net::ip;
use super::netns::Netns;
use crate::clock::{now, pause};

/// The length of the `virtio_net_hdr` before each frame. It preserves segmentation and checksum offloading.
const HEADER: usize = 10;
const BUFFER_BYTES: i32 = 32 << 20;
const PROBE_EVERY: Duration = Duration::from_millis(20);
const CLOSED_PORT: u16 = 9;

/// Runs `work` while each frame between two nodes is delayed by the longer of their `delays`. Also returns the mean
/// round-trip time between the first two.
pub(crate) fn during<T: Send>(
    id: &LabId,
    delays: [Duration; 3],
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<(T, Duration)> {
    let switch = Netns::named(id.namespace("switch"));
    let isolate = |state| {
        NODES.map(port).iter().try_for_each(|port| {
            ip(&format!(
                "-n {} link set {port} type bridge_slave isolated {state}",
                switch.name()
            ))
        })
    };
    let sockets: Vec<OwnedFd> = switch.run(|| NODES.into_iter().map(open_port).collect())?;
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // The relay starts before the bridge stops and ends after it resumes, so that no frame is lost.
        let relay = scope.spawn(|| relay(id, &sockets, delays, &stop));
        let outcome = isolate("on").map(|()| {
            let worker = scope.spawn(work);
            let round_trip = Netns::named(id.namespace(NODES[0])).run(|| round_trip(id, || worker.is_finished()));
            (worker.join(), round_trip)
        });
        let restored = isolate("off");
        stop.store(true, Ordering::Relaxed);
        relay
            .join()
            .expect("the relay does not panic")
            .context("relaying frames")?;
        let (outcome, round_trip) = restored.and(outcome)?;
        Ok((outcome.expect("the workload does not panic")?, round_trip?))
    })
}

/// Opens a packet socket on the node's port of the switch.
fn open_port(node: &str) -> Result<OwnedFd> {
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)
        .context("opening a packet socket")?;
    for (level, option, value) in [
        (libc::SOL_PACKET, libc::PACKET_VNET_HDR, 1),
        (libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 1),
        (libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BUFFER_BYTES),
    ] {
        // SAFETY: the value is an integer of four bytes that outlives the call.
        let status = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), 4) };
        ensure!(
            status == 0,
            "setting socket option {option}: {}",
            io::Error::last_os_error()
        );
    }
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ALL as u16).to_be(),
        sll_ifindex: netdevice::name_to_index(&socket, &port(node))?.try_into()?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: the address has the given length and outlives the call.
    let status = unsafe {
        libc::bind(
            socket.as_raw_fd(),
            (&raw const address).cast(),
            size_of_val(&address) as u32,
        )
    };
    ensure!(
        status == 0,
        "binding to the port of {node}: {}",
        io::Error::last_os_error()
    );
    Ok(socket)
}

fn relay(id: &LabId, sockets: &[OwnedFd], delays: [Duration; 3], stop: &AtomicBool) -> Result<()> {
    prefer_this_thread();
    let addresses = NODES
        .map(|node| id.hardware(node))
        .map(|(high, low)| [&high.to_be_bytes()[..], &low.to_be_bytes()].concat());
    let mut ports: Vec<_> = sockets
        .iter()
        .map(|socket| PollFd::new(socket, PollFlags::IN))
        .collect();
    let mut held: VecDeque<(Instant, usize, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; 128 << 10];
    while !stop.load(Ordering::Relaxed) {
        let wait = held
            .front()
            .map_or(PROBE_EVERY, |(due, ..)| due.saturating_duration_since(now()));
        poll(&mut ports, Some(&wait.try_into()?))?;
        for from in (0..ports.len()).filter(|from| !ports[*from].revents().is_empty()) {
            let length = rustix::io::read(&sockets[from], &mut buffer[..])?;
            let destination = &buffer[HEADER..HEADER + 6];
            let is_multicast = destination[0] & 1 == 1;
            for to in (0..ports.len()).filter(|to| *to != from && (is_multicast || addresses[*to] == destination)) {
                let due = now() + delays[from].max(delays[to]);
                held.insert(
                    held.partition_point(|it| it.0 <= due),
                    (due, to, buffer[..length].to_vec()),
                );
            }
        }
        let due = held.partition_point(|(due, ..)| *due <= now());
        for (_, to, frame) in held.drain(..due) {
            rustix::io::write(&sockets[to], &frame)?;
        }
    }
    Ok(())
}

/// Measures how long the second node's kernel takes to refuse a connection, on average.
fn round_trip(id: &LabId, is_done: impl Fn() -> bool) -> Result<Duration> {
    prefer_this_thread();
    let address = (id.address(NODES[1]), CLOSED_PORT).into();
    let (mut total, mut count) = (Duration::ZERO, 0);
    while count == 0 || !is_done() {
        let began = now();
        let answer = TcpStream::connect_timeout(&address, Duration::from_secs(5));
        total += began.elapsed();
        count += 1;
        ensure!(
            answer.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused),
            "{address} did not refuse the probe of the round trip"
        );
        pause(PROBE_EVERY);
    }
    Ok(total / count)
}

/// Gives this thread real-time priority, so that busy cores do not add to the delay. If the priority is denied, any
/// added delay shows in the measured round-trip time.
fn prefer_this_thread() {
    let parameter = libc::sched_param { sched_priority: 1 };
    // SAFETY: the structure outlives the call.
    unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameter) };
}
