//! Keeps the kernel's caches coherent with the store, and tracks the files that the kernel has open or in memory.
//!
//! Nothing here calls the backend; `requests` does that.

pub(crate) mod access;
mod deletions;
pub(crate) mod holes;
pub(crate) mod invalidation;
pub(crate) mod kernel;
pub(crate) mod listings;
pub(crate) mod open_files;
pub(crate) mod orphans;
