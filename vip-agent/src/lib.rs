//! Holds the virtual IP address (VIP) and runs the PBX on the active node, for as long as that node has the lease.
//!
//! The agent has three concerns: the `address`, the `pbx` and the link to the `daemon`. The pure `core` makes the
//! decisions about all three, and the loop in `agent` carries them out. The daemon decides on which node the PBX runs.
//! `docs/internals/glossary.md` defines the terms.
//!
//! # Start and exit
//! * If the daemon reports that this node is active, a starting agent adopts what it finds: the VIP and the healthy
//!   units stay untouched. Otherwise the agent removes or kills everything that it finds, and reports that.
//! * An agent that gets SIGTERM on the active node, as from `systemctl stop vip-agent`, stops the PBX gracefully, then
//!   removes the VIP, and then exits. Meanwhile the daemon sees a node that is not ready. If the file system is not
//!   available for a graceful stop, the agent kills the PBX.
//! * An agent that dies leaves the PBX running. Within about a second, the kernel silences the VIP through the gate, or
//!   removes it because its lifetime has expired.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod address;
mod agent;
mod clock;
mod daemon;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handoff;
pub mod netlink;
mod notify;
mod pbx;
mod realtime;
mod restart;
mod sockets;
mod watchdog;

pub use address::gate;
pub use agent::{Shutdown, run};
pub use error::{Error, Result};
pub use handoff::load_config;
pub use pbx::probes::probe_units;
pub use pbx::units::{before_start, units_cgroup};
pub use realtime::lock_memory;
