//! The power-loss test. One, two or all three nodes of a real cluster lose power at random moments under a PBX
//! workload. A node that loses power loses its page cache, and may lose unflushed data in its disk's cache.
//! Acknowledged data must be present afterwards; `course` states the exact guarantees.
//!
//! `cut` cuts and restores the power, `look` reads the files, and the workload's ledger compares them with what was
//! acknowledged. `course` repeats these steps, and `figures` collects the statistics.
//! `site_loss` cuts the power of a node during its resync, and recovers from that node alone.

pub mod course;
pub mod cut;
pub mod figures;
pub mod look;
mod site_loss;
