//! What every feature builds on: this node and its peers, the register, the client for the daemon, the runner of
//! procedures and the terminal. It also has the commands that operate the cluster, such as `switchover`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

pub mod client;
pub mod commands;
pub mod error;
pub mod node;
pub mod procedure;
pub mod server;
pub mod terminal;
