//! The mount behaves like a local file system.

mod classes;
mod conformance;
mod many;
mod posix;
mod semantics;
mod torture;
