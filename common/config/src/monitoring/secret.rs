//! Tokens and passwords, and the files that hold them.

use std::fmt;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::text;

/// The maximum number of bytes that are read from a file. It is far more than a bundle of CA certificates needs.
const FILE_BYTES_MAX: u64 = 4 << 20;
const SECRET_BYTES_MAX: usize = 4096;

/// The error for an unusable file that `[web]`, `[alerts]` or `[archive]` names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {}: {problem}", path.display())]
pub struct FileError {
    pub key: &'static str,
    pub path: PathBuf,
    pub problem: String,
}

impl FileError {
    pub(crate) fn new(key: &'static str, path: &Path, problem: impl fmt::Display) -> Self {
        Self {
            key,
            path: path.to_owned(),
            problem: problem.to_string(),
        }
    }
}

/// Text that must not appear in any output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("<secret>")
    }
}

impl Secret {
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Reads a file of one line. Surrounding white space is ignored.
    pub(super) fn read(key: &'static str, path: &Path) -> Result<Self, FileError> {
        let text = read_private(key, path)?;
        text::check_intact(&text, &[]).map_err(|error| FileError::new(key, path, error))?;
        let text = text.trim();
        if text.is_empty() || text.len() > SECRET_BYTES_MAX || text.contains(char::is_control) {
            let problem = "expected one line of text, such as the output of `openssl rand -hex 32`";
            return Err(FileError::new(key, path, problem));
        }
        Ok(Self(text.to_owned()))
    }
}

/// Reads a regular text file.
pub(super) fn read(key: &'static str, path: &Path) -> Result<String, FileError> {
    let failed = |error| FileError::new(key, path, format_args!("cannot read the file: {error}"));
    // Opening a FIFO would block.
    if !fs::metadata(path).map_err(failed)?.is_file() {
        return Err(FileError::new(key, path, "expected a regular file"));
    }
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(failed)?;
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(failed)?;
    let text = text::decode(&bytes);
    text::check_form(&text).map(|()| text).map_err(failed)
}

/// Reads a file as `read` does, but refuses a file that every user can access.
pub(crate) fn read_private(key: &'static str, path: &Path) -> Result<String, FileError> {
    let text = read(key, path)?;
    if fs::metadata(path).is_ok_and(|found| found.permissions().mode() & 0o007 != 0) {
        let problem = "every user can access this secret; restrict it with `chmod o= FILE`";
        return Err(FileError::new(key, path, problem));
    }
    Ok(text)
}
