//! The limit on the holes of a recording. A file with terabytes of holes costs nothing to create, but hashing or
//! uploading it would take days and fill the archive with zeros.

/// A file up to this size is read whatever its holes.
const SIZE_MAX: u64 = 1 << 30;
/// A larger file may be this many times as long as the space that it takes. That leaves room for a disk that compresses.
const EXPANSION_MAX: u64 = 20;

/// Returns true if a file of `size` bytes is too sparse to be sealed, repaired or archived. `taken` returns the space
/// that it takes on the disk, and is called only for a large file.
pub fn is_too_sparse<E>(size: u64, taken: impl FnOnce() -> Result<u64, E>) -> Result<bool, E> {
    Ok(size > SIZE_MAX && taken()? < size / EXPANSION_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_file_that_is_nearly_all_holes_is_refused() {
        let is_refused = |size, taken| is_too_sparse(size, || Ok::<_, ()>(taken)).unwrap();
        assert!(is_refused(8 << 40, 4096) && is_refused(SIZE_MAX + 1, 4096));
        assert!(!is_refused(SIZE_MAX, 0) && !is_refused(8 << 30, 1 << 30));
    }
}
