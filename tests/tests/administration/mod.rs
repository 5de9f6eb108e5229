//! Installing, configuring and changing a cluster.

mod configuration;
mod doctor;
mod guides;
mod history;
mod import;
mod nodes;
mod package;
pub(crate) mod recover;
mod survivor;
mod systemd;
