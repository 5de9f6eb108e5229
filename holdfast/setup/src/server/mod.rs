//! Examines and changes the server's own settings, such as its network files, firewall and cron jobs.

pub(crate) mod comparison;
pub mod databases;
pub(crate) mod exposure;
pub mod fail2ban;
pub mod firewall;
pub mod jobs;
pub mod last_heard;
pub mod leaving;
pub mod migration;
pub(crate) mod network_files;
pub mod preflight;
pub mod prerequisites;
pub mod survey;
