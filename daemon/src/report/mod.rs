//! Interprets the cluster's status: the verdict, the problems, what an operator has set, and their JSON form.
//!
//! Everything here is a pure function of a `ClusterStatus`, so all views of the cluster agree.

pub mod catalog;
pub mod explain;
pub mod intended;
mod json;
mod problem;
pub mod view;

pub use explain::assess;
pub use json::{json, problem as problem_json};
pub use problem::{Assessment, Health, Problem, Severity};
