//! Decides whether the reads and writes of an open file use the kernel's page cache.
//!
//! A cached write that begins or ends inside a page leaves a page of which the kernel knows only a part. The kernel
//! sends each such page as a separate request, one after the other, so most writes of a recorder take two requests. A
//! write that bypasses the cache takes one.

use crate::linux::{self, Version};
use fuser::{FileHandle, FopenFlags};
use holdfast_storage::meta::class::{Class, Close};

/// From this Linux version on, a file whose writes bypass the cache can still be mapped.
const MAY_BYPASS: Version = [6, 8, 0];
/// From this version on, such a write also invalidates the pages that were read while it was in progress. Otherwise the
/// cache could keep a last page that ends in zeros where the file goes on. The FUSE protocol does not announce this.
const COHERENT: Version = [6, 18, 3];
/// These versions invalidate the wrong pages if the write is an append.
const INCOHERENT: std::ops::Range<Version> = [7, 2, 0]..[7, 2, 6];
/// Makes the mount treat the page cache as it must on an older kernel, for tests and benchmarks.
const ASSUME: &str = "HOLDFAST_ASSUME_LINUX";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CacheMode {
    Cached,
    /// The mount bypasses the cache for small sequential writes, in the classes that expect them. Either all handles of
    /// a file bypass the cache or none does, because a cached reader could see the end of a write in progress as zeros.
    Bypass,
    /// The program itself asked for `O_DIRECT`.
    Direct,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CachePolicy {
    may_bypass: bool,
    is_coherent: bool,
}

impl CachePolicy {
    /// Returns the policy for this machine's kernel.
    pub(crate) fn for_running_kernel() -> Self {
        let assumed = std::env::var(ASSUME).map(|release| linux::version(&release));
        let (running, assumed) = (Self::on(linux::running()), Self::on(assumed.unwrap_or([u32::MAX; 3])));
        Self {
            may_bypass: running.may_bypass && assumed.may_bypass,
            is_coherent: running.is_coherent && assumed.is_coherent,
        }
    }

    fn on(version: Version) -> Self {
        Self {
            may_bypass: version >= MAY_BYPASS,
            is_coherent: version >= COHERENT && !INCOHERENT.contains(&version),
        }
    }

    /// Adapts to a kernel that cannot map a file whose I/O bypasses the cache.
    pub(crate) fn forbid_bypass(&mut self) {
        self.may_bypass = false;
    }

    /// Returns true if the mount itself must invalidate the pages under a write through this handle.
    pub(crate) fn must_invalidate(self, handle: Handle) -> bool {
        handle.mode == CacheMode::Bypass && !self.is_coherent
    }

    /// Returns the best mode for this file. It calls `class` only if the class matters.
    pub(crate) fn mode(self, flags: i32, class: impl FnOnce() -> Option<Class>) -> CacheMode {
        let only_written = flags & libc::O_ACCMODE == libc::O_WRONLY;
        if flags & libc::O_DIRECT != 0 {
            CacheMode::Direct
        } else if self.may_bypass && only_written && class().is_some_and(is_streamed) {
            CacheMode::Bypass
        } else {
            CacheMode::Cached
        }
    }

    /// Returns the flags for the reply to an open. Cached pages stay valid across opens, because files change only
    /// through this mount. A mapping may also hold the only copy of some bytes.
    pub(crate) fn flags(self, handle: Handle) -> FopenFlags {
        match handle.mode {
            CacheMode::Cached => FopenFlags::FOPEN_KEEP_CACHE,
            // `FOPEN_DIRECT_IO` would make shared mappings fail. The kernel honors `O_DIRECT` without it.
            CacheMode::Direct if !self.may_bypass => FopenFlags::FOPEN_KEEP_CACHE,
            CacheMode::Bypass | CacheMode::Direct if !self.is_coherent => FopenFlags::FOPEN_DIRECT_IO,
            CacheMode::Bypass | CacheMode::Direct => FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_KEEP_CACHE,
        }
    }
}

/// Returns true if a write-only file is probably written in order, in small pieces, and not read soon.
///
/// Appends in `default` must stay cached. Every later open of the file would bypass the cache too, and its writes could
/// then be overwritten by the write-back of a shared mapping.
fn is_streamed(class: Class) -> bool {
    matches!(class, Class::Recordings | Class::Logs)
}

/// Returns true if `close` needs no flush request, which would cost the program a round trip. Only a read-write
/// descriptor can have a mapping that the kernel writes back at the close.
pub(crate) fn can_skip_flush(flags: i32, class: impl FnOnce() -> Option<Class>) -> bool {
    match flags & libc::O_ACCMODE {
        libc::O_RDONLY => true,
        libc::O_WRONLY => class().is_some_and(|class| class.profile().close == Close::Nothing),
        _ => false,
    }
}

/// The whole state of one open file. It is encoded in the file handle, which the kernel passes back at the close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) access: Access,
    pub(crate) mode: CacheMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
    /// Only this access allows a shared, writable mapping.
    ReadWrite,
}

