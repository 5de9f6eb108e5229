//! Tests with clusters of three real nodes. They are all in one test binary, because each additional binary would have
//! to link all of the daemon's dependencies again.

mod common;

mod administration;
mod applications;
mod failover;
mod faults;
mod filesystem;
mod integrity;
mod lab;
mod layers;
mod monitoring;
mod problem_ids;
mod recordings;
mod replication;
mod snapshots;
mod supervision;
mod versions;
mod vip;
