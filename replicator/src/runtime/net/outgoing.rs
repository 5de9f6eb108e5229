//! The connection to one peer. It reconnects automatically and is fed from two bounded queues. A message that does not
//! fit is dropped, as a network would drop it, and Raft retransmits what matters.
//!
//! Heartbeats, votes and other small messages that do not depend on entries overtake the queued ones. A node that
//! catches up over a slow link has tens of MiB queued, and the lease would expire while a heartbeat waited behind them.
//!
//! A connection that has stalled in an outage is replaced as soon as a new one can be opened, because TCP would resume
//! only at its next retransmission, up to twice as late.

use super::frames::Batch;
use super::parts::{self, PART_BYTES};
use super::reach::Reachable;
use super::{Local, ToLoop, describe_error, dial, handshake, pacing};
use crate::id::NodeId;
use crate::node::PeerEvent;
use crate::raft::wire::{self, PeerMessage};
use bytes::Bytes;
use holdfast_proto::stream::Frame;
use holdfast_system::clock::boottime_ms;
use raft::eraftpb::MessageType;
use rustls::pki_types::ServerName;
use socket2::TcpKeepalive;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc};
use tokio_rustls::{TlsConnector, client::TlsStream};

const RETRY_FIRST: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The connection is closed when sent data stays unacknowledged for this long.
const SILENT_MAX: Duration = Duration::from_secs(3);
/// A connection has stalled if sent data stays unacknowledged for this long. It is checked at the same interval.
const STALLED_MS: u64 = 200;
/// For this long after a connection has broken, the link reconnects with `dial::eagerly`, which notices the return of
/// the network at once. That outlasts the restart of a switch, during which the PBX is frozen.
const EAGER_MS: u64 = 600_000;
/// The idle time before a keepalive probe, and the interval between probes.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// The most bytes of messages that may wait for the socket.
const QUEUE_BYTES: usize = 48 << 20;
const QUEUE_MESSAGES: usize = 8192;
/// The bytes that are encrypted before a write to the socket. Large writes wake the peer less often.
const WRITE_BYTES: usize = 256 << 10;

/// The end of the link that the node's loop uses to queue messages.
pub(crate) struct Outgoing {
    queue: mpsc::Sender<PeerMessage>,
    urgent: mpsc::Sender<PeerMessage>,
    /// The total size of the messages in `queue`.
    bytes: Rc<Cell<usize>>,
    /// True while there is a connection.
    up: Rc<Cell<bool>>,
    /// Signals that the peer has connected to this node, so it is reachable again.
    pub(crate) called: Rc<Notify>,
}

impl Outgoing {
    pub(crate) fn start(peer: u64, local: Arc<Local>, to_loop: ToLoop) -> Self {
        let (queue, messages) = mpsc::channel(QUEUE_MESSAGES);
        let (urgent, urgent_messages) = mpsc::channel(QUEUE_MESSAGES);
        let bytes = Rc::new(Cell::new(0));
        let up = Rc::new(Cell::new(false));
        let called = Rc::new(Notify::new());
        let link = Link {
            reach: local.reach.clone(),
            dialer: Rc::new(Dialer {
                peer,
                local,
                to_loop,
                called: called.clone(),
            }),
            messages,
            urgent_messages,
            bytes: bytes.clone(),
            up: up.clone(),
            batch: Batch::default(),
            term: 0,
        };
        tokio::task::spawn_local(link.run());
        Self {
            queue,
            urgent,
            bytes,
            up,
            called,
        }
    }

    /// Returns true if the queue is so full that further messages would soon be dropped.
    pub(crate) fn is_busy(&self) -> bool {
        self.up.get() && self.bytes.get() > QUEUE_BYTES / 2
    }

