//! The thin FUSE edge: translates the kernel's requests, hands them on, and gives the answers back.
//!
//! Nothing is decided here: what an operation changes is the planner's, when it is acknowledged is the replicator's.
//! No FUSE thread waits for replication. `docs/semantics.md` says what each system call promises.

mod attr;
pub mod backend;
mod block;
mod class;
mod connection;
mod deletions;
mod directory;
mod doubt;
mod errno;
mod error;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod guard;
mod kernel;
mod linux;
mod listings;
mod mount;
mod opening;
mod opens;
mod orphans;
mod point;
mod punched;
mod reach;
mod reads;
pub mod recordings;
mod replica;
mod request;
mod seal;
mod serve;
mod session;
pub mod snapshot;
mod standby;
mod table;
pub mod traffic;
mod translate;
mod unwritten;
mod xattr;

pub use backend::Backend;
pub use class::ClassRule;
pub use error::MountError;
pub use mount::{Mounted, Options};
pub use point::{Occupant, occupant, unseal};
pub use reach::Reach;
