//! Creates directories for the file classes, which determine what writes and `close` wait for.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, lsetxattr};

pub(crate) const CLASSES: [&str; 6] = ["default", "database", "recordings", "logs", "prompts", "durable"];

/// Creates a directory named `class` in `inside`, gives it that class and returns its path.
pub(crate) fn directory_of(class: &str, inside: &Path) -> PathBuf {
    let path = inside.join(class);
    fs::create_dir_all(&path).unwrap();
    lsetxattr(&path, "holdfast.class", class.as_bytes(), XattrFlags::empty()).unwrap();
    path
}
