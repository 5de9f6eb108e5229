//! The commands that operate a running cluster, and the arguments and output that other commands share with them.

pub mod classes;
pub mod cluster;
pub mod drill;
pub(crate) mod drill_report;
pub mod idle;
pub mod interruption;
pub mod operate;
pub mod outcome;
pub mod screen;
pub mod switchover;
pub mod wait;
