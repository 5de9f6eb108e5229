//! The agent's tests on a real kernel. Each test has a network namespace of its own.

mod agent;
mod common;
mod daemon;
mod netlink;
