//! Serves the requests of the active node's mount.
//!
//! `filesystem` receives each request, and `dispatcher` passes it to the backend and sends the reply.

mod attributes;
mod cached_writes;
mod directories;
pub(crate) mod dispatcher;
pub(crate) mod filesystem;
mod punch;
mod reads;
pub(crate) mod reaper;
pub(crate) mod seal;
pub(crate) mod stale_attributes;
mod syncs;
mod writes;