    /// Queues a message. Returns false if it was dropped.
    pub(crate) fn send(&self, message: PeerMessage) -> bool {
        if !self.up.get() {
            return false;
        }
        if message.may_pass() {
            return self.urgent.try_send(message).is_ok();
        }
        let size = message.size();
        if self.bytes.get() + size > QUEUE_BYTES {
            return false;
        }
        let sent = self.queue.try_send(message).is_ok();
        if sent {
            self.bytes.set(self.bytes.get() + size);
        }
        sent
    }
}

/// Disables Nagle's algorithm and sets the timeouts that detect a dead peer.
pub(super) fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    // The accepting end only reads. Without probes it would wait forever for a machine that lost power.
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY))?;
    socket.set_tcp_user_timeout(Some(SILENT_MAX))?;
    pacing::set_rate(stream.as_fd(), None)
}

/// Waits between two attempts. An incoming connection from the peer shortens the wait, but not to zero, or two nodes
/// that refuse each other would spin.
async fn wait_before_retry(pause: Duration, called: &Notify) {
    tokio::time::sleep(RETRY_FIRST).await;
    let _ = tokio::time::timeout(pause.saturating_sub(RETRY_FIRST), called.notified()).await;
}

type Stream = TlsStream<TcpStream>;

/// Opens the connections of a link, also while the link still writes to an earlier one.
struct Dialer {
    /// The peer's Raft id.
    peer: u64,
    local: Arc<Local>,
    to_loop: ToLoop,
    called: Rc<Notify>,
}

impl Dialer {
    /// Sends an event to the loop. Returns false if the loop has ended.
    async fn report(&self, event: PeerEvent) -> bool {
        self.to_loop.send((NodeId(self.peer), event)).await.is_ok()
    }

    async fn connect(&self, destination: Option<SocketAddr>, is_eager: bool) -> io::Result<Stream> {
        let destination = destination.ok_or_else(|| io::Error::other("it was removed from the cluster"))?;
        let stream = if is_eager {
            dial::eagerly(self.local.bind, destination).await
        } else {
            dial::once(self.local.bind, destination).await
        };
        self.shake_hands(stream?).await
    }

    /// Runs TLS and the handshake on a new connection, and reports the handshake to the loop.
    async fn shake_hands(&self, stream: TcpStream) -> io::Result<Stream> {
        tune(&stream)?;
        let peer_name = &self.local.peers[&self.peer];
        let name = ServerName::try_from(peer_name.clone()).map_err(super::frames::invalid)?;
        let connector = TlsConnector::from(self.local.reach.now().tls.client.clone());
        let mut stream = connector.connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES));
        let hello = handshake::open(&mut stream, &self.local, peer_name).await?;
        self.report(handshake(hello)).await;
        Ok(stream)
    }

    /// Returns a new connection once `old` has stalled and the network works again.
    async fn replacement(&self, old: BorrowedFd<'_>, destination: SocketAddr) -> Stream {
        let opened_ms = boottime_ms();
        let is_stalled = || dial::unacknowledged_for(old) >= Some(Duration::from_millis(STALLED_MS));
        let mut stalled_checks = 0;
        loop {
            // The checks are aligned to the clock, so the links to both peers share their wake-ups.
            let next_check = Duration::from_millis(STALLED_MS - boottime_ms() % STALLED_MS);
            let is_called = tokio::time::timeout(next_check, self.called.notified()).await.is_ok();
            stalled_checks = if is_stalled() { stalled_checks + 1 } else { 0 };
            // One check is not enough, because the data may have been sent just now, after an idle time. It is enough
            // if the peer has just reconnected, which confirms an outage.
            let checks_needed = if is_called { 1 } else { 2 };
            if stalled_checks < checks_needed {
                continue;
            }
            // Dial until the peer answers, unless the old connection recovers first.
            let began_ms = boottime_ms();
            let dialed = tokio::select! {
                dialed = dial::eagerly(self.local.bind, destination) => dialed,
                () = until(|| !is_stalled()) => continue,
            };
            // If a recently opened connection stalls although the peer answers at once, there is no outage. The path
            // may drop large packets, and replacing the connection again and again would hide that.
            let was_outage = boottime_ms() >= began_ms + RETRY_FIRST.as_millis() as u64;
            let is_new = began_ms < opened_ms + SILENT_MAX.as_millis() as u64;
            if let Ok(stream) = dialed
                && (was_outage || !is_new)
                && is_stalled()
                && let Ok(Ok(stream)) = tokio::time::timeout(handshake::TIMEOUT, self.shake_hands(stream)).await
            {
                return stream;
            }
            if !was_outage {
                until(|| !is_stalled()).await;
            }
        }
    }
}

