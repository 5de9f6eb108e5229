//! The procedures that set up a node, migrate a PBX, update its profile and leave the cluster.
//! `holdfast_cluster::procedure` runs them.

pub mod join;
pub mod leave;
pub mod migrate;
pub mod setup;
pub mod update;
