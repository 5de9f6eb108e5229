//! Clusters of three real nodes. One program for all of it: each one would be linked with everything that the daemon has.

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
