//! Runs the whole product in one thread under a virtual clock: for each of three machines the daemon's `Node` with its
//! workers and store, and vip-agent's core. Only the world is modelled: the network, the disks, the kernels, the lives of
//! the processes and the clients. The same seed gives the same run, to the byte.
//!
//! A run is a time full of faults, drawn beforehand (`plan`), in which the `promises` are looked at after each event, and then
//! one without, in which all must become well again within a bound.

#![allow(unreachable_pub, reason = "these modules are private, and so is what they share")]

mod agent;
mod agents;
mod choice;
mod client;
mod clock;
mod disk;
mod divergence;
mod exchange;
mod exits;
mod figures;
mod harm;
mod integrity;
mod look;
mod machine;
mod membership;
mod model;
mod net;
mod operator;
mod plan;
mod procedure;
mod processes;
mod promises;
mod random;
mod register;
mod repair;
mod replica;
mod resync;
mod revert;
mod run;
mod scenarios;
mod sequences;
mod shrink;
mod store_id_file;
mod strike;
mod survivor;
mod timers;
mod trace;
mod vip_mix;
mod world;

pub use figures::Figures;
pub use promises::Broken;
pub use run::{Outcome, run, run_scenario};
pub use scenarios::{SCENARIOS, Scenario};
pub use shrink::shrink;
pub use world::Options;

fn promises_late_ms() -> u64 {
    promises::LATE_MS
}

/// The store as it is simulated.
type Store = holdfast_storage::store::Store<disk::FaultyDisk, holdfast_storage::meta::sim::SimMeta>;
