//! A path below an open directory.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Dev, FileType, Mode, OFlags, RenameFlags, ResolveFlags};
use rustix::io::Errno;

use crate::safe_path::node::{Node, path_of};
use crate::safe_path::open::{open_at, open_resolved};
use crate::safe_path::resolve;

/// A path below an open directory, its root. No call follows a symbolic link or leaves the root.
///
/// Each call looks the path up again. A link in the way gives `ErrorKind::InvalidInput`.
#[derive(Clone, Debug)]
pub struct RootedPath {
    root: Arc<Root>,
    relative: PathBuf,
}

#[derive(Debug)]
struct Root {
    directory: File,
    /// Where the directory was when it was opened. This is only for messages.
    path: PathBuf,
}

/// The names and types in a directory.
pub struct Entries(fs::ReadDir);

impl Iterator for Entries {
    type Item = io::Result<(OsString, fs::FileType)>;

    fn next(&mut self) -> Option<Self::Item> {
        let describe = |entry: fs::DirEntry| Ok((entry.file_name(), entry.file_type()?));
        self.0.next().map(|entry| describe(entry?))
    }
}

/// Returns `None` if a call has failed because nothing has its path.
pub fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Makes and shows paths.
impl RootedPath {
    /// Opens an existing directory as a root. [`resolve`] decides which links in `path` are followed.
    pub fn open_root(path: &Path) -> io::Result<Self> {
        let path = resolve(path)?;
        Ok(Self::new(open_resolved(&path)?, path))
    }

    /// Like `open_root`, for a path that need not exist or be a directory. The root is `/`.
    pub fn anywhere(path: &Path) -> io::Result<Self> {
        let path = resolve(path)?;
        Ok(Self::open_root(Path::new("/"))?.join(PathBuf::from_iter(path.iter().skip(1))))
    }

    /// Like `anywhere`, but the last name is not followed, so that it can be created, renamed or removed.
    pub fn entry(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        Ok(Self::anywhere(&path.with_file_name(""))?.join(path.file_name().unwrap_or_default()))
    }

    /// Opens this directory as a root. The result stays with the directory, whoever renames it.
    pub fn to_root(&self) -> io::Result<Self> {
        Ok(Self::new(self.open(OFlags::PATH | OFlags::DIRECTORY)?, self.path()))
    }

    /// Makes an open directory a root. `path` names it in messages.
    pub fn new(directory: File, path: PathBuf) -> Self {
        Self {
            root: Arc::new(Root { directory, path }),
            relative: PathBuf::new(),
        }
    }

    fn with_relative(&self, relative: PathBuf) -> Self {
        let root = Arc::clone(&self.root);
        Self { root, relative }
    }

    #[must_use]
    pub fn join(&self, below: impl AsRef<Path>) -> Self {
        self.with_relative(self.relative.join(below).components().collect())
    }

    /// Returns `None` for the root.
    pub fn parent(&self) -> Option<Self> {
        Some(self.with_relative(self.relative.parent()?.to_owned()))
    }

    /// Appends to the last name.
    #[must_use]
    pub fn with_suffix(&self, suffix: &str) -> Self {
        let mut relative = self.relative.clone();
        relative.as_mut_os_string().push(suffix);
        self.with_relative(relative)
    }

    /// The path from the root.
    pub fn relative(&self) -> &Path {
        &self.relative
    }

    /// The full path, for messages and comparisons. Calls with it would follow links.
    pub fn path(&self) -> PathBuf {
        self.root.path.iter().chain(&self.relative).collect()
    }

    /// A path by which another program of root reaches this one, as long as this process holds the root.
    pub fn path_for_child(&self) -> PathBuf {
        let root = format!("/proc/{}/fd/{}", std::process::id(), self.root.directory.as_raw_fd());
        Path::new(&root).join(&self.relative)
    }
}

/// Opens and reads.
impl RootedPath {
    fn open_with_mode(&self, flags: OFlags, mode: u32) -> io::Result<File> {
        let path = Some(&*self.relative).filter(|path| !path.as_os_str().is_empty());
        let path = path.unwrap_or(Path::new("."));
        open_at(&self.root.directory, path, flags, mode, ResolveFlags::BENEATH)
    }

    /// With `OFlags::CREATE` or `OFlags::TMPFILE`, a new file has the mode 600.
    pub fn open(&self, flags: OFlags) -> io::Result<File> {
        let creates = flags.contains(OFlags::CREATE) || flags.contains(OFlags::TMPFILE);
        self.open_with_mode(flags, if creates { 0o600 } else { 0 })
    }

    /// Like `open`, but fails unless it is a regular file. It does not wait for the other end of a pipe.
    pub fn open_file(&self, flags: OFlags) -> io::Result<File> {
        let file = self.open(flags | OFlags::NONBLOCK | OFlags::NOCTTY)?;
        match file.metadata()? {
            found if found.is_file() => Ok(file),
            found if found.is_dir() => Err(Errno::ISDIR.into()),
            _ => Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file")),
        }
    }

    /// Creates a file with the mode 600 for writing. It fails if the name exists.
    pub fn create_new(&self) -> io::Result<File> {
        self.open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
    }

    /// Opens a directory for `sync_all`, locks and extended attributes.
    pub fn open_directory(&self) -> io::Result<File> {
        self.open(OFlags::RDONLY | OFlags::DIRECTORY)
    }

