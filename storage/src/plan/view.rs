//! The planner's view of the metadata, which includes all changes that are sequenced so far.

use crate::meta::key::Key;
use bytes::Bytes;

/// The result of looking up one key in the view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    Value(Bytes),
    Absent,
    /// The key is not in memory yet. The planner returns it in `Planned::Need`, and is called again once it is loaded.
    NotInMemory,
}

/// A view of the metadata in memory. Its reads never access a disk.
pub trait View {
    fn get(&self, key: &Key) -> Seen;
}
