//! What both programs need of the server: other programs, systemd, Docker, mounts, accounts, network interfaces, paths,
//! clocks and the log. Nothing here knows Holdfast's configuration.

pub mod accounts;
pub mod checksum;
pub mod clock;
pub mod daemons;
pub mod directories;
pub mod docker;
pub mod escape;
pub mod interfaces;
pub mod jobs;
pub mod links;
pub mod logging;
pub mod mounts;
pub mod named_paths;
pub mod packages;
pub mod processes;
pub mod program;
pub mod readers;
pub mod safe_path;
pub mod systemctl;
pub mod transient;

pub use program::{Limit, Program};