/// Waits until the condition holds, by polling it.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(RETRY_FIRST).await;
    }
}

/// The task that keeps a connection to one peer and writes the queued messages to it.
struct Link {
    dialer: Rc<Dialer>,
    reach: Reachable,
    messages: mpsc::Receiver<PeerMessage>,
    urgent_messages: mpsc::Receiver<PeerMessage>,
    bytes: Rc<Cell<usize>>,
    up: Rc<Cell<bool>>,
    batch: Batch,
    /// The highest term of the messages sent to the peer.
    term: u64,
}

impl Link {
    /// Connects, sends until the connection breaks, reports why, and starts again. It returns when the loop has ended.
    async fn run(mut self) {
        let dialer = self.dialer.clone();
        let peer = self.dialer.peer;
        let mut pause = RETRY_FIRST;
        let mut eager_until_ms = 0;
        loop {
            let destination = self.reach.address(peer);
            let is_eager = boottime_ms() < eager_until_ms;
            let why = match tokio::time::timeout(handshake::TIMEOUT, dialer.connect(destination, is_eager)).await {
                Ok(Ok(stream)) => {
                    pause = RETRY_FIRST;
                    self.up.set(true);
                    let ended = self.serve_and_replace(stream, destination).await;
                    self.up.set(false);
                    eager_until_ms = boottime_ms() + EAGER_MS;
                    match ended {
                        Ok(()) => return,
                        Err(error) => describe_error(&error),
                    }
                }
                Ok(Err(error)) => describe_error(&error),
                Err(_) => {
                    if is_eager {
                        pause = RETRY_FIRST;
                    }
                    format!("no answer within {} s", handshake::TIMEOUT.as_secs())
                }
            };
            // Drop everything that was queued for the broken connection.
            while self.urgent_messages.try_recv().is_ok() {}
            self.discard_entries();
            if !dialer.report(PeerEvent::Disconnected { why }).await {
                return;
            }
            pause = tokio::select! {
                // A peer that has moved is tried at its new address at once.
                () = self.reach.moved(peer, destination) => RETRY_FIRST,
                () = wait_before_retry(pause, &dialer.called) => (pause * 2).min(RETRY_MAX),
            };
        }
    }

    /// Drops the queued messages that are not urgent. The peer would refuse their entries, because the ones before them
    /// were lost with the connection.
    fn discard_entries(&mut self) {
        while self.messages.try_recv().is_ok() {}
        self.batch = Batch::default();
        self.bytes.set(0);
    }

    /// Like `serve`, but continues on a new connection if this one has stalled in an outage.
    async fn serve_and_replace(&mut self, mut stream: Stream, destination: Option<SocketAddr>) -> io::Result<()> {
        let dialer = self.dialer.clone();
        while dialer.report(PeerEvent::Connected).await {
            // `serve` takes the stream, so keep a second descriptor through which its socket can be watched.
            let old = stream.get_ref().0.as_fd().try_clone_to_owned()?;
            let address = stream.get_ref().0.peer_addr()?;
            stream = tokio::select! {
                biased;
                error = dialer.local.reach.clone().apply_rate_limit(old.as_fd(), address.ip()) => return Err(error),
                ended = self.serve(stream, destination) => return ended,
                new = dialer.replacement(old.as_fd(), address) => new,
            };
            // Reset the old connection instead of closing it, so that the kernel does not deliver its stale messages
            // later.
            socket2::SockRef::from(&old).set_linger(Some(Duration::ZERO))?;
            self.discard_entries();
        }
        Ok(())
    }

