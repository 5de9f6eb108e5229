//! Communication with the other two nodes: the client for requests to them, the shared poll of their status, and the
//! identification of their requests to this node.

mod callers;
mod client;
mod keys;
mod poll;

pub use callers::{admit, calling_peer_id, refuse_peer};
pub use client::{Client, PeerError, forward, within};
pub use keys::guard;
pub use poll::{Heard, Peers};
