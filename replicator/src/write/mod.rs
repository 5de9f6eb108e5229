//! The write path: a request is planned, sequenced, batched for the log and for applying, and acknowledged.
//!
//! A change is *sequenced* when it has an index in the active node's log, *received* when a standby has it at least in
//! memory, *committed* when it is durable on a quorum, and *applied* when it is in the store. It takes these steps:
//!
//! 1. The mount submits a [`request`].
//! 2. The [`sequencer`] checks the free [`space`], plans the change, proposes it to Raft and makes it visible to
//!    readers.
//! 3. Changes that no caller waits for stay in the Raft core for a few milliseconds ([`linger`]).
//! 4. [`fanout`] batches the entries for the standbys, and [`group_commit`] batches them for the local log. The
//!    [`fsync_predictor`] starts a sync early if an `fsync` is likely to follow.
//! 5. The sequencer answers the caller when the change is as safe as the caller and the file's class require. The
//!    [`gate`] shows whether the lease allows an answer, and the [`fsync_cache`] answers an `fsync` that has nothing to
//!    wait for.
//! 6. The [`apply_buffer`] batches the committed entries for the apply worker.
//!
//! Nothing here does I/O or reads a clock. `crate::node` calls these parts from *the loop*, which is the thread that
//! runs the node's state machine.

pub mod apply_buffer;
mod ctime;
mod deadline_clock;
pub mod epoch;
pub mod fanout;
pub mod fsync_cache;
pub mod fsync_predictor;
pub mod gate;
pub mod group_commit;
pub mod linger;
mod queue;
pub mod request;
pub mod sequencer;
pub mod space;
pub(crate) mod waiters;
mod write_behind;
