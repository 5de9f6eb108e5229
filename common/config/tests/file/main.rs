//! Tests of the configuration file through the public API: which files are accepted, and how the others are refused.

#![allow(clippy::disallowed_methods, reason = "tests start programs directly")]

mod bad_input;
mod directory;
mod documented;
mod findings;
mod floors;
mod monitoring;
mod recordings;
mod released;
mod rendered;
mod secrets;
mod sharing;