impl Access {
    pub(crate) fn of(flags: i32) -> Self {
        match flags & libc::O_ACCMODE {
            libc::O_RDONLY => Self::Read,
            libc::O_WRONLY => Self::Write,
            _ => Self::ReadWrite,
        }
    }

    pub(crate) fn writes(self) -> bool {
        self != Self::Read
    }
}

impl Handle {
    pub(crate) fn number(self) -> FileHandle {
        FileHandle(self.access as u64 | (self.mode as u64) << 2)
    }

    pub(crate) fn of(number: FileHandle) -> Self {
        Self {
            access: match number.0 & 3 {
                0 => Access::Read,
                1 => Access::Write,
                _ => Access::ReadWrite,
            },
            mode: match number.0 >> 2 {
                0 => CacheMode::Cached,
                1 => CacheMode::Bypass,
                _ => CacheMode::Direct,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{O_APPEND, O_CREAT, O_DIRECT, O_RDONLY, O_RDWR, O_WRONLY};

    #[test]
    fn only_streamed_files_bypass_the_cache() {
        let mode = |release, flags, class| CachePolicy::on(linux::version(release)).mode(flags, || Some(class));
        let new = "6.18.44-cloud-amd64";
        assert_eq!(mode("6.18.3", O_WRONLY | O_APPEND, Class::Logs), CacheMode::Bypass);
        assert_eq!(
            mode("7.0-rc1", O_WRONLY | O_CREAT, Class::Recordings),
            CacheMode::Bypass
        );
        assert_eq!(mode(new, O_WRONLY, Class::Logs), CacheMode::Bypass);
        assert_eq!(mode("7.2.6", O_WRONLY | O_APPEND, Class::Logs), CacheMode::Bypass);
        for class in [Class::Default, Class::Database, Class::Prompts, Class::Durable] {
            assert_eq!(mode(new, O_WRONLY | O_APPEND, class), CacheMode::Cached, "{class:?}");
        }
        assert_eq!(mode(new, O_RDWR | O_APPEND, Class::Recordings), CacheMode::Cached);
        assert_eq!(mode(new, O_RDONLY, Class::Recordings), CacheMode::Cached);
        for old in ["6.7.12", "6.1.0-9-amd64", "odd"] {
            assert_eq!(
                mode(old, O_WRONLY | O_APPEND, Class::Recordings),
                CacheMode::Cached,
                "{old}"
            );
        }
        let must_invalidate = |release| {
            let (access, mode) = (Access::Write, mode(release, O_WRONLY, Class::Recordings));
            CachePolicy::on(linux::version(release)).must_invalidate(Handle { access, mode })
        };
        assert!(
            ["7.2", "7.2.5", "6.18.2", "6.8.0-51-generic"]
                .into_iter()
                .all(must_invalidate)
        );
        assert!(!["7.2.6", "6.18.3", "6.1"].into_iter().any(must_invalidate));
        assert_eq!(mode("6.1", O_RDWR | O_DIRECT, Class::Default), CacheMode::Direct);
    }

    #[test]
    fn a_kernel_that_cannot_map_direct_files_is_never_asked_to_bypass_the_cache() {
        let mut policy = CachePolicy::on(COHERENT);
        policy.forbid_bypass();
        for flags in [O_WRONLY, O_RDWR | O_DIRECT] {
            let (access, mode) = (Access::of(flags), policy.mode(flags, || Some(Class::Recordings)));
            assert_eq!(policy.flags(Handle { access, mode }), FopenFlags::FOPEN_KEEP_CACHE);
        }
    }

    #[test]
    fn a_flush_is_requested_only_if_close_may_have_to_wait() {
        let quiet = |flags, class| can_skip_flush(flags, || Some(class));
        assert!(quiet(O_RDONLY, Class::Recordings) && quiet(O_WRONLY | O_CREAT, Class::Default));
        assert!(!quiet(O_WRONLY, Class::Recordings) && !quiet(O_WRONLY, Class::Prompts));
        assert!(!quiet(O_RDWR, Class::Default), "it may have been mapped");
        assert!(!can_skip_flush(O_WRONLY, || None));
    }

    #[test]
    fn a_handle_comes_back_as_it_was() {
        for mode in [CacheMode::Cached, CacheMode::Bypass, CacheMode::Direct] {
            for access in [O_RDONLY, O_WRONLY, O_RDWR].map(Access::of) {
                let handle = Handle { access, mode };
                assert_eq!(Handle::of(handle.number()), handle);
            }
        }
    }
}
