//! The daemon's side of `holdfast config diff` and `holdfast config apply`.
//!
//! The node on which the command runs is the coordinator of a two-phase commit, and every node is a participant.

mod coordinator;
mod in_effect;
mod participant;

pub(crate) use coordinator::CoordinatorService;
pub(crate) use participant::ParticipantService;
