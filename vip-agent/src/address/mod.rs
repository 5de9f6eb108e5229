//! The virtual IP addresses: holding, announcing and silencing them, and checking that phones can reach them.
//!
//! `vips` holds all addresses behind their common `gate`, and `vip` holds one. `reach` runs the network checks, and
//! `connections` resets the TCP clients after a failover.

pub(crate) mod announce;
mod arrivals;
pub(crate) mod commands;
pub(crate) mod connections;
pub(crate) mod frames;
pub mod gate;
pub(crate) mod neighbours;
pub(crate) mod reach;
mod routes;
pub(crate) mod vip;
pub(crate) mod vips;
