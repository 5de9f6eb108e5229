//! The procedures that set up backups and restore one. `holdfast_cluster::procedure` runs them.

pub mod backups;
pub mod restore;
