//! Hangs processes inside a guest, as a deadlock would.
//!
//! `SIGSTOP` will not do, because `systemctl stop` sends `SIGCONT` and so cures the hang. A process that its tracer has
//! stopped obeys no signal but `SIGKILL`.

use std::{fs, io};

use anyhow::{Context, Result};

/// Stops all threads of these processes, and prints a line once they are stopped. They go on when this process is killed.
/// It ends when they have all been killed.
pub(crate) fn hang(processes: &[libc::pid_t]) -> Result<()> {
    for process in processes {
        let threads = fs::read_dir(format!("/proc/{process}/task"));
        for thread in threads.with_context(|| format!("listing the threads of process {process}"))? {
            let thread = thread?.file_name().to_string_lossy().parse()?;
            stop(thread).with_context(|| format!("stopping thread {thread}"))?;
        }
    }
    println!("stopped");

    // A parent learns that its child was killed only after the tracer has waited for that child.
    // SAFETY: the call accepts a null pointer for the status.
    while unsafe { libc::waitpid(-1, std::ptr::null_mut(), libc::__WALL) } > 0 {}
    Ok(())
}

fn stop(thread: libc::pid_t) -> io::Result<()> {
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: neither request reads or writes memory.
        if unsafe { libc::ptrace(request, thread, 0_usize, 0_usize) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
