//! The replication stream: mutual TLS 1.3 between the static addresses, one connection a direction, frames of
//! a prost header and the entries' raw bytes. A node writes on the connections that it opened and reads on
//! those that it accepted.

mod frames;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod greeting;
mod incoming;
mod outgoing;
pub mod reach;
pub mod tls;

pub use greeting::{Speaker, agreed};
pub(crate) use incoming::listen;
pub(crate) use outgoing::Outgoing;

use crate::id::NodeId;
use crate::node::lineage::Lineage;
use crate::node::{Handshake, PeerEvent};
use crate::raft::lease::Timing;
use holdfast_proto::stream::Hello;
use holdfast_storage::types::LogIndex;
use reach::Reachable;
use std::net::IpAddr;
use std::sync::Arc;

/// In an operator's words, for status and the log.
fn in_words(error: &std::io::Error) -> String {
    match error.kind() {
        // rustls explains to programmers how that comes.
        std::io::ErrorKind::UnexpectedEof => "the peer closed the connection".into(),
        _ => {
            let text = error.to_string();
            text.split(" (os error").next().unwrap_or_default().to_owned()
        }
    }
}

/// What both sides of a connection must agree about.
#[derive(Clone, Debug)]
pub struct Local {
    /// `PROTOCOL`, but for tests of other versions.
    pub protocol: u32,
    pub cluster_id: String,
    pub node: String,
    pub id: u64,
    /// Of this store's formatting, as hexadecimal digits.
    pub store_id: String,
    /// As in the store's identity: log index of the end of the copy that it came from; 0: none.
    pub joined: u64,
    pub lineage: Arc<Lineage>,
    pub timing: Timing,
    pub bind: IpAddr,
    pub peers: Vec<Remote>,
    pub(crate) reach: Reachable,
}

#[derive(Clone, Debug)]
pub struct Remote {
    pub name: String,
    pub id: u64,
}

pub(crate) type ToLoop = tokio::sync::mpsc::Sender<(NodeId, PeerEvent)>;

fn handshake(hello: Hello) -> PeerEvent {
    PeerEvent::Handshake(Handshake {
        store_id: hello.store_id,
        joined: LogIndex(hello.joined),
        history: hello.history,
        succeeds: hello.succeeds,
        timing: Timing {
            lease_ms: hello.lease_ms,
            after_lease_ms: hello.after_lease_ms,
        },
    })
}

/// Version of the frames that this software speaks. With a peer of the version before or after, one release apart, it speaks
/// the lower of both; docs/adr/0016-versions.md says what a new one may change.
pub const PROTOCOL: u32 = 2;
