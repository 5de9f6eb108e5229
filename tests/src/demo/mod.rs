//! The demonstrations. They put a load on a real cluster, cause faults, and verify the acknowledged data or measure the
//! recovery. `calls` runs a real PBX. `run`, `soak` and `evening` imitate a PBX with PostgreSQL, synthetic recordings
//! and a log file.

pub mod calls;
pub mod client;
mod container_start;
pub mod evening;
pub mod failover_report;
pub mod messages;
pub mod nats;
pub mod pattern;
pub mod postgresql;
pub mod relay;
pub mod report;
pub mod run;
pub mod sampler;
pub mod service;
pub mod soak;
pub mod stalls;
pub mod unit;
pub mod verify;
