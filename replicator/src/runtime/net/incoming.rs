//! Accepts peers' connections and reads what they send.

use super::tls::node_name;
use super::{Local, ToLoop, describe_error, frames, handshake, parts};
use crate::id::NodeId;
use crate::node::PeerEvent;
use crate::node::lineage::Lineage;
use crate::raft::wire::{self, PeerMessage};
use crate::register::keys::KeyState;
use holdfast_system::clock::boottime_ms;
use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio_rustls::TlsAcceptor;

/// The most concurrent handshakes from the peers' addresses. Further connections are closed at once.
const PEER_HANDSHAKES_MAX: usize = 32;
/// The most concurrent handshakes from other addresses. They are refused with a reason, so that an operator notices a
/// wrong address, but they cannot lock out the peers.
const OTHER_HANDSHAKES_MAX: usize = 4;
/// The bytes that are read and decrypted at once. By default rustls reads only 4 KiB at a time.
const READ_BYTES: usize = 256 << 10;

/// Limits the log to one message an hour for each address and reason. A refused node retries twice a second, possibly
/// for days.
#[derive(Default)]
struct LoggedRefusals(HashMap<(IpAddr, String), u64>);

const LOG_EVERY_MS: u64 = 3_600_000;
const LOGGED_MAX: usize = 64;

impl LoggedRefusals {
    /// Returns true if this refusal should be logged now, and records that it was.
    fn is_new(&mut self, from: IpAddr, why: &str, now_ms: u64) -> bool {
        let refusal = (from, why.to_owned());
        if self.0.get(&refusal).is_some_and(|at_ms| now_ms < at_ms + LOG_EVERY_MS) {
            return false;
        }
        if self.0.len() >= LOGGED_MAX {
            self.0.clear();
        }
        self.0.insert(refusal, now_ms);
        true
    }
}

/// The `Outgoing::called` signal of each peer.
type Callers = HashMap<u64, Rc<Notify>>;

/// Accepts connections for as long as the loop runs.
pub(crate) async fn listen(listener: TcpListener, local: Arc<Local>, callers: Callers, to_loop: ToLoop) {
    let permits = |count| Arc::new(tokio::sync::Semaphore::new(count));
    let peer_permits = permits(PEER_HANDSHAKES_MAX);
    let other_permits = permits(OTHER_HANDSHAKES_MAX);
    let logged = Rc::new(RefCell::new(LoggedRefusals::default()));
    loop {
        let (stream, address) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // The process is probably out of file descriptors. An immediate retry would only waste CPU time.
                    tracing::warn!(%error, "accepting a connection failed");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            },
            () = to_loop.closed() => return,
        };
        let is_from_peer = local.reach.now().is_peer_address(address.ip().to_canonical());
        let permits = if is_from_peer { &peer_permits } else { &other_permits };
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            continue;
        };
        let acceptor = TlsAcceptor::from(local.reach.now().tls.server.clone());
        let local = local.clone();
        let to_loop = to_loop.clone();
        let logged = logged.clone();
        let callers = callers.clone();
        tokio::task::spawn_local(async move {
            if let Err(error) = serve(stream, acceptor, &local, &callers, to_loop, permit).await
                && logged
                    .borrow_mut()
                    .is_new(address.ip(), &describe_error(&error), boottime_ms())
            {
                tracing::warn!(%address, error = describe_error(&error), "a connection on the replication port was closed");
            }
        });
    }
}

/// Runs TLS and the handshake, and then passes the peer's messages to the loop until the connection ends or the peer's
/// address changes.
async fn serve(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    local: &Local,
    callers: &Callers,
    to_loop: ToLoop,
    permit: tokio::sync::OwnedSemaphorePermit,
) -> io::Result<()> {
    super::outgoing::tune(&stream)?;
    let peer_address = stream.peer_addr()?.ip().to_canonical();
    let shake_hands = async {
        let mut stream = acceptor.accept(BufReader::with_capacity(READ_BYTES, stream)).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|all| all.first());
        let caller = handshake::Caller {
            name: &certificate.and_then(node_name).unwrap_or_else(|| "nobody".into()),
            key: certificate.map_or(KeyState::Valid, |certificate| {
                local.reach.now().tls.retired.state(certificate)
            }),
            address: peer_address,
        };
        let hello = handshake::accept(&mut stream, local, caller).await?;
        io::Result::Ok((stream, hello))
    };
    let (stream, hello) = tokio::time::timeout(handshake::TIMEOUT, shake_hands).await??;
    // The permit limits only handshakes, not established connections.
    drop(permit);
    let from = hello.id;
    if to_loop.send((NodeId(from), handshake(hello))).await.is_err() {
        return Ok(());
    }
    // The peer is reachable, so the outgoing connection to it need not wait for its next attempt.
    if let Some(called) = callers.get(&from) {
        called.notify_one();
    }
    let mut reach = local.reach.clone();
    tokio::select! {
        ended = read_all(stream, from, &local.lineage, to_loop) => ended,
        () = reach.gone(from, peer_address) => Ok(()),
    }
}

async fn read_all(mut stream: impl AsyncRead + Unpin, from: u64, lineage: &Lineage, to_loop: ToLoop) -> io::Result<()> {
    let mut reader = parts::Reader::default();
    loop {
        let (frame, payload) = match reader.read(&mut stream).await {
            Ok(read) => read,
            // The peer is stopping or restarting, which the outgoing connection reports, or has replaced this
            // connection.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
                ) =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let message = wire::decode(frame, payload).map_err(frames::invalid)?;
        // Close the connection if the peer turns out to have another file system. A node learns its history only when
        // it applies its log, which may be after the handshake. The next handshake decides which side continues.
        let is_other = matches!(&message, PeerMessage::State(state) if lineage.is_other(state.history));
        if to_loop.send((NodeId(from), PeerEvent::Message(message))).await.is_err() || is_other {
            return Ok(());
        }
    }
}
