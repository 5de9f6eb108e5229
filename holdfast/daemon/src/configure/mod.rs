//! The daemon's side of `holdfast config diff` and `holdfast config apply`.
//!
//! The node on which the command runs is the coordinator. Each node validates the change, the coordinator writes its
//! decision to the register, and each node installs it from there.

mod coordinator;
mod in_effect;
mod participant;

pub(crate) use coordinator::CoordinatorService;
pub(crate) use participant::ParticipantService;
