//! Frees an orphan once the kernel no longer holds it. `cache::orphans` explains why that is safe.

use crate::backend::Backend;
use crate::cache::kernel::Kernel;
use crate::requests::dispatcher::Dispatcher;
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::Ino;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tracing::{debug, warn};

/// Files are often removed in bulk. Those that the kernel forgets within this time are reaped together, so that they
/// share one wake-up of this thread and the messages to the peers.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Limits a batch, because the changes that programs wait for queue behind it.
const BATCH_SIZE: usize = 256;

/// Frees the orphans that the kernel has forgotten, until the mount ends.
pub(crate) fn serve<B: Backend>(
    forgotten: &Receiver<Ino>,
    kernel: &Kernel,
    dispatcher: &Weak<Dispatcher<B>>,
    scan_interval: Duration,
) {
    // Free the orphans that earlier mounts left. This happens only after mounting, because the disk may be slow.
    if let Some(dispatcher) = dispatcher.upgrade()
        && scan(kernel, &dispatcher).is_err()
    {
        dispatcher.orphans.request_scans();
    }
    let (mut scanned_ms, mut has_backlog) = (0, false);
    loop {
        let mut all = match forgotten.recv_timeout(scan_interval) {
            Ok(ino) => vec![ino],
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if !all.is_empty() && !has_backlog {
            #[expect(clippy::disallowed_methods, reason = "this batches work and waits for nothing")]
            std::thread::sleep(BATCH_DELAY);
        }
        all.extend(forgotten.try_iter().take(BATCH_SIZE));
        has_backlog = all.len() > BATCH_SIZE;
        let Some(dispatcher) = dispatcher.upgrade() else { return };
        let mut done = all
            .into_iter()
            .try_for_each(|ino| reap_unless_held(ino, kernel, &dispatcher));
        let now_ms = dispatcher.backend.now_ms();
        if u128::from(now_ms.saturating_sub(scanned_ms)) >= scan_interval.as_millis() && dispatcher.orphans.take_scan()
        {
            scanned_ms = now_ms;
            done = done.and(scan(kernel, &dispatcher));
        }
        if let Err(error) = done {
            debug!(%error, "cannot ask the kernel which deleted files are still open");
            dispatcher.orphans.request_scans();
        }
    }
}

/// Frees an orphan unless the kernel holds it. A forget request alone proves nothing, because the kernel may have
/// received the inode again before that request arrived.
fn reap_unless_held<B: Backend>(ino: Ino, kernel: &Kernel, dispatcher: &Dispatcher<B>) -> io::Result<()> {
    // Stop tracking the inode before its link count is read. If it has a name now, it is tracked again when it loses
    // its last name.
    if !dispatcher.orphans.remove(ino) {
        return Ok(());
    }
    match dispatcher.backend.getattr(ino) {
        Ok(inode) if inode.nlink == 0 => {}
        // The inode now has a name and may be in use, or it is gone, or it is damaged. The next mount retries a damaged
        // one.
        Ok(_) | Err(Failure::Refused(_) | Failure::Unreadable) => return Ok(()),
        Err(_) => {
            dispatcher.orphans.request_scans();
            return Ok(());
        }
    }
    if kernel.holds(ino)? {
        dispatcher.orphans.add(ino);
        // Ask again: `forget` ignores an inode that is not tracked, and the kernel may have forgotten this one just
        // before it was added again.
        if kernel.holds(ino)? || !dispatcher.orphans.remove(ino) {
            return Ok(());
        }
    }
    // Load the extended attributes into memory here. Otherwise the replicator's loop would have to fetch them and plan
    // the operation twice.
    let _ = dispatcher.backend.xattrs(ino);
    dispatcher.open_files.deletions.forget(ino);
    dispatcher.reap(ino);
    Ok(())
}

fn scan<B: Backend>(kernel: &Kernel, dispatcher: &Dispatcher<B>) -> io::Result<()> {
    match dispatcher.backend.orphans() {
        Ok(orphans) => {
            // A file that is being created without a name is listed as an orphan before it counts as open, so the scan
            // is postponed. A file whose creation has finished by now counts as open, and is skipped below.
            if dispatcher.orphans.is_creating() {
                dispatcher.orphans.request_scans();
                return Ok(());
            }
            orphans.into_iter().try_for_each(|ino| {
                dispatcher.orphans.add(ino);
                if dispatcher.open_files.is_open(ino) {
                    return Ok(());
                }
                reap_unless_held(ino, kernel, dispatcher)
            })
        }
        Err(failure) => {
            warn!(%failure, "cannot list deleted files; their space is freed at the next mount");
            Ok(())
        }
    }
}

impl<B: Backend> Dispatcher<B> {
    /// Handles the kernel's report that it has forgotten an inode.
    pub(crate) fn forget(&self, ino: Ino) {
        if self.orphans.has(ino) {
            // Sending fails only when the mount has ended.
            let _ = self.forgotten.send(ino);
        } else {
            // The kernel is short of memory. A walk through cached listings would look up each file that it has dropped.
            self.listings.drop_cached();
        }
    }

    /// Frees an orphan. This change follows the removal of the last name in the log, so it is never applied without
    /// that removal.
    pub(crate) fn reap(&self, ino: Ino) {
        let orphans = Arc::clone(&self.orphans);
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            // A refusal means that the inode is already gone.
            Ok(_) | Err(Failure::Refused(_)) => {}
            Err(failure) => {
                debug!(%ino, %failure, "cannot free a deleted file");
                orphans.request_scans();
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
