//! The FUSE layer. It translates the kernel's requests, passes them to the backend and sends the replies.
//!
//! The planner decides what an operation changes, and the replicator decides when it is acknowledged. No FUSE thread
//! waits for replication. `docs/internals/semantics.md` lists the guarantees of each system call.
//!
//! Each module imports only from those after it in this list: `snapshot`, `lifecycle`, `requests`, `recordings`,
//! `cache`, `read_pool`, `readers`, `protocol`, `options`, `backend`.

pub mod backend;
mod cache;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod lifecycle;
mod linux;
mod options;
mod protocol;
mod read_pool;
mod readers;
pub mod recordings;
mod requests;
pub mod snapshot;
pub mod traffic;

pub use backend::Backend;
pub use error::MountError;
pub use lifecycle::mount::Mounted;
pub use lifecycle::mount_point::{Occupant, occupant, unseal};
pub use lifecycle::reach::Reach;
pub use options::{ClassRule, Options, SharedClasses};