    pub fn node(&self) -> io::Result<Node> {
        self.open(OFlags::PATH | OFlags::NOFOLLOW).map(Node)
    }

    /// If the last name is that of a link, this describes the link.
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.node()?.metadata()
    }

    /// Like `metadata`, with `None` if nothing has this path.
    pub fn find(&self) -> io::Result<Option<Metadata>> {
        unless_missing(self.metadata())
    }

    pub fn entries(&self) -> io::Result<Entries> {
        fs::read_dir(path_of(&self.open(OFlags::PATH | OFlags::DIRECTORY)?)).map(Entries)
    }

    /// Returns true if the directory has no entries other than these.
    pub fn is_empty_except(&self, names: &[&str]) -> io::Result<bool> {
        let is_named = |(name, _): &(OsString, _)| names.iter().any(|named| name == named);
        let other = self.entries()?.find(|entry| !entry.as_ref().is_ok_and(is_named));
        Ok(other.transpose()?.is_none())
    }

    pub fn read_link(&self) -> io::Result<PathBuf> {
        let (parent, name) = self.split()?;
        Ok(OsString::from_vec(rustix::fs::readlinkat(parent, name, Vec::new())?.into_bytes()).into())
    }

    /// Opens the parent. The `*at` calls do not follow the last name.
    fn split(&self) -> io::Result<(File, &OsStr)> {
        let (parent, name) = self.parent().zip(self.relative.file_name()).ok_or(Errno::INVAL)?;
        Ok((parent.open(OFlags::PATH | OFlags::DIRECTORY)?, name))
    }
}

/// Creates, renames and removes names.
impl RootedPath {
    /// Creates a directory with the mode 700. Returns false if the name exists, whatever it is.
    pub fn create_directory(&self) -> io::Result<bool> {
        if self.parent().is_none() {
            return Ok(false);
        }
        let (parent, name) = self.split()?;
        match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
            Err(Errno::EXIST) => Ok(false),
            created => Ok(created.map(|()| true)?),
        }
    }

    /// Creates this directory and the missing ones above it. `finish` is called for each, from the top down.
    pub fn create_directories(&self, finish: &mut dyn FnMut(&Self) -> io::Result<()>) -> io::Result<()> {
        match (self.open(OFlags::PATH | OFlags::DIRECTORY), self.parent()) {
            (Err(error), Some(parent)) if error.kind() == ErrorKind::NotFound => {
                parent.create_directories(finish)?;
                if self.create_directory()? { finish(self) } else { Ok(()) }
            }
            (opened, _) => opened.map(drop),
        }
    }

    /// Sets the owner and mode of a directory. It fails if something else has taken its name.
    pub fn set_directory_access(&self, (uid, gid): (u32, u32), mode: u32) -> io::Result<()> {
        let node = Node(self.open(OFlags::PATH | OFlags::DIRECTORY)?);
        node.set_owner(uid, gid)?;
        node.set_mode(mode)
    }

    pub fn create_symlink(&self, target: &Path) -> io::Result<()> {
        let (parent, name) = self.split()?;
        Ok(rustix::fs::symlinkat(target, parent, name)?)
    }

    /// Creates a pipe, socket or device with the mode 600.
    pub fn create_special(&self, kind: FileType, device: Dev) -> io::Result<()> {
        let (parent, name) = self.split()?;
        Ok(rustix::fs::mknodat(
            parent,
            name,
            kind,
            Mode::RUSR | Mode::WUSR,
            device,
        )?)
    }

    pub fn create_hard_link(&self, original: &Self) -> io::Result<()> {
        let ((from, old), (to, new)) = (original.split()?, self.split()?);
        Ok(rustix::fs::linkat(from, old, to, new, AtFlags::empty())?)
    }

    /// Gives this name to a file that was opened with `OFlags::TMPFILE`. It fails if the name exists.
    pub fn link_unnamed(&self, file: &File) -> io::Result<()> {
        let (parent, name) = self.split()?;
        Ok(rustix::fs::linkat(
            CWD,
            path_of(file),
            parent,
            name,
            AtFlags::SYMLINK_FOLLOW,
        )?)
    }

    pub fn rename(&self, to: &Self, flags: RenameFlags) -> io::Result<()> {
        let ((from, old), (to, new)) = (self.split()?, to.split()?);
        Ok(rustix::fs::renameat_with(from, old, to, new, flags)?)
    }

    pub fn remove_file(&self) -> io::Result<()> {
        let (parent, name) = self.split()?;
        Ok(rustix::fs::unlinkat(parent, name, AtFlags::empty())?)
    }

    pub fn remove_directory(&self) -> io::Result<()> {
        let (parent, name) = self.split()?;
        Ok(rustix::fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
    }

    /// Removes this and everything below it. It fails where another file system is mounted.
    pub fn remove_tree(&self) -> io::Result<()> {
        let found = self.metadata()?;
        if !found.is_dir() {
            return self.remove_file();
        }
        if found.dev() != self.split()?.0.metadata()?.dev() {
            return Err(Errno::BUSY.into());
        }
        for entry in self.entries()? {
            self.join(entry?.0).remove_tree()?;
        }
        self.remove_directory()
    }

    /// Makes the last change of this name durable.
    pub fn sync_parent(&self) -> io::Result<()> {
        self.parent()
            .map_or(Ok(()), |parent| parent.open_directory()?.sync_all())
    }
}
