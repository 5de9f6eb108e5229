//! The kinds of problems. Monitors and alert rules match on their ids, so an id is never renamed or reused.

pub use holdfast_catalog::rows::ids::*;
pub use holdfast_catalog::{Kind, Severity, Topic, with_problem_list};
