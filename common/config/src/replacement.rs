//! Replaces a file in steps, so that several nodes can agree before any of them changes its file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::atomic_file::{sync_directory, with_suffix, write_like};
use crate::privacy::safe_mode;
use crate::text;

/// New contents for a file, and a copy of its old contents, both already on disk. Every later step is one rename.
///
/// Dropping a replacement that was not committed removes both copies.
pub struct Replacement {
    file: PathBuf,
    original: Vec<u8>,
    is_committed: bool,
}

impl Replacement {
    /// `original` is what the caller read from `file`. The file keeps its owner, and a link to it stays a link.
    /// It keeps its mode unless [`safe_mode`] restricts it.
    pub fn prepare(file: &Path, original: Vec<u8>, text: &str) -> io::Result<Self> {
        let replacement = Self {
            file: fs::canonicalize(file)?,
            original,
            is_committed: false,
        };
        write_like(
            &replacement.file,
            &replacement.sibling(".bak.staged"),
            &replacement.original,
            safe_mode,
        )?;
        write_like(
            &replacement.file,
            &replacement.sibling(".staged"),
            text.as_bytes(),
            safe_mode,
        )?;
        Ok(replacement)
    }

    /// Installs the new contents, unless the file has changed since it was read.
    pub fn commit(&mut self) -> io::Result<()> {
        if text::read_bytes(&self.file)? != self.original {
            return Err(io::Error::other("the file was edited in the meantime"));
        }
        fs::rename(self.sibling(".staged"), &self.file)?;
        self.is_committed = true;
        sync_directory(&self.file)
    }

    /// Restores the old contents if the new ones were installed.
    pub fn roll_back(self) -> io::Result<()> {
        if self.is_committed {
            fs::rename(self.sibling(".bak.staged"), &self.file)?;
            sync_directory(&self.file)?;
        }
        Ok(())
    }

    /// Keeps the old contents as `FILE.bak` and returns that path. Returns `None` if nothing was committed.
    pub fn finish(self) -> io::Result<Option<PathBuf>> {
        if !self.is_committed {
            return Ok(None);
        }
        fs::rename(self.sibling(".bak.staged"), self.sibling(".bak"))?;
        sync_directory(&self.file)?;
        Ok(Some(self.sibling(".bak")))
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        with_suffix(&self.file, suffix)
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        if !self.is_committed {
            // A copy that cannot be removed is harmless, and the next replacement overwrites it.
            let _ = fs::remove_file(self.sibling(".staged"));
            let _ = fs::remove_file(self.sibling(".bak.staged"));
        }
    }
}
