//! Runs random operations on a real file system and compares the results with a model in memory, as fsx and fsstress
//! do, but also through failovers. An acknowledged operation must be present on the next active node, unless its class
//! allows unsynced changes to be lost. A failed operation must be applied completely or not at all, except for writes
//! that the kernel splits into several requests.

mod appended;
mod compare;
pub mod course;
mod data;
mod failure;
mod mapping;
mod names;
pub mod place;
mod shared;
mod story;
mod tree;
pub mod work;
