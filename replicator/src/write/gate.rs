//! Tells whether this node may answer requests now. The loop writes it, and FUSE threads read it before every reply.

use super::deadline_clock::DeadlineClock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

#[derive(Debug, Default)]
pub struct Gate {
    lease_until_ms: AtomicU64,
    serving: AtomicBool,
    pub(crate) deadlines: DeadlineClock,
    /// The number of closed files that wait to be sealed. A switchover waits for them.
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

    /// Converts CLOCK_BOOTTIME to the clock of the requests' deadlines, which stands still during a hold.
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
