//! Faults of disks, clocks, hosts and input.

mod bad_input;
mod clocks;
mod common_causes;
pub(crate) mod disk_faults;
mod full_disks;
mod host_faults;
mod pressure;
