//! Shows whether this node may answer requests now. The node writes the gate, and FUSE threads read it before every
//! reply. It has nothing to do with the VIP gate, which is a packet filter.

use super::deadline_clock::DeadlineClock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// The request gate: the part of the node's state that other threads read without a lock.
#[derive(Debug, Default)]
pub struct Gate {
    lease_until_ms: AtomicU64,
    serving: AtomicBool,
    pub(crate) deadlines: DeadlineClock,
    /// The number of closed recordings whose hash (their seal) has yet to be stored. A switchover waits for them.
    pub unsealed: Arc<AtomicUsize>,
}

impl Gate {
    /// Returns true if this node holds both the active role and a valid lease.
    pub fn may_answer(&self, now_ms: u64) -> bool {
        self.serving.load(Ordering::Acquire) && now_ms < self.lease_until_ms.load(Ordering::Acquire)
    }

    /// Returns the CLOCK_BOOTTIME at which the lease expires.
    pub fn lease_until_ms(&self) -> u64 {
        self.lease_until_ms.load(Ordering::Acquire)
    }

    /// Converts CLOCK_BOOTTIME to the clock of the requests' deadlines. That clock stands still during a hold, while
    /// the PBX is frozen until the quorum or the disks return.
    pub fn deadline_clock_ms(&self, boot_ms: u64) -> u64 {
        self.deadlines.read(boot_ms)
    }

    pub fn set_lease(&self, until_ms: u64) {
        self.lease_until_ms.store(until_ms, Ordering::Release);
    }

    pub fn set_serving(&self, serving: bool) {
        self.serving.store(serving, Ordering::Release);
    }
}
