//! Interprets the cluster's status: what is wrong, what is intended, and the JSON form of both.

pub mod explain;
pub mod intended;
mod json;
pub mod view;

pub use json::json;
