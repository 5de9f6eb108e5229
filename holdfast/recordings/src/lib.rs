//! Decides what happens to call recordings: what is uploaded, which local files are deleted, and what a purge removes.
//!
//! The core has no clock, thread or I/O of its own. It reaches the cluster through [`Volume`] and the archive through
//! [`Store`], and `archiver` schedules it.
//!
//! # Terms
//!
//! - The *identity* of a recording is the birth time of its file. Its *seal* is the BLAKE3 hash of its closed content.
//! - A *kept version* is the previous content of a recording that was replaced or deleted. Releases up to 0.5.0
//!   also kept one at a truncation, which now leaves a *part* (`interrupted`).
//! - The *archive* is an S3 bucket or a directory. Its *marker* is an object with the archive's id. The *label* of an
//!   object is the hash that was stored with it.
//! - A *copy* is the record of one content of one recording in an archive. The *catalog* is the cluster's replicated
//!   list of the copies, and the *index* is the archive's own list.
//! - An *audit* checks the catalog against the archive. A *reindex* adds to the catalog what only the archive lists.
//! - A *purge* removes a recording from the cluster and the archive. The *expiry* purges what is older than
//!   `archive.keep_for`.
//! - A *mixed* directory has other files among its recordings, such as the PBX's voice *prompts*.
//!
//! # Rules
//!
//! The tests in `model` check these rules over random histories. The modules refer to them by number.
//!
//! 1. A recording keeps its identity through every rename, and follows its directory even without a file (`moves`). An
//!    object is known by its archive and its hash (`catalog`).
//! 2. An archive is known by the marker in it, and not by its address (`archive`).
//! 3. Where a file is now decides whether it is a recording (`holds_recordings` in the mount).
//! 4. A local file is deleted only if it is an unused recording whose copy has just been verified, and would outlast
//!    this node (`retention`).
//! 5. An object is deleted only if it has a named recording's hash and no other recording needs it (`purge`).
//! 6. One bad object blocks nothing else, and a missing copy is reported and uploaded again (`audit`, `upload`).
//! 7. A purge removes one recording at a time, checks it again first, and can stop after any of them (`purge`).
//! 8. A content expires only after the confirmed period has really passed, and a prompt never does (`policy`, `purge`).
//! 9. Nothing of a recording is deleted until each reason of its legal hold has been released (`hold`).
//! 10. A restore leaves out what was purged or has expired, and nothing else (`deletions`).
//! 11. A restore brings back the holds, and never shortens a retention (`carried`).
//! 12. Only the cluster that owns an archive changes it, or deletes a local file because of it (`owner`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests create their files by path"))]

mod archive;
mod archiver;
mod audit;
mod backlog;
pub mod carried;
mod catalog;
mod clock;
pub mod commands;
pub mod deletions;
mod error;
mod hold;
mod index;
#[cfg(test)]
mod model;
mod moves;
mod names;
mod owner;
mod policy;
mod prompts;
mod purge;
mod reindex;
mod retention;
mod rules;
pub mod service;
mod session;
mod sharing;
pub mod store;
mod upload;
mod volume;
mod watch;
mod work;

pub use error::{Error, Result};
pub use names::hex;
pub(crate) use names::is_within;
pub use rules::DeletionRules;
pub use store::Store;
pub use volume::{Change, File, RecordingId, Version, Volume};

/// The BLAKE3 hash of a content.
pub type Hash = [u8; 32];

/// The most requests to the archive that an audit or a reindex has in flight.
const IN_FLIGHT: usize = 32;

/// The number of bytes of a recording that are read at once.
pub const PIECE: usize = 1 << 20;
