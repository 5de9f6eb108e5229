//! An in-memory model of the file system's names, links, contents and attributes. It is built from the clients'
//! requests, independently of the planner's effects.

use bytes::Bytes;
use holdfast_storage::meta::class::{Class, Wait};
use holdfast_storage::types::Ino;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One sequenced operation of a client. The planner chooses the numbers of new inodes.
#[derive(Clone, Debug)]
pub enum Change {
    Create {
        dir: Ino,
        name: Bytes,
        ino: Ino,
        class: Option<Class>,
        directory: bool,
    },
    /// Creates a file without a name, as `O_TMPFILE` does.
    CreateUnnamed {
        dir: Ino,
        ino: Ino,
    },
    Write {
        ino: Ino,
        offset: u64,
        data: Bytes,
    },
    SetMode {
        ino: Ino,
        mode: u32,
    },
    SetSize {
        ino: Ino,
        size: u64,
    },
    /// A `fallocate` call. If `zeroes` is true, the range reads as zeros afterwards. If `extends` is true, the file
    /// grows to the end of the range.
    Range {
        ino: Ino,
        offset: u64,
        len: u64,
        zeroes: bool,
        extends: bool,
    },
    /// Sets an extended attribute, or removes it if `value` is `None`.
    SetXattr {
        ino: Ino,
        name: Bytes,
        value: Option<Bytes>,
    },
    Link {
        ino: Ino,
        dir: Ino,
        name: Bytes,
    },
    Rename {
        from: (Ino, Bytes),
        to: (Ino, Bytes),
        replaces: bool,
    },
    Exchange {
        one: (Ino, Bytes),
        other: (Ino, Bytes),
    },
    /// Removes the name of a file or of a directory.
    Unlink {
        dir: Ino,
        name: Bytes,
    },
    Reap {
        ino: Ino,
    },
}

impl Change {
    /// Returns the file whose contents this operation changes, if any.
    pub fn writes(&self) -> Option<Ino> {
        match self {
            Self::Write { ino, .. } | Self::SetSize { ino, .. } | Self::Range { ino, .. } => Some(*ino),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Files {
    pub names: BTreeMap<(Ino, Bytes), Ino>,
    /// The contents of all files, including those without a name.
    pub files: BTreeMap<Ino, Arc<Vec<u8>>>,
    /// The class of the root and of each directory that has a name.
    pub directories: BTreeMap<Ino, Class>,
    pub(super) classes: BTreeMap<Ino, Class>,
    pub attributes: BTreeMap<Ino, BTreeMap<Bytes, Bytes>>,
    /// The modes of the files on which chmod was called.
    pub modes: BTreeMap<Ino, u32>,
    /// The inodes that have no name and have not been reaped yet.
    pub orphans: BTreeSet<Ino>,
}

impl Files {
    pub fn new() -> Self {
        let mut files = Self::default();
        files.directories.insert(Ino::ROOT, Class::Default);
        files
    }

    /// Returns the earliest state in which a change to these inodes may be acknowledged. If their classes differ or are
    /// unknown, the weakest requirement applies.
    pub fn wait_for(&self, inos: &[Ino]) -> Wait {
        let of = |ino: &Ino| {
            let class = self.classes.get(ino).or_else(|| self.directories.get(ino));
            class.map_or(Wait::Sequenced, |class| class.profile().write)
        };
        inos.iter().map(of).min().unwrap_or(Wait::Sequenced)
    }

    pub fn apply(&mut self, change: &Change) {
        match change {
            Change::Create {
                dir,
                name,
                ino,
                class,
                directory,
            } => {
                let class = class.unwrap_or(self.directories.get(dir).copied().unwrap_or_default());
                self.names.insert((*dir, name.clone()), *ino);
                if *directory {
                    self.directories.insert(*ino, class);
                } else {
                    self.files.insert(*ino, Arc::default());
                    self.classes.insert(*ino, class);
                }
            }
            Change::Write { ino, offset, data } => self.bytes(*ino, |bytes| {
                let (at, end) = (*offset as usize, *offset as usize + data.len());
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[at..end].copy_from_slice(data);
            }),
            Change::SetSize { ino, size } => self.bytes(*ino, |bytes| bytes.resize(*size as usize, 0)),
            Change::Range {
                ino,
                offset,
                len,
                zeroes,
                extends,
            } => self.bytes(*ino, |bytes| {
                let (at, end) = (*offset as usize, (*offset + *len) as usize);
                if *extends && bytes.len() < end {
                    bytes.resize(end, 0);
                }
                let size = bytes.len();
                if *zeroes {
                    bytes[at.min(size)..end.min(size)].fill(0);
                }
            }),
            Change::SetXattr { ino, name, value } => {
                let all = self.attributes.entry(*ino).or_default();
                match value {
                    Some(value) => all.insert(name.clone(), value.clone()),
                    None => all.remove(name),
                };
            }
            Change::SetMode { ino, mode } => drop(self.modes.insert(*ino, *mode)),
            Change::CreateUnnamed { dir, ino } => {
                let class = self.directories.get(dir).copied().unwrap_or_default();
                self.files.insert(*ino, Arc::default());
                self.classes.insert(*ino, class);
                self.orphans.insert(*ino);
            }
            Change::Link { ino, dir, name } => {
                self.orphans.remove(ino);
                self.names.insert((*dir, name.clone()), *ino);
            }
            Change::Rename { from, to, .. } => {
                if let Some(ino) = self.names.remove(from) {
                    let replaced = self.names.insert(to.clone(), ino);
                    self.lost_name(replaced);
                }
            }
            Change::Exchange { one, other } => {
                if let (Some(first), Some(second)) = (self.names.remove(one), self.names.remove(other)) {
                    self.names.insert(one.clone(), second);
                    self.names.insert(other.clone(), first);
                }
            }
            Change::Unlink { dir, name } => {
                let ino = self.names.remove(&(*dir, name.clone()));
                self.lost_name(ino);
            }
            Change::Reap { ino } => {
                self.orphans.remove(ino);
                self.files.remove(ino);
                self.classes.remove(ino);
                self.attributes.remove(ino);
                self.modes.remove(ino);
            }
        }
    }

    pub fn links(&self, ino: Ino) -> usize {
        self.names.values().filter(|named| **named == ino).count()
    }

    fn lost_name(&mut self, ino: Option<Ino>) {
        if let Some(ino) = ino.filter(|ino| self.links(*ino) == 0) {
            self.directories.remove(&ino);
            self.orphans.insert(ino);
        }
    }

    fn bytes(&mut self, ino: Ino, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(bytes) = self.files.get_mut(&ino) {
            change(Arc::make_mut(bytes));
        }
    }
}
