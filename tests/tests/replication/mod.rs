//! What an acknowledgement means, and how a replica catches up.

mod acknowledgement;
mod catch_up;
pub(crate) mod copies;
mod durability;
mod power;
mod streams;
