//! Keeps the thread that renews the VIP on time when the machine is busy or short of memory.
//!
//! The kernel may refuse both requests. The agent still works then, and is still safe, because the kernel removes an
//! address that is not renewed.

use rustix::mm::{MlockAllFlags, mlockall};
use tracing::warn;

/// The priority of the thread that renews the VIP.
pub(crate) const OF_VIP: i32 = 10;

/// Reads the whole program into memory and keeps it there, so that code that runs for the first time, such as fencing,
/// never waits for a disk. Call it before starting threads, whose stacks would otherwise be allocated in full.
pub fn lock_memory() {
    let later = MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    if let Err(error) = mlockall(MlockAllFlags::CURRENT).and_then(|()| mlockall(later)) {
        warn!(%error, "cannot lock memory, so the VIP may expire under memory pressure; set LimitMEMLOCK=infinity");
    }
}

/// Requests real-time priority for the calling thread. The threads and processes that it starts get normal priority.
pub(crate) fn ask_for_priority(sched_priority: i32) -> std::io::Result<()> {
    // SAFETY: sched_param is plain data and outlives the call; 0 names the calling thread.
    let done = unsafe {
        let parameter = libc::sched_param { sched_priority };
        libc::sched_setscheduler(0, libc::SCHED_RR | libc::SCHED_RESET_ON_FORK, &raw const parameter)
    };
    if done != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(())
}
