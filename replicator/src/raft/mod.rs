//! Consensus: raft-rs with the rules that it lacks, the leader's lease, the in-memory log and the wire messages.
//!
//! Nothing here reads a clock or writes to a disk or a socket.
//!
//! Start with `core`, whose header explains the terms that these modules share.

pub mod core;
pub(crate) mod fingerprints;
pub mod lease;
pub mod memory_log;
pub mod released;
pub mod unclean_start;
pub mod wire;
