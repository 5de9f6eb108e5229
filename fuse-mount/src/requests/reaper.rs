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

/// Files are often removed in bulk. Those that the kernel forgets within this time are reaped together, so that they share
/// one wake-up of this thread and the messages to the peers.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// So many go at once: what somebody waits for comes behind them.
const BATCH_SIZE: usize = 256;

/// Reaps orphans that the kernel says it has forgotten, until the mount ends.
pub(crate) fn serve<B: Backend>(
    forgotten: &Receiver<Ino>,
    kernel: &Kernel,
    dispatcher: &Weak<Dispatcher<B>>,
    scan_interval: Duration,
) {
    // Those that earlier mounts left. Not before this one is there: the disk may take its time.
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

/// Its forgetting alone isn't enough: it may have been told of the inode again before that arrived.
fn reap_unless_held<B: Backend>(ino: Ino, kernel: &Kernel, dispatcher: &Dispatcher<B>) -> io::Result<()> {
    // From here on it is known again only if its last name goes later.
    if !dispatcher.orphans.remove(ino) {
        return Ok(());
    }
    match dispatcher.backend.getattr(ino) {
        Ok(inode) if inode.nlink == 0 => {}
        // It has a name now, and may be in anybody's use; or it is gone, or damaged: then the next mount tries again.
        Ok(_) | Err(Failure::Refused(_) | Failure::Unreadable) => return Ok(()),
        Err(_) => {
            dispatcher.orphans.request_scans();
            return Ok(());
        }
    }
    if kernel.holds(ino)? {
        dispatcher.orphans.add(ino);
        // That it has forgotten it may have been heard just before.
        if kernel.holds(ino)? || !dispatcher.orphans.remove(ino) {
            return Ok(());
        }
    }
    // Brought into memory here: the loop would have to ask for them, and plan twice.
    let _ = dispatcher.backend.xattrs(ino);
    dispatcher.open_files.deletions.forget(ino);
    dispatcher.reap(ino);
    Ok(())
}

fn scan<B: Backend>(kernel: &Kernel, dispatcher: &Dispatcher<B>) -> io::Result<()> {
    match dispatcher.backend.orphans() {
        Ok(orphans) => {
            // One of them may be just being made. If it is ready by now, it is open.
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
