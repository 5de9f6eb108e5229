//! The replication stream. It uses mutual TLS 1.3 between the static addresses, with one connection for each direction.
//! A frame is a prost header followed by the entries' raw bytes. A node writes to the connections that it opened and
//! reads from those that it accepted.

mod dial;
mod frames;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzzing;
mod handshake;
mod incoming;
mod neighbours;
mod outgoing;
pub(crate) mod pacing;
mod parts;
pub mod reach;
pub(crate) mod retired;
pub mod tls;

pub(crate) use incoming::listen;
pub(crate) use outgoing::Outgoing;
pub use pacing::{RateLimit, set_rate};
pub use retired::{RetiredKeys, key_fingerprint, retirement};

use crate::id::NodeId;
use crate::node::lineage::Lineage;
use crate::node::{Handshake, PeerEvent};
use crate::raft::lease::Timing;
use holdfast_proto::stream::Hello;
use holdfast_storage::types::LogIndex;
use reach::Reachable;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Describes an error for an operator, in the status and the log.
fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        // The message from rustls is written for programmers.
        std::io::ErrorKind::UnexpectedEof => "the peer closed the connection".into(),
        _ => {
            let text = error.to_string();
            text.split(" (os error").next().unwrap_or_default().to_owned()
        }
    }
}

/// This node's side of the handshake.
#[derive(Clone, Debug)]
pub struct Local {
    pub cluster_id: String,
    pub node: String,
    pub id: u64,
    /// The id that the store got when it was formatted, in hexadecimal.
    pub store_id: String,
    /// The log index at which the store's last resync ended, or zero. It comes from the store's identity.
    pub joined: u64,
    pub lineage: Arc<Lineage>,
    pub timing: Timing,
    pub bind: IpAddr,
    /// The peers' names, by Raft id.
    pub peers: BTreeMap<u64, String>,
    pub(crate) reach: Reachable,
}

/// The channel through which the connections send events to the loop that runs the node.
pub(crate) type ToLoop = tokio::sync::mpsc::Sender<(NodeId, PeerEvent)>;

fn handshake(hello: Hello) -> PeerEvent {
    let store_state = hello.standing.unwrap_or_default();
    PeerEvent::Handshake(Handshake {
        store_id: hello.store_id,
        joined: LogIndex(hello.joined),
        history: hello.history,
        succeeds: hello.succeeds,
        tip: store_state.tip,
        timing: Timing {
            lease_ms: hello.lease_ms,
            after_lease_ms: hello.after_lease_ms,
        },
    })
}

/// The replication protocol version of every release. It must not change: a new kind of message raises the feature
/// level in the handshake instead. See docs/internals/adr/0016-versions.md.
pub const PROTOCOL: u32 = 2;
