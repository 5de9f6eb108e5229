//! Holds the virtual address and runs the PBX where, and only while, the replicator's lease says so.
//!
//! `core` decides, from the facts that `follow` hears; `vips`, `units` and `probes` do what it says, and `agent` is the
//! one loop between them. `gate` silences the VIPs when the lease ends, and `connections` resets their TCP clients.
//! `reach` runs the network checks, `software` finds out what this node would start, and `reload` reads changed units.
//!
//! # Beginning and end
//! * An agent that starts adopts what it finds if the daemon says that this node is active: address and healthy units
//!   go on untouched. Otherwise everything found is removed or killed, and reported.
//! * An agent that is stopped (SIGTERM) on the active node stops the PBX in order, then drops the address, then ends. That is
//!   what `systemctl stop vip-agent` should do; the daemon sees an ineligible node meanwhile. Where there is no
//!   file system to stop the PBX on, it is killed.
//! * An agent that dies leaves the PBX running and the address to its gate and its lifetime: about a second.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod agent;
mod announce;
mod clock;
mod connections;
pub mod core;
mod daemon_exit;
mod error;
mod follow;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
pub mod gate;
mod handoff;
mod lease;
mod link;
mod listeners;
mod needs;
mod neighbours;
pub mod netlink;
mod notify;
mod probes;
mod reach;
mod realtime;
mod reload;
mod report;
mod restart;
mod software;
mod units;
mod vip;
mod vip_commands;
mod vips;
mod watchdog;

pub use agent::{Shutdown, run};
pub use clock::{BootMs, Now, UnixMs};
pub use error::{Error, Result};
pub use handoff::load_config;
pub use holdfast_config::agent_arguments::Arguments;
pub use lease::{Facts, Orders, Role, Standing};
pub use realtime::lock_memory;
pub use report::role_report;
pub use units::units_cgroup;
