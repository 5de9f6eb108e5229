//! Replaces a file in steps, so that several nodes can agree before any of them changes its file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::atomic_file::{sync_directory, with_suffix, write_like};
use crate::text;

/// Returns the mode for a file that can hold a password. One that every user can access is restricted to its owner.
/// Access that the operator has given to a group alone is kept.
pub fn safe_mode(mode: u32) -> u32 {
    if mode & 0o007 == 0 { mode } else { mode & !0o077 }
}

/// New contents for a file, and a copy of its old contents, both already on disk. Every later step is one rename.
///
/// Dropping a replacement that was not committed removes both copies.
pub struct Replacement {
    file: PathBuf,
    original: Vec<u8>,
}

impl Replacement {
    /// `original` is what the caller read from `file`. The file keeps its owner, and a link to it stays a link.
    /// It keeps its mode unless [`safe_mode`] restricts it.
    pub fn prepare(file: &Path, original: Vec<u8>, text: &str) -> io::Result<Self> {
        let replacement = Self {
            file: fs::canonicalize(file)?,
            original,
        };
        for (suffix, bytes) in [
            (".bak.staged", replacement.original.as_slice()),
            (".staged", text.as_bytes()),
        ] {
            write_like(&replacement.file, &replacement.sibling(suffix), bytes, safe_mode)?;
        }
        Ok(replacement)
    }

    /// Installs the new contents, unless the file has changed since it was read. Keeps the old contents as `FILE.bak`,
    /// and returns that path.
    pub fn commit(self) -> io::Result<PathBuf> {
        if text::read_bytes(&self.file)? != self.original {
            return Err(io::Error::other("the file was edited in the meantime"));
        }
        fs::rename(self.sibling(".staged"), &self.file)?;
        fs::rename(self.sibling(".bak.staged"), self.sibling(".bak"))?;
        sync_directory(&self.file)?;
        Ok(self.sibling(".bak"))
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        with_suffix(&self.file, suffix)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        // A copy that cannot be removed is harmless, and the next replacement overwrites it.
        let _ = fs::remove_file(self.sibling(".staged"));
        let _ = fs::remove_file(self.sibling(".bak.staged"));
    }
}
