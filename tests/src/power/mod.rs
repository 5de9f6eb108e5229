//! The power-loss test. One, two or all three nodes of a real cluster lose power at random moments under a PBX
//! workload, which discards their page caches and affects their disk caches. Acknowledged data must be present when
//! they return.
//!
//! `load` writes and notes each acknowledgement, `cut` cuts and restores the power, `look` reads the files, and
//! `ledger` compares them with the notes. `course` repeats these steps, and `figures` collects the statistics.

pub mod course;
pub mod cut;
pub mod figures;
pub mod ledger;
pub mod load;
pub mod look;
