//! The operations that the planner takes as input, and their replies. The time and the caller's ids are always passed
//! in, and never read from the machine.

use crate::log::admission::Inadmissible;
use crate::meta::class::Class;
use crate::meta::key::Key;
use crate::meta::recordings::{Reason, Version};
use crate::types::{Ino, Time};
use bytes::Bytes;

/// The process that requests an operation. The kernel has checked its permissions (`default_permissions`). These fields
/// only determine owners, set-id bits and modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller {
    pub uid: u32,
    pub gid: u32,
    /// The permission bits to clear in a new inode. They are ignored if its directory has a default ACL.
    pub umask: u32,
}

/// An operation that may change the file system. If it finds nothing to change, it yields a reply and no effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Creates an inode with a name. Fails with `Exists` if the name is taken.
    ///
    /// `mode` includes the type bits, and `target` is the target of a symbolic link. `class` is the class that the
    /// configuration assigns to a directory at this path; with `None` the class is inherited.
    Create {
        parent: Ino,
        name: Bytes,
        mode: u32,
        rdev: u32,
        target: Bytes,
        class: Option<Class>,
        caller: Caller,
    },
    /// Creates a file without a name (O_TMPFILE), which inherits from `parent` like any new file. It is removed when it
    /// is no longer open, unless it has been linked by then.
    CreateUnnamed {
        parent: Ino,
        mode: u32,
        caller: Caller,
    },
    /// Creates a hard link. The kernel allows this for an inode without a name only if it has never had one.
    Link {
        ino: Ino,
        parent: Ino,
        name: Bytes,
    },
    Unlink {
        parent: Ino,
        name: Bytes,
        caller: Caller,
    },
    Rmdir {
        parent: Ino,
        name: Bytes,
        caller: Caller,
    },
    Rename {
        from: Ino,
        from_name: Bytes,
        to: Ino,
        to_name: Bytes,
        how: Rename,
        caller: Caller,
    },
    SetAttr {
        ino: Ino,
        set: SetAttr,
    },
    /// Writes at most `MAX_WRITE` bytes. The kernel chooses the offset even for O_APPEND, which is safe because only
    /// the active node's kernel writes. `clear_setid` is true if the writer lacks CAP_FSETID (FUSE_WRITE_KILL_SUIDGID).
    Write {
        ino: Ino,
        offset: u64,
        data: Bytes,
        clear_setid: bool,
    },
    Fallocate {
        ino: Ino,
        offset: u64,
        len: u64,
        how: Fallocate,
        clear_setid: bool,
    },
    SetXattr {
        ino: Ino,
        name: Bytes,
        value: Bytes,
        how: SetXattr,
        caller: Caller,
    },
    RemoveXattr {
        ino: Ino,
        name: Bytes,
    },
    /// Assigns a class manually. With `None`, the inode gets the class of its directory again.
    SetClass {
        ino: Ino,
        class: Option<Class>,
    },
    /// Stores a file's hash, if its class uses seals and it still has the size and ctime that it had when it was
    /// hashed.
    Seal {
        ino: Ino,
        size: u64,
        ctime: Time,
        hash: [u8; 32],
    },
    /// Permanently removes an inode that has no name and is no longer open.
    Reap {
        ino: Ino,
    },
    /// Performs all of these steps in one log entry, or none of them.
    Steps(Vec<Step>),
}

/// A part of `Op::Steps`. A condition that does not hold refuses the whole operation with `Invalid`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Op(Op),
    /// Requires that the inode still has this ctime.
    Unchanged {
        ino: Ino,
        ctime: Time,
    },
    /// Requires that the name refers to this inode.
    Named {
        parent: Ino,
        name: Bytes,
        ino: Ino,
    },
    /// Puts or deletes a record about recordings.
    Record {
        key: Key,
        value: Option<Bytes>,
    },
    /// Seals the content as it is after the earlier steps.
    Seal {
        ino: Ino,
        hash: [u8; 32],
    },
    /// Gives an inode that has inherited the class `logs` the default class. No timestamp changes.
    LeaveLogs {
        ino: Ino,
    },
    /// Keeps a file as a version. A later step removes its last name.
    Keep {
        ino: Ino,
        reason: Reason,
        path: Bytes,
    },
    /// Gives `copy`, a file without a name that has the content of the file `of`, the new name `part` and the attributes
    /// of that file.
    CopyAside {
        of: Ino,
        copy: Ino,
        parent: Ino,
        part: Bytes,
    },
    /// Gives the named file the new name `part`. `successor`, an empty file without a name, takes over its old name, its
    /// attributes and its birth time.
    MoveAside {
        parent: Ino,
        name: Bytes,
        successor: Ino,
        part: Bytes,
    },
    /// Stops keeping a version, which makes its inode an orphan.
    Release(Version),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rename {
    Replace,
    NoReplace,
    Exchange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetXattr {
    Any,
    Create,
    Replace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fallocate {
    /// Allocates the range, and extends the size to cover it.
    Allocate,
    /// Allocates the range without changing the size.
    KeepSize,
    /// Punches a hole: the range reads as zeros and its space is freed. The size does not change.
    Punch,
    /// Makes the range read as zeros. The size is extended to cover it unless `keep_size` is true.
    Zero { keep_size: bool },
}

/// The attributes that `setattr` changes. A field that is `None` stays as it is. Setting any field updates the ctime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetAttr {
    /// The permission bits, without the file type.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<SetTime>,
    pub mtime: Option<SetTime>,
    /// True if the set-id bits must be cleared: for a chown, or for a truncation by a caller without CAP_FSETID.
    pub clear_setid: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetTime {
    Now,
    To(Time),
}

/// The result of a successful operation. The application receives it once the change has reached the state that the
/// request waits for, such as received or committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The inode as it is after the operation (create, link, setattr).
    Inode(Ino, crate::meta::record::Inode),
    Written(u32),
    /// `orphaned` is the inode that lost its last name in this operation, through unlink, rmdir or a rename over it.
    Done {
        orphaned: Option<Ino>,
    },
    /// The value is false if the file has changed since it was hashed, or if its class no longer uses seals.
    Sealed(bool),
}

/// Why an operation is refused. fuse-mount/src/protocol/errno.rs maps each variant to an errno.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("no such file or directory")]
    NotFound,
    #[error("already exists")]
    Exists,
    #[error("not a directory")]
    NotDirectory,
    #[error("is a directory")]
    IsDirectory,
    #[error("directory not empty")]
    NotEmpty,
    #[error("name or path too long")]
    NameTooLong,
    #[error("invalid argument")]
    Invalid,
    #[error("not permitted")]
    NotPermitted,
    #[error("too many links")]
    TooManyLinks,
    #[error("file too large")]
    TooLarge,
    #[error("no space left")]
    NoSpace,
    #[error("no such attribute")]
    NoAttribute,
    #[error("attribute value too large")]
    AttributeTooLarge,
    #[error("not supported")]
    NotSupported,
    /// A stored record is undecodable or inconsistent. Nothing is changed.
    #[error("corrupt metadata")]
    Damaged,
}

impl From<Inadmissible> for Refusal {
    fn from(why: Inadmissible) -> Self {
        match why {
            Inadmissible::TooLarge => Self::TooLarge,
            Inadmissible::KeyTooLong => Self::NameTooLong,
            Inadmissible::Malformed => Self::Invalid,
        }
    }
}
