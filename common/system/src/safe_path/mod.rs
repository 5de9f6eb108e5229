//! Lets root work in directories that other users can change, without following their symbolic links.
//!
//! The PBX's user owns most directories in the mount, and can replace any of them with a link at any moment. A check
//! before a call by path is therefore worthless. The rules are:
//!
//! 1. A path from the operator or the configuration follows only the links that no other user can have made (`resolve`).
//! 2. Below the directory that it leads to, the kernel follows no link at all (`RootedPath`).
//!
//! `users.clippy.toml` keeps the calls by path out of the crates that use this module.

mod node;
mod open;
pub mod resolve;
mod rooted;
#[cfg(test)]
mod tests;
mod walk;

pub use node::{Node, path_of};
pub use resolve::resolve;
pub use rooted::{Entries, RootedPath, unless_missing};
pub use walk::{TooDeep, Walk, is_too_deep, walk};
