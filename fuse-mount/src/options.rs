//! The settings of the active node's mount.

use bytes::Bytes;
use holdfast_storage::meta::class::Class;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Options {
    /// Every request gets a reply within this time, measured on the clock of `Backend::now_ms`.
    pub deadline: Duration,
    /// The directories that get a class when they are created.
    pub classes: SharedClasses,
    /// The number of threads that may read from the store at once. A stalled disk blocks all of them.
    pub readers: usize,
    /// The initial rules for recordings. `Recordings::set_rules` changes them.
    pub recordings: RecordingRules,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(10),
            classes: SharedClasses::default(),
            readers: 8,
            recordings: RecordingRules::default(),
        }
    }
}

/// Rules that the daemon can change while the file system is mounted.
#[derive(Clone, Debug, Default)]
pub struct SharedClasses(Arc<RwLock<Arc<[ClassRule]>>>);

impl SharedClasses {
    pub(crate) fn get(&self) -> Arc<[ClassRule]> {
        self.0.read().clone()
    }

    pub fn set(&self, rules: Arc<[ClassRule]>) {
        *self.0.write() = rules;
    }
}

/// A directory that gets a class when it is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassRule {
    /// The components of the path, starting at the mount's root.
    pub path: Vec<Bytes>,
    pub class: Class,
}

/// The settings for keeping the previous contents of recordings, for their repair and for reporting renames. By default,
/// all are off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordingRules {
    pub keep_truncated: bool,
    pub keep_replaced: bool,
    pub keep_deleted: bool,
    /// The size limit for a kept version. The content of a larger file is not kept.
    pub keep_bytes: u64,
    /// Whether the daemon repairs the WAV files that their programs have not closed.
    pub repairs: bool,
    /// Whether `Recordings::take_changes` reports renames.
    pub report_renames: bool,
}
