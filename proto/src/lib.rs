//! Generated types of everything that crosses a process or a machine, and the channel that carries them. Never logic.

pub mod route;
mod secrets;
mod unit_state;

// The generated code of the public packages names this one as a sibling module.
use internal::relation;

/// A module for each .proto file that has no public one. The compatibility promise excludes these Rust items, so a
/// service here can gain methods. Its calls and fields are promised like all others.
#[doc(hidden)]
pub mod internal {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_imports, unused_qualifications)]
    // Generated code names another package as a sibling module.
    use super::*;
    pub use crate::unit_state::UnitState;
    include!(concat!(env!("OUT_DIR"), "/internal.rs"));
}

/// Control, status and the agent's view of the lease (tonic).
pub mod control {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.control");
}

/// The replication stream's frame headers (prost on our own framing; see docs/internals/formats.md).
pub mod stream {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.stream");
}

/// Comparing and changing the configuration of all nodes (tonic).
pub mod configure {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.configure");
}

/// The TCP connections to the VIPs, which the next holder resets (tonic).
pub mod connections {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.connections");
}

/// What `holdfast doctor` asks of daemons (tonic).
pub mod diagnostics {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.diagnostics");
}

/// The PBX's images, compared files and versions (tonic).
pub mod software {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.software");
}

/// Snapshots of the file system (tonic).
pub mod snapshot {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.snapshot");
}

/// The report of a crashed daemon, and the failover drill (tonic).
pub mod failover {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.failover");
}

/// What `holdfast recordings` asks of the active node (tonic), and the stored records about recordings.
pub mod recordings {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.recordings");
}

/// Copying a whole store between nodes (tonic).
pub mod copy {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.copy");
}

/// Mending what is damaged on one node with what the others have (tonic).
pub mod repair {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.repair");
}

/// The event history that commands and peers read (tonic).
pub mod events {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.events");
}

/// Enrolment, migration and restarts (tonic).
pub mod setup {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.setup");
}

/// What the nodes tell each other about the origin of their data.
pub mod history {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.history");
}

/// The confirmation of an empty file system, and the announcement of a move (tonic).
pub mod recovery {
    #![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]
    tonic::include_proto!("holdfast.recovery");
}
