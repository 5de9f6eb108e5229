//! A model of a directory tree. It predicts the result of each operation, and what the file system must show
//! afterwards.

use std::collections::BTreeMap;

use rustix::fs::RenameFlags;
use rustix::io::Errno;

/// A path relative to the worker's directory.
pub(super) type Path = Vec<&'static str>;

#[derive(Debug, Clone)]
pub(super) enum Op {
    Create(Path),
    /// Creates a file with `O_TMPFILE` and then links it to the path.
    CreateUnnamed(Path),
    MakeDirectory(Path),
    Symlink(Path),
    Link {
        from: Path,
        to: Path,
    },
    Unlink(Path),
    RemoveDirectory(Path),
    Rename {
        from: Path,
        to: Path,
        how: RenameFlags,
    },
    Mode(Path, u32),
    Owner(Path, u32),
    /// Sets the modification time, in seconds. The model ignores this for a directory, whose time changes with its
    /// entries.
    Time(Path, i64),
    Colour(Path, u8),
    SyncDirectory,
    Look(Path),
    List,
}

impl Op {
    pub(super) fn is_of_names(&self) -> bool {
        match self {
            Self::Create(_)
            | Self::CreateUnnamed(_)
            | Self::MakeDirectory(_)
            | Self::Symlink(_)
            | Self::Link { .. }
            | Self::Unlink(_)
            | Self::RemoveDirectory(_)
            | Self::Rename { .. } => true,
            Self::Mode(..)
            | Self::Owner(..)
            | Self::Time(..)
            | Self::Colour(..)
            | Self::SyncDirectory
            | Self::Look(_)
            | Self::List => false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    File,
    Link,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) given: Given,
    pub(super) children: BTreeMap<&'static str, usize>,
}

/// The attributes of an inode that operations can set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Given {
    pub(super) mode: u32,
    pub(super) owner: u32,
    /// The modification time. In the model, `None` means that the clock set it, so any value matches.
    pub(super) time: Option<i64>,
    /// The value of the extended attribute `user.colour`.
    pub(super) colour: Option<u8>,
}

impl Given {
    pub(super) fn at_first(mode: u32) -> Self {
        Self {
            mode,
            owner: 0,
            time: None,
            colour: None,
        }
    }

    pub(super) fn is(self, found: Self) -> bool {
        let time = self.time.or(found.time);
        Self { time, ..self } == found
    }
}

/// The nodes of the tree by index, with the root at 0. A node that has lost its last name stays here but is
/// unreachable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Tree(pub(super) Vec<Node>);

/// What `stat` and `readdir` show for a name. `N` is a node index in the model, or an inode number on the real file
/// system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shown<N> {
    pub(super) node: N,
    pub(super) kind: Kind,
    pub(super) given: Given,
    pub(super) links: u64,
}

pub(super) type Listing<N> = BTreeMap<String, Shown<N>>;

