//! Lowers the priority of work that would run on another machine in production. With `SCHED_IDLE`, that work gets only
//! the processor time that everything else leaves unused.

use std::fs;

use anyhow::{Context, Result};

use crate::lab::Node;

/// Runs a node's daemons at idle priority until this value is dropped.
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
            // With autogroup scheduling, each session gets an equal share regardless of the policy of its threads, so
            // the nice value of the group must change too.
            if fs::exists("/proc/self/autogroup")? {
                fs::write(format!("/proc/{pid}/autogroup"), nice.to_string())?;
            }
            // The second pass covers threads that started during the first. Later threads inherit the policy.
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
        // Errors are ignored: if a daemon has exited, the next step of the benchmark detects it.
        let _ = self.set(libc::SCHED_OTHER, 0);
    }
}

/// Runs `work` in a new thread at idle priority. Processes that it starts inherit that priority.
pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            schedule(0, libc::SCHED_IDLE);
            work()
        });
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Sets the scheduling policy of a thread; 0 means the calling thread. Ignores errors, because the thread may have
/// exited.
fn schedule(thread: i32, policy: i32) {
    let parameter = libc::sched_param { sched_priority: 0 };
    // SAFETY: the arguments are integers and a pointer to a structure that outlives the call.
    unsafe { libc::sched_setscheduler(thread, policy, &raw const parameter) };
}
