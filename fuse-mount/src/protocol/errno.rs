//! Maps failures to the errno that an application sees.
//!
//! `EIO` after a change means that the outcome is unknown: the change may or may not have been made. `EAGAIN` means
//! that nothing was done, because this node is not the active one.

use fuser::Errno;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::plan::op::Refusal;

/// A standby's mount returns this for every name except that of its notice file.
pub(crate) const NOT_ACTIVE_HERE: Errno = Errno::EAGAIN;
/// A standby's mount returns this for a change to its root or its notice file.
pub(crate) const READ_ONLY: Errno = Errno::EROFS;
pub(crate) const NO_SUCH_NAME: Errno = Errno::ENOENT;
/// The kernel stops asking and does the operation its own way, or refuses it.
pub(crate) const LEFT_TO_KERNEL: Errno = Errno::ENOSYS;
/// The kernel resolves the path again and repeats the operation.
pub(crate) const LOOK_UP_AGAIN: Errno = Errno::ESTALE;
pub(crate) const NO_IOCTL: Errno = Errno::ENOTTY;
/// The value of an extended attribute, or the list of them, is larger than the caller's buffer.
pub(crate) const BUFFER_TOO_SMALL: Errno = Errno::ERANGE;
/// A seek found nothing before the end of the file, or began past the end.
pub(crate) const NOTHING_FURTHER: Errno = Errno::ENXIO;

pub(crate) fn of(failure: Failure) -> Errno {
    match failure {
        Failure::Refused(refusal) => of_refusal(refusal),
        Failure::NotActive => NOT_ACTIVE_HERE,
        Failure::Deadline | Failure::Lost | Failure::Unreadable | Failure::Corrupt => Errno::EIO,
    }
}

fn of_refusal(refusal: Refusal) -> Errno {
    match refusal {
        Refusal::NotFound => NO_SUCH_NAME,
        Refusal::Exists => Errno::EEXIST,
        Refusal::NotDirectory => Errno::ENOTDIR,
        Refusal::IsDirectory => Errno::EISDIR,
        Refusal::NotEmpty => Errno::ENOTEMPTY,
        Refusal::NameTooLong => Errno::ENAMETOOLONG,
        Refusal::Invalid => Errno::EINVAL,
        Refusal::NotPermitted => Errno::EPERM,
        Refusal::TooManyLinks => Errno::EMLINK,
        Refusal::TooLarge => Errno::EFBIG,
        Refusal::NoSpace => Errno::ENOSPC,
        Refusal::NoAttribute => Errno::ENODATA,
        Refusal::AttributeTooLarge => Errno::E2BIG,
        Refusal::NotSupported => Errno::EOPNOTSUPP,
        Refusal::Damaged => Errno::EIO,
    }
}
