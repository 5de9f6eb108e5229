//! The tools for tests, demos and benchmarks. Nothing that runs on a customer's server belongs here.
//!
//! | Module | Provides |
//! |---|---|
//! | `lab` | A real three-node cluster in network namespaces on one machine |
//! | `machines` | The same on booted containers with systemd |
//! | `faults` | The faults that the demo and the long tests inject into a lab |
//! | `workload` | Programs that write to a lab, and the checks that everything acknowledged to them has survived |
//! | `demo`, `phones` | The demonstration of failovers, with real SIP calls |
//! | `soak` | Long runs of the workload under random faults, stalls or a heavy load |
//! | `torture` | Random file operations that are compared with a model |
//! | `power` | Power cuts |
//! | `bench` | Benchmarks |

#[cfg(feature = "clusters")]
pub mod bench;
pub mod clock;
#[cfg(feature = "clusters")]
pub mod containers;
#[cfg(feature = "clusters")]
pub mod demo;
#[cfg(feature = "clusters")]
pub mod faults;
#[cfg(feature = "clusters")]
pub mod lab;
#[cfg(feature = "clusters")]
pub mod machines;
#[cfg(feature = "clusters")]
pub mod packages;
#[cfg(feature = "clusters")]
pub mod phones;
#[cfg(feature = "clusters")]
pub mod power;
#[cfg(feature = "clusters")]
pub mod process;
#[cfg(feature = "clusters")]
pub mod seccomp;
#[cfg(feature = "clusters")]
pub mod signals;
#[cfg(feature = "clusters")]
pub mod soak;
#[cfg(feature = "clusters")]
pub mod torture;
#[cfg(feature = "clusters")]
pub mod workload;
