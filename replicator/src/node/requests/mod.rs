//! Takes the requests of the rest of the daemon. The path of a change continues in `crate::write`.
//!
//! - `commands` handles each `Command`, and admits file system requests while this node holds the role and the lease.
//! - `direct_write` sequences a write on the FUSE thread that received it.
//! - `checks` sequences the entries at which the replicas are compared, and routes the results.

pub(crate) mod checks;
pub(super) mod commands;
pub(super) mod direct_write;
