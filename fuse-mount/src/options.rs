//! The settings of the active node's mount.

use bytes::Bytes;
use holdfast_storage::meta::class::Class;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Options {
    /// After this long every request has an answer.
    pub deadline: Duration,
    /// Directories that get a class when they are made.
    pub classes: Arc<[ClassRule]>,
    /// So many may read from the store at once; a disk that doesn't answer holds them all.
    pub readers: usize,
    /// The rules at the start; `Recordings::set_rules` changes them.
    pub recordings: RecordingRules,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(10),
            classes: Arc::default(),
            readers: 8,
            recordings: RecordingRules::default(),
        }
    }
}

/// A directory that gets a class when it is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassRule {
    /// From the mount's root.
    pub path: Vec<Bytes>,
    pub class: Class,
}

/// What the mount does about recordings. The default does nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordingRules {
    pub keep_truncated: bool,
    pub keep_replaced: bool,
    pub keep_deleted: bool,
    /// A larger file is not kept.
    pub keep_bytes: u64,
    /// Whether renames are reported as changes.
    pub report_renames: bool,
}
