//! The local, crash-safe store of one replica. It knows nothing about the network, Raft or FUSE.
//!
//! Each module uses only those listed before it:
//!
//! - [`types`], [`zeros`] and [`error`]: definitions that all other modules share;
//! - [`disk`]: the real and the simulated disk;
//! - [`meta`]: the metadata database with its keys, records and digest;
//! - [`data`]: the data files and their checksums;
//! - [`log`]: the log on disk and the effects that its entries hold;
//! - [`plan`]: the planner, which turns an operation into effects;
//! - [`overlay`]: changes that are sequenced and not yet applied;
//! - [`store`]: reads, checkpoints and the identity of the store;
//! - [`integrity`]: checks, scrubs and the description of repairs;
//! - [`snapshot`]: read-only views as of one log index;
//! - [`apply`]: the applier, which carries out committed entries and repairs;
//! - [`resync`]: both ends of a resync;
//! - [`open`]: formatting, opening and forced recovery;
//! - [`read_only`]: opening a store without changing it.

pub mod apply;
pub mod data;
pub mod disk;
pub mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod integrity;
pub mod log;
pub mod meta;
pub mod open;
pub mod overlay;
pub mod plan;
pub mod read_only;
pub mod resync;
pub mod snapshot;
pub mod store;
pub mod types;
pub mod zeros;

/// The store that the daemon uses, with the real disk and RocksDB.
pub type RealStore = store::Store<disk::real::RealDisk, meta::rocks::Rocks>;
