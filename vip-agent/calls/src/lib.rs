//! Keeps the calls of an unmodified Asterisk through its death. docs/internals/calls.md explains the design.
//!
//! `wire` has the formats, `keeper` decides everything without I/O, and `host` connects it to the server.

#[cfg(any(test, fuzzing))]
pub mod fuzzing;
pub mod host;
mod keeper;
#[cfg(test)]
mod model;
mod mutation;
mod wire;
