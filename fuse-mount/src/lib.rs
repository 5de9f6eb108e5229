//! The thin FUSE edge: translates the kernel's requests, hands them on, and gives the answers back.
//!
//! Nothing is decided here: what an operation changes is the planner's, when it is acknowledged is the replicator's.
//! No FUSE thread waits for replication. `docs/semantics.md` says what each system call promises.
//!
//! Imports point one way: `snapshot`, `lifecycle`, `requests`, `recordings`, `cache`, `read_pool`, `protocol`,
//! `options`, `backend`.

pub mod backend;
mod cache;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod lifecycle;
mod linux;
mod options;
mod protocol;
mod read_pool;
pub mod recordings;
mod requests;
pub mod snapshot;
pub mod traffic;

pub use backend::Backend;
pub use error::MountError;
pub use lifecycle::mount::Mounted;
pub use lifecycle::mount_point::{Occupant, occupant, unseal};
pub use lifecycle::reach::Reach;
pub use options::{ClassRule, Options};
