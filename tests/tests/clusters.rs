//! Clusters of three real nodes. One program for all of it: each one would be linked with everything that the daemon has.

mod common;

mod acknowledgement;
mod bad_input;
mod calls;
mod catch_up;
mod check;
mod classes;
mod clocks;
mod conformance;
mod containers;
mod copies;
mod crashes;
mod disk_faults;
mod durability;
mod failover;
mod full_disks;
mod host_faults;
mod import;
mod lab;
mod log_rot;
mod many;
mod mending;
mod nodes;
mod ocf;
mod posix;
mod postgres;
mod power;
mod programs;
mod recover;
mod semantics;
mod supervision;
mod systemd;
mod torture;
mod versions;
mod vip;
