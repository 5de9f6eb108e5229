//! Installing, configuring and changing a cluster.

mod configuration;
mod doctor;
mod guides;
mod history;
mod import;
mod nodes;
mod package;
pub(crate) mod recover;
pub(crate) mod survivor;
mod systemd;
