//! The phones' audio. Every 20 ms, one thread sends a packet on each stream and records the packets that have arrived,
//! so arrival times are accurate to 20 ms.

use std::collections::HashMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::rtp::{PACKET_TIME, Packet};
use crate::clock::{now, pause};

/// The recent packets of the calls through a PBX that replaces RTP headers, by their fingerprints.
type Sent = HashMap<[u8; 16], Packet>;
/// How many packets of each stream stay in `Sent`.
const REMEMBERED: u32 = 500;

/// One phone's end of a call's audio.
pub struct Stream {
    socket: UdpSocket,
    remote: Mutex<SocketAddr>,
    allows_new_headers: AtomicBool,
    ssrc: u32,
    stopped: AtomicBool,
    arrivals: Mutex<Vec<(Instant, Packet)>>,
}

impl Stream {
    /// Identifies the packets that this end sends.
    pub fn ssrc(&self) -> u32 {
        self.ssrc
    }

    /// The intact packets that have arrived from the address in the session description.
    pub fn heard(&self) -> Vec<Packet> {
        self.arrivals().iter().map(|(_, packet)| *packet).collect()
    }

    pub(super) fn local(&self) -> std::io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    pub(super) fn remote(&self) -> SocketAddr {
        *self.remote.lock()
    }

    pub(super) fn redirect(&self, remote: SocketAddr) {
        *self.remote.lock() = remote;
    }

    pub(super) fn allow_new_headers(self: Arc<Self>) -> Arc<Self> {
        self.allows_new_headers.store(true, Ordering::Relaxed);
        self
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_heard_since(&self, ssrc: u32, moment: Instant) -> bool {
        self.arrivals()
            .last()
            .is_some_and(|(at, packet)| *at >= moment && packet.ssrc == ssrc)
    }

    pub(super) fn longest_silence(&self, from: Instant, to: Instant) -> Duration {
        longest_gap(self.arrivals().iter().map(|(at, _)| *at), from, to)
    }

    fn arrivals(&self) -> MutexGuard<'_, Vec<(Instant, Packet)>> {
        self.arrivals.lock()
    }

    fn exchange(&self, number: u32, sent: &mut Sent) {
        let (packet, remote) = (
            Packet {
                ssrc: self.ssrc,
                number,
            },
            self.remote(),
        );
        let bytes = packet.encode();
        if self.allows_new_headers.load(Ordering::Relaxed) {
            sent.extend(Packet::fingerprint(&bytes).map(|it| (it, packet)));
        }
        // A packet that cannot be sent is a lost packet, which the other end notices.
        drop(self.socket.send_to(&bytes, remote));
        let mut buffer = [0; 256];
        while let Ok((length, source)) = self.socket.recv_from(&mut buffer) {
            let known = Packet::fingerprint(&buffer[..length]).and_then(|it| sent.get(&it).copied());
            if let Some(packet) = known
                .or_else(|| Packet::decode(&buffer[..length]))
                .filter(|_| source == remote)
            {
                self.arrivals().push((now(), packet));
            }
        }
    }
}

/// The longest part of `from..to` that contains none of the ascending `times`.
fn longest_gap(times: impl Iterator<Item = Instant>, from: Instant, to: Instant) -> Duration {
    let (mut previous, mut longest) = (from, Duration::ZERO);
    for time in times.filter(|time| (from..to).contains(time)).chain([to]) {
        longest = longest.max(time - previous);
        previous = time;
    }
    longest
}

/// The thread that serves all streams. It ends when this value is dropped.
pub(super) struct Pump(Sender<Weak<Stream>>);

impl Pump {
    pub(super) fn start() -> Self {
        let (sender, added) = channel();
        thread::spawn(move || pump(&added));
        Self(sender)
    }

    /// Starts a stream on a non-blocking socket. It runs until it is stopped or dropped.
    pub(super) fn add(&self, socket: UdpSocket, remote: SocketAddr) -> Arc<Stream> {
        let stream = Arc::new(Stream {
            socket,
            remote: remote.into(),
            allows_new_headers: AtomicBool::new(false),
            ssrc: rand::random(),
            stopped: AtomicBool::new(false),
            arrivals: Mutex::default(),
        });
        self.0
            .send(Arc::downgrade(&stream))
            .expect("the audio thread runs as long as its sender exists");
        stream
    }
}

fn pump(added: &Receiver<Weak<Stream>>) {
    let (mut streams, mut sent, began) = (Vec::new(), Sent::new(), now());
    for number in 0.. {
        loop {
            match added.try_recv() {
                Ok(stream) => streams.push(stream),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
        }
        streams.retain(|stream| {
            let running = stream
                .upgrade()
                .filter(|stream| !stream.stopped.load(Ordering::Relaxed));
            running.inspect(|stream| stream.exchange(number, &mut sent)).is_some()
        });
        if number % REMEMBERED == 0 {
            sent.retain(|_, packet| packet.number + REMEMBERED > number);
        }
        pause((began + PACKET_TIME * (number + 1)).saturating_duration_since(now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_at_either_end_of_the_interval_counts() {
        let start = now();
        let at = |ms| start + Duration::from_millis(ms);
        let gap = |from, to| longest_gap([100, 120, 900, 920].map(at).into_iter(), at(from), at(to)).as_millis();
        assert_eq!(
            (gap(100, 930), gap(500, 930), gap(100, 3000), gap(1000, 1500)),
            (780, 400, 2080, 500)
        );
    }
}
