//! Walks a snapshot before it is backed up. It counts the entries, and finds what restic could not restore: very long
//! paths, some symbolic links, and large extended attributes.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_config::defaults::SET_ASIDE;
use holdfast_setup::import::attributes;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, is_too_deep, walk};

use super::repository::literal;

/// The longest target of a symbolic link that the kernel accepts. A shorter one can exceed this in a backup, because
/// restic 0.14 saves three bytes for each byte that is not UTF-8.
const TARGET_BYTES_MAX: usize = 4095;
/// The most links that are left out, because each lengthens restic's command line.
const LINKS_MAX: usize = 200;
/// The size of a file's extended attributes that a download can be relied on to keep. It may go to ext4, which has one
/// block for all of them.
const ATTRIBUTE_BYTES_MAX: usize = 4000;
/// The bytes that each attribute is counted with in addition to its name and value.
const ATTRIBUTE_OVERHEAD: usize = 24;

/// The part of the tree that a backup leaves out, so that it has no path that is too long: everything below `directory`
/// that has at least `depth` components. One pattern covers that, however many such paths there are.
#[derive(Debug, PartialEq)]
struct LeftOut {
    /// A directory above all paths that are too long.
    directory: PathBuf,
    /// The number of components in the shallowest of those paths.
    depth: usize,
}

impl LeftOut {
    /// Widens the part that is left out so that it covers this path too.
    fn add(earlier: Option<Self>, path: &Path) -> Self {
        /// The most components of `directory`, which keeps it short enough for a message.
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
            directory: common.map(|(name, _)| name).take(NAMES_MAX).collect(),
            depth: depth.min(path.iter().count()),
        }
    }

    fn covers(&self, path: &Path) -> bool {
        path.starts_with(&self.directory) && path.iter().count() >= self.depth
    }

    /// Returns how many levels below `directory` the omission begins.
    fn levels(&self) -> usize {
        self.depth - self.directory.iter().count()
    }

    /// Returns restic's pattern, relative to the top.
    fn pattern(&self) -> String {
        let names = self.directory.iter().map(|name| literal(&name.to_string_lossy()));
        Vec::from_iter(names.chain(vec!["*".to_owned(); self.levels()])).join("/")
    }

    fn describe(&self) -> String {
        let levels = self.levels();
        let directory = escape::path(&self.directory);
        format!("what is {levels} or more levels below ./{directory}, where a path is too long to be restored")
    }
}

/// What the walk of a snapshot has found.
pub(super) struct Inventory {
    left_out: Option<LeftOut>,
    /// The symbolic links that are left out, because their targets would be too long.
    links: BTreeSet<PathBuf>,
    /// One of the files whose extended attributes are too large.
    pub(super) file_with_large_attributes: Option<PathBuf>,
    /// The number of files and directories that a whole backup has below its top. Sockets do not count, because restic
    /// ignores them.
    pub(super) entries: u64,
}

impl Inventory {
    pub(super) fn of(snapshot: &RootedPath) -> Result<Self> {
        let mut links = BTreeSet::new();
        let mut file_with_large_attributes = None;
        let mut count = |is_left_out: &mut dyn FnMut(&Path) -> bool| {
            let mut entries = 0;
            walk(snapshot, |path, kind| {
                let is_saved =
                    path.relative() != Path::new(SET_ASIDE) && !is_left_out(path.relative()) && !kind.is_socket();
                if is_saved && kind.is_symlink() {
                    if links.len() < LINKS_MAX && path.read_link()?.to_string_lossy().len() > TARGET_BYTES_MAX {
                        links.insert(path.relative().to_owned());
                    }
                } else if is_saved && file_with_large_attributes.is_none() && has_large_attributes(path) {
                    file_with_large_attributes = Some(path.relative().to_owned());
                }
                entries += u64::from(is_saved && !links.contains(path.relative()));
                anyhow::Ok(is_saved)
            })?;
            anyhow::Ok(entries)
        };

        // The first walk finds the paths that are too long. The pattern that leaves them out may cover others too, so
        // the entries are then counted again.
        let mut left_out = None;
        let mut entries = count(&mut |path| {
            if is_too_deep(path) {
                left_out = Some(LeftOut::add(left_out.take(), path));
            }
            is_too_deep(path)
        })?;
        if let Some(left_out) = &left_out {
            entries = count(&mut |path| left_out.covers(path))?;
        }
        Ok(Self {
            left_out,
            links,
            file_with_large_attributes,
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
            .map(|left_out| left_out.pattern().into())
            .chain(self.links.iter().map(exactly))
    }

    /// Describes one thing that the backup will lack, if there is any.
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
            .or(self.file_with_large_attributes.as_ref().map(file))
    }
}

/// Returns true if a download may lose the file's extended attributes. An error is ignored, because restic reports a
/// file that cannot be read.
fn has_large_attributes(path: &RootedPath) -> bool {
    let all = path.node().and_then(|node| attributes::all(&node)).unwrap_or_default();
    all.iter()
        .map(|(name, value)| name.len() + value.len() + ATTRIBUTE_OVERHEAD)
        .sum::<usize>()
        > ATTRIBUTE_BYTES_MAX
}
