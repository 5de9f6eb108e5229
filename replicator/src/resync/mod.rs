//! The decisions of a resync, which brings a replica (the *receiver*) up to date from another node's store (the
//! *source*) instead of from the log. They are: when a node asks for a resync, who may be its source, what is compared
//! and fetched, when a pass over the keys is repeated, and where the resync ends. The data itself is handled by
//! `holdfast_storage::resync`. See docs/internals/adr/0013-copies.md.
//!
//! Nothing here has a clock, a channel or a socket. Requests and answers are the messages of `copy.proto`, which the
//! daemon carries over gRPC and the simulator over its network.
//!
//! A node with a new disk has forgotten which entries it confirmed and how it voted. It may still return under its old
//! Raft id, for these reasons:
//!
//! - It takes part in nothing until the other two nodes have committed an entry that the leader sequenced after all
//!   that the node can ever have confirmed. Both then have all of that on disk.
//! - That leader's term supersedes any earlier vote, and the node's vote in that term goes to the leader
//!   (`Joint::hard_state`).

mod ancestry;
mod answers;
pub(crate) mod begin;
mod error;
mod finish;
mod offer;
mod receiver;
mod repair;
mod room;
mod source;

pub use crate::node::checks::end_mark;
pub use crate::node::retention::{Basis, Kept};
pub use answers::{BlockAnswers, BlockStep, Pace, PieceAnswers, begun, ended, keys};
pub use begin::begin_receiving;
pub use error::{Failure, ResyncError};
pub use finish::finish;
pub use offer::{OfferWatch, agrees, begin_request, is_offer, offer_request};
pub use receiver::{Action, Event, Missing, Progress, Receiver};
pub use repair::RepairWatch;
pub use room::{OldState, Room, size_of_source};
pub use source::{COMMITTED_WITHIN, EndStep, Ending, Session, Source, Unleased};
