//! Makes the mount equal to a downloaded backup. The rules are:
//!
//! 1. No file is deleted or overwritten. One that must go is *set aside*: it is moved to a directory that only root can
//!    enter (`aside`).
//! 2. The selected paths become exactly the backup, except as rules 4 and 5 say. Nothing else changes (`selection`).
//! 3. A database is restored as a whole, and the previous one is set aside as a whole.
//! 4. No recording leaves its directory. One that is in the way of a different file gets another name.
//! 5. In a directory of messages, such as voicemail, a file that is newer than the backup's stays in place.
//! 6. A restore that is interrupted and repeated has the same result.
//! 7. A selected directory gets the class that it had been given by hand when the backup was made (`classes`).

pub(crate) mod aside;
mod classes;
mod compare;
pub mod marker;
mod options;
mod plan;
mod selection;
#[cfg(test)]
mod tests;

pub(crate) use classes::SavedClasses;
pub use compare::{Comparison, Rules};
pub use options::Options;
pub(crate) use options::WORK_DIR;
pub(crate) use plan::paths_and_classes;
pub use plan::{Action, Plan};
pub(crate) use selection::Extent;
pub use selection::Selection;

/// A directory that has one of these files is a database, whatever its class: PostgreSQL, InnoDB and Aria.
pub(crate) const DATABASE_MARKERS: [&str; 3] = ["PG_VERSION", "ibdata1", "aria_log_control"];
