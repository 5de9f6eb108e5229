//! Examines and changes the server's own settings, such as its network files, firewall and cron jobs.

pub mod comparison;
pub mod databases;
pub mod exposure;
pub mod fail2ban;
pub mod firewall;
pub mod jobs;
pub mod last_heard;
pub mod leaving;
pub mod migration;
pub mod network_files;
pub mod preflight;
pub mod prerequisites;
pub mod survey;
