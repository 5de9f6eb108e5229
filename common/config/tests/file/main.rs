//! Tests of the configuration file through the public API: which files are accepted, and how the others are refused.

#![allow(clippy::disallowed_methods, reason = "tests start programs directly")]

mod bad_input;
mod documented;
mod findings;
mod floors;
mod folder;
mod monitoring;
mod recordings;
mod released;
mod rendered;
mod secrets;
mod sharing;
