//! The agent's tests on a real kernel. Each test has a network namespace of its own.

#![allow(clippy::disallowed_methods, reason = "tests create their files by path")]

mod agent;
mod common;
mod daemon;
mod netlink;
