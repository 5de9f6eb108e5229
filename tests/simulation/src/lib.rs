//! Runs the whole product in one thread under a virtual clock. Each of three machines has the daemon's real `Node`,
//! with its workers and store, and the real core of vip-agent. Only their environment is simulated: the network, the
//! disks, the kernels, the starts and exits of processes, and the clients. The same seed always gives exactly the same
//! run.
//!
//! A run has two phases. The first injects faults, which are chosen in advance (`plan`). In the second, the faults stop
//! and the cluster must recover fully within a time limit. The invariants (`promises`) are checked during the run,
//! several of them after each event, and at its end.
//!
//! A second driver (`histories`) plays an operator's actions on the same machines, and has a judge of its own.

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
mod histories;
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
pub use histories::{ENUMERATED, run as run_history, run_text as run_actions};
pub use promises::Broken;
pub use run::{Outcome, run, run_scenario};
pub use scenarios::{SCENARIOS, Scenario};
pub use shrink::{shrink, shrink_with};
pub use world::Options;

fn promises_late_ms() -> u64 {
    promises::LATE_MS
}

/// The product's store on a simulated disk and a simulated metadata database.
type Store = holdfast_storage::store::Store<disk::FaultyDisk, holdfast_storage::meta::sim::SimMeta>;
