//! Helpers for runs of zeros. Programs write zeros to allocate space, as PostgreSQL does for each new WAL file. The
//! store detects such writes, so that it does not have to send, log or hash every byte.

use crate::types::MAX_WRITE;
use bytes::Bytes;

static ZEROS: [u8; MAX_WRITE] = [0; MAX_WRITE];

/// Returns `len` zeros without allocating. `len` must be at most `MAX_WRITE`.
pub fn of(len: usize) -> Bytes {
    Bytes::from_static(&ZEROS[..len])
}

/// Returns true if all bytes are zero. It compares the slice with itself shifted by one byte, because slice comparison
/// checks many bytes at a time.
pub fn are_all(bytes: &[u8]) -> bool {
    match bytes {
        [] => true,
        [first, rest @ ..] => *first == 0 && *rest == bytes[..rest.len()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_other_byte_is_found_wherever_it_is() {
        assert!(are_all(&[]) && are_all(&[0]) && !are_all(&[1]) && are_all(&of(5000)));
        for at in [0, 1, 7, 2047, 4998, 4999] {
            let mut bytes = of(5000).to_vec();
            bytes[at] = 1;
            assert!(!are_all(&bytes), "at {at}");
        }
    }
}
