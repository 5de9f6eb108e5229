//! Walks a tree as a backup sees it, and finds the paths that are too long for restic.

use std::fs::FileType;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_beneath::RootedPath;
use holdfast_host::SET_ASIDE;

use super::repository::literal;
use crate::escape;
use crate::restore::is_too_long;

/// Calls `each` for everything below a root, and enters the directories for which it returns true.
pub(super) fn walk(top: &RootedPath, mut each: impl FnMut(&RootedPath, FileType) -> Result<bool>) -> Result<()> {
    let mut pending = vec![top.clone()];
    while let Some(directory) = pending.pop() {
        for entry in directory.entries()? {
            let (name, kind) = entry?;
            let path = directory.join(name);
            if each(&path, kind)? && kind.is_dir() {
                pending.push(path);
            }
        }
    }
    Ok(())
}

/// What a backup leaves out so that it has no path that is too long. One pattern covers it, however many there are.
#[derive(Debug, PartialEq)]
pub(super) struct LeftOut {
    /// A directory above all those paths.
    directory: PathBuf,
    /// The number of names in the shortest of them.
    depth: usize,
}

impl LeftOut {
    fn add(earlier: Option<Self>, path: &Path) -> Self {
        /// This keeps the directory short enough for a message.
        const NAMES_MAX: usize = 8;
        let Self { directory, depth } = earlier.unwrap_or(Self {
            directory: path.into(),
            depth: usize::MAX,
        });
        let is_plain = |name: &str| name.len() < 100 && !name.contains(char::is_control);
        let common = directory
            .iter()
            .zip(path)
            .take_while(|(one, other)| one == other && one.to_str().is_some_and(is_plain));
        Self {
            directory: common.map(|it| it.0).take(NAMES_MAX).collect(),
            depth: depth.min(path.iter().count()),
        }
    }

    fn covers(&self, path: &Path) -> bool {
        path.starts_with(&self.directory) && path.iter().count() >= self.depth
    }

    fn levels(&self) -> usize {
        self.depth - self.directory.iter().count()
    }

    /// Returns restic's pattern, relative to the top.
    pub(super) fn pattern(&self) -> String {
        let names = self.directory.iter().map(|name| literal(&name.to_string_lossy()));
        Vec::from_iter(names.chain(vec!["*".to_owned(); self.levels()])).join("/")
    }

    pub(super) fn describe(&self) -> String {
        let (levels, directory) = (self.levels(), escape::path(&self.directory));
        format!("what is {levels} or more levels below ./{directory}, where a path is too long to be restored")
    }
}

pub(super) struct Inventory {
    pub(super) left_out: Option<LeftOut>,
    /// The files and directories that a whole backup has below its top. restic ignores sockets.
    pub(super) entries: u64,
}

impl Inventory {
    pub(super) fn of(snapshot: &RootedPath) -> Result<Self> {
        let count = |is_left_out: &mut dyn FnMut(&Path) -> bool| {
            let mut entries = 0;
            walk(snapshot, |path, kind| {
                let counts =
                    path.relative() != Path::new(SET_ASIDE) && !is_left_out(path.relative()) && !kind.is_socket();
                entries += u64::from(counts);
                Ok(counts)
            })?;
            anyhow::Ok(entries)
        };
        let mut left_out = None;
        let mut entries = count(&mut |path| {
            if is_too_long(path) {
                left_out = Some(LeftOut::add(left_out.take(), path));
            }
            is_too_long(path)
        })?;
        if let Some(left_out) = &left_out {
            entries = count(&mut |path| left_out.covers(path))?;
        }
        Ok(Self { left_out, entries })
    }
}
