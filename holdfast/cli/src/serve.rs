//! `holdfast serve`, which runs the daemon.

pub use holdfast_daemon::{run, run_as};
