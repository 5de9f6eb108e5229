//! The PBX: starting, stopping and probing its units, and finding out what this node would start.

pub(crate) mod listeners;
pub(crate) mod needs;
pub(crate) mod probes;
pub(crate) mod reload;
pub(crate) mod software;
pub(crate) mod units;
