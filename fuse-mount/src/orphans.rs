//! Inodes without names that the kernel still holds: open, mapped, or somebody's working directory. Once it holds
//! one no more it may go for good.
//!
//! Only they are kept here. How often the kernel was told of each inode isn't counted, for it holds tens of millions;
//! it is asked instead. That is enough because an inode without names has no way back into the kernel's memory: names are
//! looked up under their directory's lock, under which they are removed, too, and nothing is looked up by number
//! (FUSE_EXPORT_SUPPORT isn't asked for). Only one that never had a name can get one, from who has it open: so the store is asked
//! for that before the kernel is.

use crate::backend::Backend;
use crate::kernel::Kernel;
use crate::request::Desk;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::types::Ino;
use std::collections::HashSet;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tracing::{debug, warn};

/// After a removal whose outcome isn't known, or a reaping that failed: looks at all orphans that the store has, for an hour. What isn't
/// committed yet may be when a majority is back.
const LOOKS: u32 = 360;

#[derive(Default)]
pub(crate) struct Orphans {
    known: Mutex<HashSet<Ino>>,
    looks_left: AtomicU32,
    making: AtomicUsize,
}

/// While it is there, a file without a name may be known to the store and not yet to the kernel.
pub(crate) struct Making(Arc<Orphans>);

impl Drop for Making {
    fn drop(&mut self) {
        self.0.making.fetch_sub(1, Ordering::Release);
    }
}

impl Orphans {
    fn known(&self) -> MutexGuard<'_, HashSet<Ino>> {
        self.known.lock().expect("no panic under the lock")
    }

    pub(crate) fn make(self: &Arc<Self>) -> Making {
        self.making.fetch_add(1, Ordering::Relaxed);
        Making(Arc::clone(self))
    }

    /// It has no name: before the kernel hears so, for it may forget the inode at once.
    pub(crate) fn add(&self, ino: Ino) {
        self.known().insert(ino);
    }

    pub(crate) fn has(&self, ino: Ino) -> bool {
        self.known().contains(&ino)
    }

    /// Whether it was one: true only once.
    fn remove(&self, ino: Ino) -> bool {
        self.known().remove(&ino)
    }

    /// There may be some that aren't known here.
    pub(crate) fn doubt(&self) {
        self.looks_left.store(LOOKS, Ordering::Relaxed);
    }

    fn takes_a_look(&self) -> bool {
        let left = self.looks_left.load(Ordering::Relaxed);
        // A doubt that comes meanwhile stays.
        left > 0
            && self
                .looks_left
                .compare_exchange(left, left - 1, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}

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
            if desk.orphans.making.load(Ordering::Acquire) > 0 {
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
