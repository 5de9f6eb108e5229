//! Interprets the cluster's status: the verdict, the problems, what an operator has set, and their JSON form.
//!
//! The input is a `ClusterStatus`, in which the daemon that was asked has collected the status of all three nodes. Each
//! node reports *notices* about what is wrong with it. [`assess`] merges them, and what follows from comparing the
//! nodes, into a list of *problems* and one *verdict*: ok, degraded or critical.
//!
//! Everything here is a pure function of its input, so the commands, the alerts and the web page agree.
//!
//! The crate also defines the keys of the *register*, the small key-value store through which the nodes share the
//! operator's orders and other values outside the replicated log.

mod absence;
mod agent_report;
mod assess;
#[doc(hidden)]
pub mod backups;
pub mod catalog;
#[doc(hidden)]
pub mod compat;
mod facts;
mod headline;
pub mod intended;
pub mod jobs;
mod json;
mod keys;
pub mod leadership;
mod network;
mod node;
pub mod orders;
mod ownership;
mod planned;
mod problem;
pub mod procedures;
mod quorum;
mod readiness;
pub mod requirements;
mod sameness;
mod service;
pub mod site;
pub mod snapshot;
pub mod software;
#[cfg(test)]
mod tests;
pub mod view;
pub mod why;
pub mod words;

pub use assess::{assess, daemon_unreachable};
pub use catalog::{Kind, Severity};
pub use headline::headline;
pub use json::failover as failover_json;
pub use json::{json, json_without_daemon, problem as problem_json, snapshot as snapshot_json};
pub use problem::{Assessment, Health, Problem};
pub use readiness::correct_readiness;

/// The items that only other Holdfast crates use. The compatibility promise excludes them.
#[doc(hidden)]
pub mod internal {
    pub use holdfast_catalog::{Alarm, Fault, Finding, Findings, Mark};
    pub use holdfast_proto::internal::UnitState;

    pub use crate::absence::{Absence, DISTANT_FROM, Obstacle, Outlook};
    pub use crate::agent_report::{findings_of, report_of, sentences_of};
    pub use crate::headline::why_ready_is_not_enough;
    pub use crate::keys::{Key, Pair, Record};
    pub use crate::ownership::{End, Owner, leaving_node};
    pub use crate::sameness::{
        ComparedPath, OpenFiles, PortWatch, ServerWatch, Settings, Zone, awaits_ports, missing_ports,
    };
}
