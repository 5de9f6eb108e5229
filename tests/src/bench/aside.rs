//! Work that would be another machine's: it gets the processor time that all else on this one leaves.

use std::fs;

use anyhow::{Context, Result};

use crate::lab::Node;

/// A node's daemons, until this is dropped.
pub(super) struct Aside {
    pids: Vec<i32>,
}

impl Aside {
    pub(super) fn new(node: &Node) -> Result<Self> {
        let pid = |name| Ok(node.daemon(name).with_context(|| format!("{name} has ended"))?.id.pid);
        let pids = ["holdfast", "vip-agent"].into_iter().map(pid).collect::<Result<_>>()?;
        let aside = Self { pids };
        aside.set(libc::SCHED_IDLE, 19)?;
        Ok(aside)
    }

    fn set(&self, policy: i32, nice: i32) -> Result<()> {
        for pid in &self.pids {
            // Where the kernel groups by session, each daemon has an equal share whatever the policy of its threads.
            if fs::exists("/proc/self/autogroup")? {
                fs::write(format!("/proc/{pid}/autogroup"), nice.to_string())?;
            }
            // Again for threads that were started meanwhile. Later ones have the policy of who starts them.
            for _ in 0..2 {
                for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                    if let Some(thread) = thread?.file_name().to_str().and_then(|name| name.parse().ok()) {
                        schedule(thread, policy);
                    }
                }
            }
        }
        Ok(())
    }
}

impl Drop for Aside {
    fn drop(&mut self) {
        // A daemon that has ended is missed by whatever comes next.
        let _ = self.set(libc::SCHED_OTHER, 0);
    }
}

/// The same for some work of this process, and for the processes that it starts.
pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            schedule(0, libc::SCHED_IDLE);
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// 0: this thread. One that has ended is none to schedule.
fn schedule(thread: i32, policy: i32) {
    let parameter = libc::sched_param { sched_priority: 0 };
    // SAFETY: takes numbers and a structure that outlives the call.
    unsafe { libc::sched_setscheduler(thread, policy, &raw const parameter) };
}
