//! Tells a long-running reader of the catalog (the list of archived copies) which copies have been written since it
//! began.
//!
//! A scan of the catalog is not a snapshot: uploads add records that it has already passed, and renames move records
//! past it. The scan and the watch together have every record, so neither a purge nor a reindex has to stop the
//! uploads.

use std::sync::{Arc, Weak};

use holdfast_storage::meta::recordings::COPIES;
use parking_lot::Mutex;

use crate::Change;
use crate::catalog::Listed;

type Written = Mutex<Vec<Listed>>;

/// All watches of one volume.
#[derive(Default)]
pub(crate) struct Watchers(Mutex<Vec<Weak<Written>>>);

/// Collects the copies that are written, until it is dropped.
#[derive(Default)]
pub struct Watch(Arc<Written>);

impl Watchers {
    pub(crate) fn watch(&self) -> Watch {
        let watch = Watch::default();
        self.0.lock().push(Arc::downgrade(&watch.0));
        watch
    }

    /// Passes the copies among `changes` to all watches. Call this after each commit, even a failed one, and before any
    /// lock on the catalog is released.
    pub(crate) fn note(&self, changes: &[Change]) {
        self.0.lock().retain(|watch| {
            let Some(written) = watch.upgrade() else { return false };
            let copies = changes.iter().filter(|(key, _)| key.starts_with(COPIES));
            written
                .lock()
                .extend(copies.filter_map(|(key, value)| Listed::decode(key.clone(), value.clone()?).ok()));
            true
        });
    }
}

impl Watch {
    /// Returns the records that have been written since the last call.
    pub(crate) fn take(&self) -> Vec<Listed> {
        std::mem::take(&mut self.0.lock())
    }
}
