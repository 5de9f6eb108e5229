//! The link to the daemon: its facts come in, this agent's reports go out, and its exit is reported to the peers.

pub(crate) mod exit;
pub(crate) mod follow;
pub(crate) mod report;
