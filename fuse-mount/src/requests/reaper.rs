//! Frees an orphan once the kernel no longer holds it. `cache::orphans` explains why that is safe.

use crate::backend::Backend;
use crate::cache::kernel::Kernel;
use crate::requests::dispatcher::Desk;
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tracing::{debug, warn};

/// Files are often removed in bulk. Those that the kernel forgets within this time are reaped together, so that they share
/// one wake-up of this thread and the messages to the peers.
const GATHER: Duration = Duration::from_millis(10);
/// So many go at once: what somebody waits for comes behind them.
const AT_ONCE: usize = 256;

/// Reaps orphans that the kernel says it has forgotten, until the mount ends.
pub(crate) fn serve<B: Backend>(
    forgotten: &Receiver<Ino>,
    kernel: &Kernel,
    desk: &Weak<Desk<B>>,
    look_every: Duration,
) {
    // Those that earlier mounts left. Not before this one is there: the disk may take its time.
    if let Some(desk) = desk.upgrade()
        && look(kernel, &desk).is_err()
    {
        desk.orphans.doubt();
    }
    let (mut looked_ms, mut has_backlog) = (0, false);
    loop {
        let mut all = match forgotten.recv_timeout(look_every) {
            Ok(ino) => vec![ino],
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if !all.is_empty() && !has_backlog {
            #[expect(clippy::disallowed_methods, reason = "this batches work and waits for nothing")]
            std::thread::sleep(GATHER);
        }
        all.extend(forgotten.try_iter().take(AT_ONCE));
        has_backlog = all.len() > AT_ONCE;
        let Some(desk) = desk.upgrade() else { return };
        let mut done = all.into_iter().try_for_each(|ino| reap_unless_held(ino, kernel, &desk));
        let now_ms = desk.backend.now_ms();
        if u128::from(now_ms.saturating_sub(looked_ms)) >= look_every.as_millis() && desk.orphans.takes_a_look() {
            looked_ms = now_ms;
            done = done.and(look(kernel, &desk));
        }
        if let Err(error) = done {
            debug!(%error, "cannot ask the kernel which deleted files are still open");
            desk.orphans.doubt();
        }
    }
}

/// Its forgetting alone isn't enough: it may have been told of the inode again before that arrived.
fn reap_unless_held<B: Backend>(ino: Ino, kernel: &Kernel, desk: &Desk<B>) -> io::Result<()> {
    // From here on it is known again only if its last name goes later.
    if !desk.orphans.remove(ino) {
        return Ok(());
    }
    match desk.backend.getattr(ino) {
        Ok(inode) if inode.nlink == 0 => {}
        // It has a name now, and may be in anybody's use; or it is gone, or damaged: then the next mount tries again.
        Ok(_) | Err(Failure::Refused(_) | Failure::Unreadable) => return Ok(()),
        Err(_) => {
            desk.orphans.doubt();
            return Ok(());
        }
    }
    if kernel.holds(ino)? {
        desk.orphans.add(ino);
        // That it has forgotten it may have been heard just before.
        if kernel.holds(ino)? || !desk.orphans.remove(ino) {
            return Ok(());
        }
    }
    // Brought into memory here: the loop would have to ask for them, and plan twice.
    let _ = desk.backend.xattrs(ino);
    desk.opens.deletions.forget(ino);
    desk.reap(ino);
    Ok(())
}

fn look<B: Backend>(kernel: &Kernel, desk: &Desk<B>) -> io::Result<()> {
    match desk.backend.orphans() {
        Ok(orphans) => {
            // One of them may be just being made. If it is ready by now, it is open.
            if desk.orphans.is_making() {
                desk.orphans.doubt();
                return Ok(());
            }
            orphans.into_iter().try_for_each(|ino| {
                desk.orphans.add(ino);
                if desk.opens.is_open(ino) {
                    return Ok(());
                }
                reap_unless_held(ino, kernel, desk)
            })
        }
        Err(failure) => {
            warn!(%failure, "cannot list deleted files; their space is freed at the next mount");
            Ok(())
        }
    }
}

impl<B: Backend> Desk<B> {
    /// The kernel says that it has forgotten an inode.
    pub(crate) fn forget(&self, ino: Ino) {
        if self.orphans.has(ino) {
            // Fails only when the mount has ended.
            let _ = self.forgotten.send(ino);
        }
    }

    /// The log carries it out after the removal of the last name, or neither.
    pub(crate) fn reap(&self, ino: Ino) {
        let orphans = Arc::clone(&self.orphans);
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            // Refused: it is gone already.
            Ok(_) | Err(Failure::Refused(_)) => {}
            Err(failure) => {
                debug!(%ino, %failure, "cannot free a deleted file");
                orphans.doubt();
            }
        };
        let deadline_ms = self.deadline_ms();
        self.backend.submit(Request {
            op: Op::Reap { ino },
            wait: Wait::Sequenced,
            deadline_ms,
            done: Box::new(done),
        });
    }
}
