//! The decisions of a resync: when a node asks for one, who may be its source, what is compared and fetched, when a
//! pass is repeated, and where the resync ends. The data itself is handled by `holdfast_storage::resync`.
//!
//! Nothing here has a clock, a channel or a socket. Requests and answers are the messages of `copy.proto`, which the
//! daemon carries over gRPC and the simulator over its network.
//!
//! A node with a new disk may return under its old id for this reason: it takes part in nothing until an entry is
//! committed without it that a leader sequenced after all that the node can ever have confirmed. Both other nodes then
//! have all of that on disk. That leader's term supersedes any earlier vote, and the node's vote in that term is the
//! leader's (`Joint::hard_state`).

mod ancestry;
mod answers;
pub(crate) mod begin;
mod error;
mod finish;
mod offer;
mod receiver;
mod source;

pub use crate::node::checks::end_mark;
pub use crate::node::retention::{Basis, Kept};
pub use answers::{BlockAnswers, BlockStep, Pace, PieceAnswers, begun, ended, keys};
pub use error::{Failure, ResyncError};
pub use finish::finish;
pub use offer::{OfferWatch, accepts, agrees, begin_request, is_offer, offer_request};
pub use receiver::{Action, Event, Missing, Progress, Receiver};
pub use source::{COMMITTED_WITHIN, EndStep, Ending, Session, Source, Unleased, given_up};
