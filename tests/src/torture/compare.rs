//! Helpers that compare actual results with expected ones.

use rustix::io::Errno;

use super::failure::{Failure, failure, wrong};

/// Returns true if each byte of `found` has its old or its new value, and the size is between the old and the new size.
pub(super) fn mixed(before: &[u8], after: &[u8], found: &[u8]) -> bool {
    let sizes = before.len().min(after.len())..=before.len().max(after.len());
    let byte = |of: &[u8], at: usize| of.get(at).copied().unwrap_or(0);
    let fits = |(at, is): (usize, &u8)| *is == byte(before, at) || *is == byte(after, at);
    sizes.contains(&found.len()) && found.iter().enumerate().all(fits)
}

pub(super) fn whole(call: &str, moved: Result<usize, Errno>, len: usize) -> Result<(), Failure> {
    match moved {
        Ok(moved) if moved == len => Ok(()),
        // A short count means that a later part of the request failed. Only another call would return the errno.
        Ok(_) => Err(Failure::Lost(Errno::IO)),
        Err(errno) => Err(failure(call, errno)),
    }
}

pub(super) fn same(what: &str, at: usize, expected: &[u8], found: &[u8]) -> Result<(), Failure> {
    if expected == found {
        return Ok(());
    }
    let differ = (0..expected.len().min(found.len())).filter(|at| expected[*at] != found[*at]);
    let (count, first, last) = (
        differ.clone().count(),
        differ.clone().next(),
        differ.clone().next_back(),
    );
    wrong!(
        "{what} at {at}: got {} bytes, expected {}; {count} differ, the first at {first:?}, the last at {last:?}",
        found.len(),
        expected.len()
    );
}
