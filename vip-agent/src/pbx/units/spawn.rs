//! Starts programs without blocking the runtime that also kills units.
//!
//! Starting a program waits until the kernel has read it. That takes as long as its disk hangs, or as long as the mount
//! is suspended if the program is on the mount. Two such starts on the runtime's two threads would stop all fencing.

use std::io;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use crate::error::{Error, Result};

/// Runs `start` on a thread of its own. If the caller is cancelled, the result is dropped when it arrives.
pub(crate) async fn off_runtime<T: Send + 'static>(start: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let started = tokio::task::spawn_blocking(start).await;
    started
        .map_err(io::Error::from)
        .map_err(Error::io("starting a command"))?
}

/// Starts the command, and returns it with a guard that kills its process group. `text` names the command in an error.
/// This blocks, so call it inside `off_runtime`.
pub(crate) fn child(command: &mut Command, text: &str) -> Result<(Child, KillOnDrop)> {
    let child = command.spawn().map_err(|source| Error::Spawn {
        command: text.to_owned(),
        source,
    })?;
    let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    Ok((child, KillOnDrop(group)))
}

/// Kills the process group of a command that has timed out or was abandoned.
pub(crate) struct KillOnDrop(Option<Pid>);

impl KillOnDrop {
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // The group may have ended just now.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
