//! What can be wrong with a cluster, and what follows from it. Nothing here has a clock or does I/O.
//!
//! `catalog` lists the faults. `placement` decides from them where the PBX runs, and `status` what an operator is told.

pub mod catalog;
pub mod placement;
pub mod status;