    /// Sends messages until the connection breaks, which is an error, or the loop closes the queue.
    async fn serve(&mut self, stream: Stream, destination: Option<SocketAddr>) -> io::Result<()> {
        let (mut read, mut write) = tokio::io::split(stream);
        let mut nothing = [0; 1];
        let mut reach = self.reach.clone();
        let dialer = self.dialer.clone();
        let mut reconnect = std::pin::pin!(dialer.local.lineage.reconnect.notified());
        loop {
            tokio::select! {
                biased;
                () = &mut reconnect => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "this side stands down"));
                }
                () = reach.moved(self.dialer.peer, destination) => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "its address was changed"));
                }
                // The peer never writes to this connection, so the read completes when the peer is gone.
                ended = read.read(&mut nothing) => {
                    ended?;
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer closed the connection"));
                }
                message = self.urgent_messages.recv() => match message {
                    Some(message) => self.write(&mut write, message).await?,
                    None => return Ok(()),
                },
                message = self.messages.recv() => match message {
                    Some(message) => self.write(&mut write, message).await?,
                    None => return Ok(()),
                },
            }
        }
    }

    /// Takes the next queued message, an urgent one first.
    fn next(&mut self) -> Option<PeerMessage> {
        self.urgent_messages
            .try_recv()
            .or_else(|_| self.messages.try_recv())
            .ok()
    }

    /// Returns true if the message has entries of a past term, which need not be sent. The peer would refuse them if it
    /// knows the later term, and otherwise they count as lost. Other messages update the highest term.
    fn is_stale(&mut self, message: &PeerMessage) -> bool {
        let PeerMessage::Raft(raft) = message else { return false };
        let message = &raft.message;
        match message.msg_type {
            // A pre-vote carries a term that has not started.
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => false,
            MessageType::MsgAppend => message.term < self.term,
            _ => {
                self.term = self.term.max(message.term);
                false
            }
        }
    }

    /// Writes `first` and all queued messages, then flushes once. If the link has a rate limit, it flushes after each
    /// message and splits large ones, so that no buffer fills ahead of a heartbeat.
    async fn write(&mut self, stream: &mut (impl AsyncWrite + Unpin), first: PeerMessage) -> io::Result<()> {
        let mut next = Some(first);
        let is_limited_link = self.reach.is_limited(self.dialer.peer);
        while let Some(message) = next {
            if !message.may_pass() {
                self.bytes.set(self.bytes.get().saturating_sub(message.size()));
            }
            if !self.is_stale(&message) {
                let (frame, payload) = wire::encode(&message);
                if is_limited_link && message.size() > 2 * PART_BYTES {
                    self.write_parts(stream, parts::split(&frame, &payload)).await?;
                } else {
                    self.batch.put(stream, &frame, &payload).await?;
                }
            }
            if is_limited_link {
                self.batch.flush(stream).await?;
            }
            next = self.next();
        }
        self.batch.flush(stream).await
    }

    /// Writes the parts of one frame, and the urgent messages that come up meanwhile.
    async fn write_parts(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        parts: impl Iterator<Item = (Frame, Bytes)>,
    ) -> io::Result<()> {
        for (part, piece) in parts {
            while let Ok(urgent) = self.urgent_messages.try_recv() {
                if !self.is_stale(&urgent) {
                    let (frame, payload) = wire::encode(&urgent);
                    self.batch.put(stream, &frame, &payload).await?;
                }
            }
            self.batch.put(stream, &part, &[piece]).await?;
            self.batch.flush(stream).await?;
        }
        Ok(())
    }
}
