//! The decisions of check and repair: where replicas differ, which one is divergent, which are trusted, what is
//! repaired from which peer, and when a failed repair is tried again.
//!
//! A block is *corrupt* if it does not match its own checksum. A replica is *divergent* if it differs from the other
//! two although its checksums match. A *digest* is one number that summarizes a replica's metadata and checksums.
//!
//! Nothing here has a clock, a channel, a socket or a runtime. [`Trust`], [`DigestWatch`] and [`Damage`] are plain
//! state machines. Procedures with many steps are `async` functions that reach the world only through [`Environment`],
//! which the daemon and the simulator both implement. See `docs/internals/adr/0014-repair.md`.

pub mod check;
pub mod compare;
mod damage;
mod environment;
mod error;
mod order;
mod poll;
mod repair;
mod trust;
mod unverified;
mod walk;
mod watch;
mod window;

pub use damage::{Damage, UnverifiedRetry};
pub use environment::{Environment, Heard, Write};
pub use error::IntegrityError;
pub use order::{BlockFix, KeyFix, RepairOrder, carry_out};
pub use repair::{Repaired, examine, repair, watch_unverified};
pub use trust::{Distrust, Finding, Trust};
pub use unverified::verify_with_peers;
pub use watch::{Comparison, DigestWatch, Divergence, compare_digests};

/// A block of a file: the inode and the block's number in it.
pub type BlockId = (holdfast_storage::types::Ino, u64);

/// The most blocks and keys that one request repairs.
pub const BATCH: usize = 16;
