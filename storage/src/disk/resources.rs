//! Divides the process's file descriptors among their users, and waits when descriptors or kernel memory run out.
//!
//! The three nodes have the same limits and do the same work, so a shortage tends to hit all of them. A shortage is not
//! a disk failure and must never stop a node. A call that fails because of one closes the cached descriptors and is
//! retried.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use std::io;
use std::sync::Weak;
use std::time::Duration;

const RETRY_EVERY: Duration = Duration::from_millis(20);
/// A shortage is logged if the first retry fails too, and then about once a minute.
const LOG_EVERY_RETRIES: u64 = 3000;
/// The number of descriptors that one call to the metadata database may open.
const SPARE: usize = 8;

/// Descriptors that are kept open only to save time.
pub(crate) trait DescriptorCache: Send + Sync {
    fn clear(&self);
}

static CACHES: Mutex<Vec<Weak<dyn DescriptorCache>>> = Mutex::new(Vec::new());

/// Registers a cache, which is then cleared during each shortage.
pub(crate) fn register(cache: Weak<dyn DescriptorCache>) {
    let mut caches = CACHES.lock();
    caches.retain(|cache| cache.strong_count() > 0);
    caches.push(cache);
}

/// Returns the current limit on open files. Data files may cache a quarter of it, and the metadata database an eighth.
pub(crate) fn descriptor_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns true if the call failed for lack of descriptors or memory.
pub fn is_shortage(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::EAGAIN)
    )
}

/// Retries a call until it no longer fails for lack of descriptors or memory. Never pass a sync: a repeated sync would
/// hide that data was dropped.
pub(super) fn retry<T, E: Into<io::Error>>(mut call: impl FnMut() -> Result<T, E>) -> io::Result<T> {
    let mut retries = 0_u64;
    loop {
        match call().map_err(Into::into) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_shortage(&error) => {
                if retries % LOG_EVERY_RETRIES == 1 {
                    tracing::warn!(
                        %error,
                        open_files_limit = descriptor_limit(),
                        "the store waits for file descriptors or memory; raise LimitNOFILE= or free memory"
                    );
                }
                let caches = CACHES.lock().clone();
                caches.iter().filter_map(Weak::upgrade).for_each(|cache| cache.clear());
                #[allow(
                    clippy::disallowed_methods,
                    reason = "only the real disk waits here, never the simulated one"
                )]
                std::thread::sleep(RETRY_EVERY);
                retries += 1;
            }
            outcome => return outcome,
        }
    }
}

/// Waits until a few descriptors are free. This is for RocksDB, which opens its own files and reports no errno.
pub(crate) fn wait_for_descriptors() {
    let open = |_| rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC);
    // Any error other than a shortage means that `eventfd` is forbidden, so there is nothing to wait for.
    let _ = retry(|| (0..SPARE).map(open).collect::<Result<Vec<_>, _>>());
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::io::Errno;

    #[test]
    fn a_shortage_is_waited_out_and_a_disk_error_is_returned() {
        let mut errors = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR, Errno::IO].into_iter();
        let outcome = retry(|| errors.next().map_or(Ok(()), Err));
        assert_eq!(outcome.unwrap_err().raw_os_error(), Some(libc::EIO));
    }
}
