//! The two ways in which an operation can fail: a failover leaves its outcome unknown, or its result is wrong.

use rustix::io::Errno;

#[derive(Debug)]
pub(super) enum Failure {
    /// The node stopped being active, or the request timed out. `docs/internals/semantics.md` describes what each errno
    /// means for the outcome.
    Lost(Errno),
    /// The file system returned a result that must never occur.
    Wrong(String),
}

const LOST: &[Errno] = &[
    Errno::IO,
    Errno::AGAIN,
    Errno::NOTCONN,
    Errno::CONNABORTED,
    // A mapped page can no longer be read.
    Errno::FAULT,
];

/// Classifies an unexpected errno from `call`. It is `Lost` if a failover can cause it, and `Wrong` otherwise.
pub(super) fn failure(call: &str, errno: Errno) -> Failure {
    if LOST.contains(&errno) {
        Failure::Lost(errno)
    } else {
        Failure::Wrong(format!("{call} returns {errno}"))
    }
}

macro_rules! wrong {
    ($($text:tt)*) => {
        return Err(self::Failure::Wrong(format!($($text)*)))
    };
}
pub(super) use wrong;
