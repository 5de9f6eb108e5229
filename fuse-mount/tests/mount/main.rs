//! Tests real system calls on a real mount, backed by the real planner and an in-memory store. The tests need root and
//! /dev/fuse.

#![allow(clippy::disallowed_methods, reason = "tests start programs directly")]

mod attributes;
mod classes;
mod coherence;
mod data;
mod deletions;
mod directories;
mod fixture;
mod killed;
mod life;
mod memory;
mod names;
mod page_cache;
mod requests;
#[path = "../../../tests/skip.rs"]
mod skip;
mod standby;
mod xattrs;
