//! The commands that show the state and the history of the cluster, and `holdfast alerts`.

pub mod alerts;
pub mod events;
pub mod health;
pub mod status;
pub mod why;
