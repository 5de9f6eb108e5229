//! The commands that operate a running cluster, and the arguments and output that other commands share with them.

pub mod classes;
pub mod cluster;
pub mod drill;
pub mod idle;
pub mod operate;
pub mod outcome;
pub mod switchover;
pub mod wait;
