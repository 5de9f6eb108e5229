//! Communication with the other two nodes: the client for requests to them, the shared poll of their status, and the
//! identification of their requests to this node.

mod callers;
mod client;
mod keys;
mod poll;

pub(crate) use callers::{admit, calling_peer_id};
pub(crate) use client::{Client, PeerError, forward, within};
pub(crate) use keys::guard;
pub(crate) use poll::{Heard, Peers};
