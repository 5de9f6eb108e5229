//! Corruption and divergence are found and repaired.

mod check;
mod log_corruption;
mod repair;
