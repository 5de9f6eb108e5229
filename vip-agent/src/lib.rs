//! Holds the virtual address and runs the PBX where, and only while, the replicator's lease says so.
//!
//! The agent has three concerns: the `address`, the `pbx` and the link to the `daemon`. The pure `core` decides about all
//! three, and `agent` is the one loop between it and them. Where the PBX runs is the daemon's decision.
//!
//! # Beginning and end
//! * An agent that starts adopts what it finds if the daemon says that this node is active: address and healthy units
//!   go on untouched. Otherwise everything found is removed or killed, and reported.
//! * An agent that is stopped (SIGTERM) on the active node stops the PBX in order, then drops the address, then ends. That is
//!   what `systemctl stop vip-agent` should do; the daemon sees an ineligible node meanwhile. Where there is no
//!   file system to stop the PBX on, it is killed.
//! * An agent that dies leaves the PBX running and the address to its gate and its lifetime: about a second.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod address;
mod agent;
mod clock;
mod daemon;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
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
pub use clock::{BootMs, Now, UnixMs};
pub use error::{Error, Result};
pub use handoff::load_config;
pub use holdfast_config::agent_arguments::Arguments;
pub use pbx::probes::probe_units;
#[doc(hidden)]
pub use pbx::units::before_start;
pub use pbx::units::units_cgroup;
pub use realtime::lock_memory;
pub use vip_agent_core::{Facts, Orders, Role, Standing, role_report};

/// The agent's decisions, which the crate `vip_agent_core` makes without I/O.
pub mod core {
    pub use vip_agent_core::{
        Address, AddressEvent, Check, Core, Duty, Event, ExitNotice, Goal, Intervention, Notice, Outcome, Pbx, Policy,
        ProbePolicy, ReloadedUnit, Seen, ServiceSeen, State, UnitPolicy, UnitReport, Verb, VipCommand, VipPolicy, Want,
    };
}
