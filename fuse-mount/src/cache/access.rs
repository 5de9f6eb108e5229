//! The access mode of an open file, and the flags in the reply to its open.

use fuser::{FileHandle, FopenFlags};
use holdfast_storage::meta::class::{Class, Close};

/// The whole state of one open file. It is encoded in the file handle, which the kernel passes back at the close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read = 0,
    Write = 1,
    /// Only this access allows a shared, writable mapping.
    ReadWrite = 2,
}

impl Access {
    pub(crate) fn from_flags(flags: i32) -> Self {
        match flags & libc::O_ACCMODE {
            libc::O_RDONLY => Self::Read,
            libc::O_WRONLY => Self::Write,
            _ => Self::ReadWrite,
        }
    }

    pub(crate) fn from_handle(handle: FileHandle) -> Self {
        match handle.0 {
            0 => Self::Read,
            1 => Self::Write,
            _ => Self::ReadWrite,
        }
    }

    pub(crate) fn to_handle(self) -> FileHandle {
        FileHandle(self as u64)
    }

    pub(crate) fn writes(self) -> bool {
        self != Self::Read
    }

    /// Returns the flags for the reply to an open. It calls `class` only if the class matters.
    ///
    /// Cached pages stay valid across opens, because a file changes only through this kernel, or through the daemon,
    /// which then invalidates the pages. A mapping may also hold the only copy of some bytes.
    ///
    /// `FOPEN_DIRECT_IO` must never be set. With it, the write-back of a shared mapping overwrites acknowledged writes,
    /// and io_uring does not advance the file position. The kernel honors `O_DIRECT` without it. See
    /// `docs/internals/adr/0012-use-the-page-cache.md`.
    pub(crate) fn reply_flags(self, class: impl FnOnce() -> Option<Class>) -> FopenFlags {
        if self.can_skip_flush(class) {
            FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_NOFLUSH
        } else {
            FopenFlags::FOPEN_KEEP_CACHE
        }
    }

    /// Returns true if `close` needs no flush request, which would cost the program a round trip. Only a read-write
    /// descriptor can have a mapping that the kernel writes back at the close.
    fn can_skip_flush(self, class: impl FnOnce() -> Option<Class>) -> bool {
        match self {
            Self::Read => true,
            Self::Write => class().is_some_and(|class| class.profile().close == Close::Nothing),
            Self::ReadWrite => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{O_CREAT, O_RDONLY, O_RDWR, O_WRONLY};

    #[test]
    fn a_flush_is_requested_only_if_close_may_have_to_wait() {
        let quiet = |flags, class| Access::from_flags(flags).can_skip_flush(|| Some(class));
        assert!(quiet(O_RDONLY, Class::Recordings) && quiet(O_WRONLY | O_CREAT, Class::Default));
        assert!(!quiet(O_WRONLY, Class::Recordings) && !quiet(O_WRONLY, Class::Prompts));
        assert!(!quiet(O_RDWR, Class::Default), "it may have been mapped");
        assert!(!Access::Write.can_skip_flush(|| None));
    }

    #[test]
    fn a_handle_comes_back_as_it_was() {
        for access in [Access::Read, Access::Write, Access::ReadWrite] {
            assert_eq!(Access::from_handle(access.to_handle()), access);
        }
    }
}
