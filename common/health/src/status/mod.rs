//! Interprets the cluster's status: the verdict, the problems, what an operator has set, and their JSON form.
//!
//! The input is a `ClusterStatus`, in which the daemon that was asked has collected the status of all three nodes. Each
//! node reports its own problems. [`assess`] merges them, and what follows from comparing the nodes, into one list and
//! one *verdict*: ok, degraded or critical. `serving` says whether the PBX serves.
//!
//! Everything here is a pure function of its input, so the commands, the alerts and the web page agree.
//!
//! This module also defines the keys of the *register*, the small key-value store through which the nodes share the
//! operator's orders and other values outside the replicated log.

pub mod absence;
pub mod agent_report;
mod assess;
pub mod backups;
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
pub mod parity;
mod planned;
pub mod procedures;
mod quorum;
mod readiness;
pub mod requirements;
mod service;
pub mod serving;
pub mod site;
pub mod snapshot;
pub mod software;
#[cfg(test)]
mod tests;
mod verdict;
pub mod view;
pub mod why;
pub mod words;

pub use assess::{assess, daemon_unreachable};
pub use headline::{headline, why_ready_is_not_enough};
pub use json::{
    failover as failover_json, json, json_with, json_without_daemon, problem as problem_json, snapshot as snapshot_json,
};
pub use keys::{Key, Pair, Record};
pub use ownership::{End, Owner, leaving_node};
pub use readiness::correct_readiness;
pub use verdict::{Assessment, Health};
