//! Decides whether the files in a directory are recordings.

/// Where a directory gets its class from.
pub enum Directory<D> {
    /// The directory was given a class, or is the root.
    Classified { is_recordings: bool },
    /// The directory has no class of its own, and this is its parent.
    Below(D),
}

/// Returns true if the files in a directory are recordings.
///
/// The nearest directory that was given a class decides. The class that a file or directory inherited when it was
/// created does not count, because it may have been moved since.
pub fn holds_recordings<D, E>(mut directory: D, look_up: impl Fn(D) -> Result<Directory<D>, E>) -> Result<bool, E> {
    // A longer chain of parents is a loop in a corrupt store.
    for _ in 0..4096 {
        match look_up(directory)? {
            Directory::Classified { is_recordings } => return Ok(is_recordings),
            Directory::Below(parent) => directory = parent,
        }
    }
    Ok(false)
}
