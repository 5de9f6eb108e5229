//! Keeps the nodes within one *history* of the file system, and keeps out a peer with other data. A history begins when
//! the file system is created or recovered by force (docs/internals/adr/0044-one-history.md).
//!
//! These files add methods to `Node`:
//!
//! - `store_state` reports the state of this node's store, and acts on a conflict with a peer's.
//! - `bootstrap` decides whether nodes with empty stores may create a file system.
//! - `survivor` returns a node that serves alone to a quorum.
//!
//! These files have the state:
//!
//! - `lineage` tracks this store's history, and `lineage_files` stores what it must know after a restart.
//! - `relations` keeps the relation with each peer.
//! - `service` records when a history has served.
//! - `store_ids` tracks each peer's store id.
//!
//! These files compare two stores:
//!
//! - `relation` decides whether two nodes may share data.
//! - `contest` decides which side continues if they may not.
//! - `unshared` finds the writes that only the losing side has.
//! - `span` converts a range of log entries between its stored form and its message.

pub(super) mod bootstrap;
mod contest;
pub mod lineage;
pub(crate) mod lineage_files;
pub(crate) mod relation;
pub(super) mod relations;
pub(crate) mod service;
pub(crate) mod span;
pub mod store_ids;
pub(super) mod store_state;
mod survivor;
mod unshared;
