//! The replicator's integration tests. They are one program, because each program links RocksDB.

mod admission;
mod catch_up;
mod recorded;
mod redo;
mod wire;
