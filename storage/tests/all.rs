//! The integration tests of the storage crate. They form one binary, because linking each separately would be slow.

mod model;
mod node;

mod admission;
mod data_sync;
mod disk_queue;
mod disk_seam;
mod effects_codec;
mod log_bypass;
mod log_crash;
mod log_damage;
mod log_real;
mod metadata;
mod plan_invariants;
mod plan_memory;
mod plan_model;
mod plan_readdir;
mod plan_rules;
mod read_only;
mod record_codec;
mod recorded;
mod store_beside;
mod store_check;
mod store_copy;
mod store_corrupt_metadata;
mod store_crash;
mod store_damage;
mod store_digest;
mod store_kept;
mod store_readers;
mod store_recover;
mod store_repair;
mod store_snapshot;
mod store_unverified;
mod store_verify;
