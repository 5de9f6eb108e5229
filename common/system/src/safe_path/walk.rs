//! Visits a tree, and states how deep any walk of the mount goes.
//!
//! Any user who can write to the mount can nest directories without end, and the paths in such a tree need memory that
//! grows with the square of its depth. Each walk therefore leaves out what [`is_too_deep`], and reports a [`TooDeep`].

use std::fs::FileType;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::safe_path::{Entries, RootedPath};

/// The size of a relative path.
struct Depth {
    levels: usize,
    bytes: usize,
}

/// The bytes leave room for one more name, or for the directory of a download, within the kernel's limit on a path.
const DEPTH_MAX: Depth = Depth {
    levels: 256,
    bytes: 3800,
};
/// The kernel's limit on a path, without the terminating zero.
const PATH_BYTES_MAX: usize = 4095;

/// Returns true if a walk leaves this path out. The path is relative to the top of the tree.
pub fn is_too_deep(path: &Path) -> bool {
    path.as_os_str().len() > DEPTH_MAX.bytes || path.iter().count() > DEPTH_MAX.levels
}

/// Names a directory below which a walk has left something out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TooDeep(PathBuf);

impl TooDeep {
    /// `path` is what was left out. Only its first directories are kept, so that the message stays readable.
    pub fn at(path: &Path) -> Self {
        const SHOWN_MAX: Depth = Depth { levels: 16, bytes: 400 };
        let mut shown = PathBuf::new();
        for name in path.parent().unwrap_or(path).iter().take(SHOWN_MAX.levels) {
            if shown.as_os_str().len() + name.len() > SHOWN_MAX.bytes {
                break;
            }
            shown.push(name);
        }
        Self(shown)
    }

    pub fn directory(&self) -> &Path {
        &self.0
    }

    /// Says what is wrong with the directory and what to do, without naming it.
    pub fn reason() -> String {
        let Depth { levels, bytes } = DEPTH_MAX;
        format!("has paths of over {levels} levels or {bytes} bytes, which are left out; move or delete them")
    }
}

impl fmt::Display for TooDeep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the directory {:?} {}", self.0, Self::reason())
    }
}

impl std::error::Error for TooDeep {}

/// Calls `each` for everything below `top`, and enters the directories for which it returns true. Any error ends the
/// walk.
pub fn walk<E: From<io::Error>>(
    top: &RootedPath,
    mut each: impl FnMut(&RootedPath, FileType) -> Result<bool, E>,
) -> Result<(), E> {
    let mut walk = Walk::default();
    walk.enter(top)?;
    while let Some(entry) = walk.next() {
        let (path, kind) = entry?;
        if each(&path, kind)? && kind.is_dir() {
            walk.enter(&path)?;
        }
    }
    Ok(())
}

/// Lists the directories that it is told to enter, depth first. It holds one open directory for each level, however wide
/// the tree is.
#[derive(Default)]
pub struct Walk {
    levels: Vec<(RootedPath, Entries)>,
}

impl Walk {
    /// Makes the directory's entries the next ones.
    pub fn enter(&mut self, directory: &RootedPath) -> io::Result<()> {
        self.levels.push((directory.clone(), directory.entries()?));
        Ok(())
    }
}

impl Iterator for Walk {
    /// A path that the kernel would refuse is an error that names its directory.
    type Item = io::Result<(RootedPath, FileType)>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (directory, entries) = self.levels.last_mut()?;
            let Some(entry) = entries.next() else {
                self.levels.pop();
                continue;
            };
            return Some(entry.and_then(|(name, kind)| {
                let path = directory.join(name);
                if path.relative().as_os_str().len() > PATH_BYTES_MAX {
                    return Err(io::Error::other(TooDeep::at(&path.path())));
                }
                Ok((path, kind))
            }));
        }
    }
}
