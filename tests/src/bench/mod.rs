//! Benchmarks. They run the same workloads in turn on the local disk, on GlusterFS and on Holdfast, all on one machine,
//! and also measure the lowest possible cost of a replicated write (`floor`). Only ratios within one run are
//! meaningful.

mod applications;
mod aside;
mod budget;
pub mod builds;
pub mod catch_up;
pub mod chart;
mod commands;
pub mod database;
pub mod figures;
pub mod files;
pub mod floor;
pub mod gluster;
pub mod grown;
mod growth;
pub mod many;
mod paced;
pub mod report;
mod requests;
pub mod run;
mod targets;
mod usage;
mod variants;
mod write_behind;
