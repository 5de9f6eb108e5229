//! The one way in which both programs reach the server: other programs, systemd, Docker, mounts, accounts and network
//! interfaces. Nothing here knows Holdfast's configuration.

#![doc(hidden)]

pub mod accounts;
pub mod directories;
pub mod docker;
pub mod interfaces;
pub mod jobs;
pub mod links;
pub mod mounts;
pub mod processes;
pub mod program;
pub mod readers;
pub mod systemctl;
pub mod transient;

pub use program::{Limit, Program};
