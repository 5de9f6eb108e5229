//! Measures the size of this node's contents for a resync. That reads all metadata, so it runs in the background and
//! its result is reused for a while.

use holdfast_cluster::node::background;
use holdfast_cluster::node::local::LocalNode;
use holdfast_storage::store::size::Size;
use holdfast_system::clock::boottime_ms;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A caller waits this long for a measurement, which suffices for a small store.
const WAIT: Duration = Duration::from_millis(500);
/// The pause after a measurement is this many times its duration.
const REST_FACTOR: u64 = 10;
/// A result is discarded if nobody has asked for it for this long after the next measurement was due.
const OVERDUE_MS: u64 = 60_000;

#[derive(Clone, Default)]
pub(super) struct SizeCache(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    size: Option<Size>,
    /// When the next measurement is due. It is `u64::MAX` while one is running.
    due_ms: u64,
}

impl SizeCache {
    /// Returns the size, or `None` if it is not known yet or the metadata cannot be read.
    pub(super) async fn get(&self, local: &LocalNode) -> Option<Size> {
        let began_ms = boottime_ms();
        {
            let mut state = self.0.lock();
            let Some(overdue_ms) = began_ms.checked_sub(state.due_ms) else {
                return state.size;
            };
            state.size = state.size.filter(|_| overdue_ms < OVERDUE_MS);
            state.due_ms = u64::MAX;
        }
        let store = local.handle.store().clone();
        let cache = Arc::downgrade(&self.0);
        let measure = move || {
            // The scan ends with the cache, because a resync waits until the store is released.
            let size = Size::of(&store.meta, || cache.strong_count() > 0).ok();
            let now_ms = boottime_ms();
            let due_ms = now_ms + REST_FACTOR * (now_ms - began_ms);
            if let Some(cache) = cache.upgrade() {
                *cache.lock() = State { size, due_ms };
            }
        };
        let has_no_thread = tokio::time::timeout(WAIT, background::run("hf-side-resync", measure)).await == Ok(None);
        let mut state = self.0.lock();
        if has_no_thread {
            state.due_ms = began_ms;
        }
        state.size
    }
}