impl Tree {
    pub(super) fn find(&self, path: &[&'static str]) -> Result<usize, Errno> {
        path.iter().try_fold(0, |at, name| {
            if self.0[at].kind != Kind::Directory {
                // All symbolic links in this test are dangling.
                return Err(if self.0[at].kind == Kind::Link {
                    Errno::NOENT
                } else {
                    Errno::NOTDIR
                });
            }
            self.0[at].children.get(name).copied().ok_or(Errno::NOENT)
        })
    }

    /// Returns the path's parent directory, its last component, and the node with that name if there is one.
    pub(super) fn named(&self, path: &Path) -> Result<(usize, &'static str, Option<usize>), Errno> {
        let (name, above) = path.split_last().expect("a path has a name");
        let directory = self.find(above)?;
        match self.0[directory].kind {
            Kind::Directory => Ok((directory, name, self.0[directory].children.get(name).copied())),
            Kind::Link => Err(Errno::NOENT),
            Kind::File => Err(Errno::NOTDIR),
        }
    }

    pub(super) fn apply(&mut self, op: &Op) -> Result<(), Errno> {
        match op {
            Op::Create(path) | Op::CreateUnnamed(path) => self.make(path, Kind::File, 0o600),
            Op::MakeDirectory(path) => self.make(path, Kind::Directory, 0o700),
            Op::Symlink(path) => self.make(path, Kind::Link, 0o777),
            Op::Link { from, to } => self.link(from, to),
            Op::Unlink(path) => {
                let (directory, name, child) = self.named(path)?;
                match self.0[child.ok_or(Errno::NOENT)?].kind {
                    Kind::Directory => Err(Errno::ISDIR),
                    Kind::File | Kind::Link => {
                        self.0[directory].children.remove(name);
                        Ok(())
                    }
                }
            }
            Op::RemoveDirectory(path) => {
                let (directory, name, child) = self.named(path)?;
                let child = &self.0[child.ok_or(Errno::NOENT)?];
                if child.kind != Kind::Directory {
                    return Err(Errno::NOTDIR);
                }
                if !child.children.is_empty() {
                    return Err(Errno::NOTEMPTY);
                }
                self.0[directory].children.remove(name);
                Ok(())
            }
            Op::Rename { from, to, how } => self.rename(from, to, *how),
            Op::Mode(path, mode) => {
                let number = self.find(path)?;
                // chmod follows the link, which is dangling.
                if self.0[number].kind == Kind::Link {
                    return Err(Errno::NOENT);
                }
                self.0[number].given.mode = *mode;
                Ok(())
            }
            Op::Owner(path, id) => {
                let number = self.find(path)?;
                self.0[number].given.owner = *id;
                Ok(())
            }
            Op::Time(path, seconds) => {
                let number = self.find(path)?;
                if self.0[number].kind != Kind::Directory {
                    self.0[number].given.time = Some(*seconds);
                }
                Ok(())
            }
            Op::Colour(path, colour) => {
                let number = self.find(path)?;
                // Linux allows `user.*` attributes only on regular files and directories.
                if self.0[number].kind == Kind::Link {
                    return Err(Errno::PERM);
                }
                self.0[number].given.colour = Some(*colour);
                Ok(())
            }
            Op::SyncDirectory | Op::Look(_) | Op::List => Ok(()),
        }
    }

    pub(super) fn make(&mut self, path: &Path, kind: Kind, mode: u32) -> Result<(), Errno> {
        let (directory, name, child) = self.named(path)?;
        if child.is_some() {
            return Err(Errno::EXIST);
        }
        let number = self.0.len();
        self.0.push(Node {
            kind,
            given: Given::at_first(mode),
            children: BTreeMap::new(),
        });
        self.0[directory].children.insert(name, number);
        Ok(())
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> Result<(), Errno> {
        let source = self.find(from)?;
        let (directory, name, child) = self.named(to)?;
        if child.is_some() {
            return Err(Errno::EXIST);
        }
        if self.0[source].kind == Kind::Directory {
            return Err(Errno::PERM);
        }
        self.0[directory].children.insert(name, source);
        Ok(())
    }

    /// Renames in the model. The checks are in the same order as in Linux (`do_renameat2`, `vfs_rename`), so that the
    /// errno matches.
    pub(super) fn rename(&mut self, from: &Path, to: &Path, how: RenameFlags) -> Result<(), Errno> {
        let (from_directory, from_name, source) = self.named(from)?;
        let (to_directory, to_name, target) = self.named(to)?;
        let source = source.ok_or(Errno::NOENT)?;
        if how == RenameFlags::NOREPLACE && target.is_some() {
            return Err(Errno::EXIST);
        }
        if how == RenameFlags::EXCHANGE && target.is_none() {
            return Err(Errno::NOENT);
        }
        let exchange = how == RenameFlags::EXCHANGE;
        // A directory cannot move into its own subtree, and the source cannot replace one of its ancestors.
        if self.holds(source, to_directory) {
            return Err(Errno::INVAL);
        }
        if let Some(target) = target
            && self.holds(target, from_directory)
        {
            return Err(if exchange { Errno::INVAL } else { Errno::NOTEMPTY });
        }
        if let Some(target) = target {
            if target == source {
                return Ok(());
            }
            let is_directory = |number: usize| self.0[number].kind == Kind::Directory;
            if !exchange {
                match (is_directory(source), is_directory(target)) {
                    (true, false) => return Err(Errno::NOTDIR),
                    (false, true) => return Err(Errno::ISDIR),
                    (true, true) if !self.0[target].children.is_empty() => return Err(Errno::NOTEMPTY),
                    _ => {}
                }
            }
        }
        self.0[from_directory].children.remove(from_name);
        self.0[to_directory].children.insert(to_name, source);
        if let Some(target) = target.filter(|_| exchange) {
            self.0[from_directory].children.insert(from_name, target);
        }
        Ok(())
    }

    pub(super) fn holds(&self, above: usize, below: usize) -> bool {
        above == below || self.0[above].children.values().any(|child| self.holds(*child, below))
    }

    pub(super) fn listing(&self) -> Listing<usize> {
        let mut names: BTreeMap<usize, u64> = BTreeMap::new();
        let mut out = Listing::new();
        self.list(0, "", &mut out, &mut names);
        for shown in out.values_mut() {
            let node = &self.0[shown.node];
            let below = node
                .children
                .values()
                .filter(|child| self.0[**child].kind == Kind::Directory);
            shown.links = match node.kind {
                Kind::Directory => 2 + below.count() as u64,
                Kind::File | Kind::Link => names[&shown.node],
            };
        }
        out
    }

    pub(super) fn list(&self, at: usize, path: &str, out: &mut Listing<usize>, names: &mut BTreeMap<usize, u64>) {
        for (name, child) in &self.0[at].children {
            let node = &self.0[*child];
            let path = format!("{path}/{name}");
            *names.entry(*child).or_default() += 1;
            let shown = Shown {
                node: *child,
                kind: node.kind,
                given: node.given,
                links: 0,
            };
            self.list(*child, &path, out, names);
            out.insert(path, shown);
        }
    }
}

/// Describes the first difference between the model and the real tree, or returns `None` if there is none. Names of one
/// model node must share one inode number, which must match `known_inodes`. A match updates `known_inodes`.
pub(super) fn difference(
    expected: &Listing<usize>,
    found: &Listing<u64>,
    known_inodes: &mut BTreeMap<usize, u64>,
) -> Option<String> {
    let mut inodes = known_inodes.clone();
    let mut nodes: BTreeMap<u64, usize> = BTreeMap::new();
    for (path, right) in expected {
        let Some(shown) = found.get(path) else {
            return Some(format!("{path} is missing"));
        };
        let known = (
            *inodes.entry(right.node).or_insert(shown.node),
            *nodes.entry(shown.node).or_insert(right.node),
        );
        let same = (shown.kind, shown.links) == (right.kind, right.links) && right.given.is(shown.given);
        if !same || known != (shown.node, right.node) {
            return Some(format!("{path} is {shown:?}; expected {right:?}"));
        }
    }
    if let Some(path) = found.keys().find(|path| !expected.contains_key(*path)) {
        return Some(format!("{path} exists but should not"));
    }
    // Forget the nodes that no longer have a name.
    inodes.retain(|node, _| expected.values().any(|shown| shown.node == *node));
    *known_inodes = inodes;
    None
}
