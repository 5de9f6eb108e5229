//! Shortens a line of a program's output for status.

use holdfast_config::redact::scrub_patterns;
use holdfast_system::escape::escape;

/// Only this much of a line is searched for secrets, which bounds the time that the search takes.
const SEARCHED_BYTES: usize = 4096;

/// Returns the escaped beginning of the line, without what has the form of a secret.
pub(super) fn excerpt(line: &[u8], bytes_max: usize) -> String {
    // Redact before cutting, because a part of a secret no longer has its form.
    let mut text = scrub_patterns(&escape(&line[..line.len().min(SEARCHED_BYTES)]));
    let end = (0..=bytes_max).rfind(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cut_leaves_no_part_of_a_password() {
        assert_eq!(excerpt(b"at db://pbx:hunter2@host", 18), "at db://[redacted]");
        assert_eq!(excerpt("aü".as_bytes(), 2), "a");
        assert_eq!(excerpt(b"short", 200), "short");
    }
}
