//! The catalog of faults. One row in [`rows`] says everything about a kind of fault: its id, level, text and advice,
//! how status and alerts treat it, and its findings.
//!
//! A fault has two uses. Status shows it to the operator as a [`Problem`] of some [`Kind`]. The function `place()`,
//! which decides where the PBX runs, sees it as a [`Finding`] that worsens the node's [`Grade`].
//!
//! To add a fault, add its row and the code that observes it. Do not keep a list of ids or findings anywhere else; add
//! a [`Mark`] or a [`Rule`] instead.

mod declare;
mod finding;
mod kind;
mod manual;
mod problem;
pub mod rows;

pub use finding::{Findings, Grade, Rule};
pub use kind::{Mark, Severity, Topic};
pub use manual::with_problem_list;
pub use problem::Problem;
pub use rows::{Finding, Kind};
