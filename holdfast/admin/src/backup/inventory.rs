//! Walks a tree as a backup sees it, and finds what restic could not restore.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::FileType;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_beneath::RootedPath;
use holdfast_host::SET_ASIDE;

use super::repository::literal;
use crate::escape;
use crate::import::attributes;
use crate::restore::is_too_long;

/// restic 0.14 saves three bytes for each one of a link's target that is not UTF-8, and the kernel takes no more than this.
const TARGET_BYTES_MAX: usize = 4095;
/// Each link that is left out lengthens restic's command line.
const LINKS_MAX: usize = 200;
/// A download may go to ext4, which has one block for all extended attributes of a file.
const ATTRIBUTE_BYTES_MAX: usize = 4000;
const ATTRIBUTE_OVERHEAD: usize = 24;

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
struct LeftOut {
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
    fn pattern(&self) -> String {
        let names = self.directory.iter().map(|name| literal(&name.to_string_lossy()));
        Vec::from_iter(names.chain(vec!["*".to_owned(); self.levels()])).join("/")
    }

    fn describe(&self) -> String {
        let (levels, directory) = (self.levels(), escape::path(&self.directory));
        format!("what is {levels} or more levels below ./{directory}, where a path is too long to be restored")
    }
}

pub(super) struct Inventory {
    left_out: Option<LeftOut>,
    /// The symbolic links whose targets would be too long.
    links: BTreeSet<PathBuf>,
    /// One of the files whose extended attributes are too large.
    pub(super) overloaded: Option<PathBuf>,
    /// The files and directories that a whole backup has below its top. restic ignores sockets.
    pub(super) entries: u64,
}

impl Inventory {
    pub(super) fn of(snapshot: &RootedPath) -> Result<Self> {
        let (mut links, mut overloaded) = (BTreeSet::new(), None);
        let mut count = |is_left_out: &mut dyn FnMut(&Path) -> bool| {
            let mut entries = 0;
            walk(snapshot, |path, kind| {
                let counts =
                    path.relative() != Path::new(SET_ASIDE) && !is_left_out(path.relative()) && !kind.is_socket();
                if counts && kind.is_symlink() {
                    if links.len() < LINKS_MAX && path.read_link()?.to_string_lossy().len() > TARGET_BYTES_MAX {
                        links.insert(path.relative().to_owned());
                    }
                } else if counts && overloaded.is_none() && has_large_attributes(path) {
                    overloaded = Some(path.relative().to_owned());
                }
                entries += u64::from(counts && !links.contains(path.relative()));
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
        Ok(Self {
            left_out,
            links,
            overloaded,
            entries,
        })
    }

    /// Returns restic's patterns for what is left out, relative to the top.
    pub(super) fn patterns(&self) -> impl Iterator<Item = OsString> {
        let exactly = |path: &PathBuf| {
            let escaped = |byte: &u8| (*byte != b'/').then_some(b'\\').into_iter().chain([*byte]);
            OsString::from_vec(path.as_os_str().as_bytes().iter().flat_map(escaped).collect())
        };
        self.left_out
            .iter()
            .map(|it| it.pattern().into())
            .chain(self.links.iter().map(exactly))
    }

    pub(super) fn lacks(&self) -> Option<String> {
        let link = |path| {
            format!(
                "symbolic links whose targets are long and not UTF-8, such as {}",
                escape::path(path)
            )
        };
        let file = |path| {
            format!(
                "extended attributes that are too large for a restore, as on {}",
                escape::path(path)
            )
        };
        (self.left_out.as_ref().map(LeftOut::describe))
            .or(self.links.first().map(link))
            .or(self.overloaded.as_ref().map(file))
    }
}

/// restic reports a file that cannot be read.
fn has_large_attributes(path: &RootedPath) -> bool {
    let all = path.node().and_then(|node| attributes::all(&node)).unwrap_or_default();
    all.iter()
        .map(|(name, value)| name.len() + value.len() + ATTRIBUTE_OVERHEAD)
        .sum::<usize>()
        > ATTRIBUTE_BYTES_MAX
}
