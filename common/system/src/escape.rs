//! Makes file names and program output safe to show, without losing a byte.
//!
//! Call [`escape`] exactly once, where the bytes become a `String`. The notation is that of `printf '%b'` and of Bash's
//! `$'…'`: `\\`, `\n`, `\r`, `\t`, and `\xNN` for each other byte that is escaped. All other UTF-8 text stays as it is.

use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// Escapes backslashes, control characters and bytes that are not UTF-8. [`unescape`] is the inverse.
pub fn escape(bytes: impl AsRef<[u8]>) -> String {
    escape_where(bytes.as_ref(), |c| c == '\\' || is_control(c))
}

/// [`escape`] for a path or a file name.
pub fn path(path: impl AsRef<Path>) -> String {
    escape(path.as_ref().as_os_str().as_bytes())
}

/// [`escape`] between double quotes. A double quote in the text becomes `\x22`.
pub fn quoted(bytes: impl AsRef<[u8]>) -> String {
    let text = escape_where(bytes.as_ref(), |c| c == '\\' || c == '"' || is_control(c));
    format!("\"{text}\"")
}

/// Escapes control characters only, and so leaves the result of [`escape`] unchanged.
///
/// This is for text that should be escaped already but may not be, such as a message from another node.
pub fn printable(text: &str) -> String {
    escape_where(text.as_bytes(), is_control)
}

/// Returns this program's arguments, each made [`printable`]. A usage error quotes an argument as it is, so the error to
/// show is the one that these cause.
pub fn printable_arguments() -> impl Iterator<Item = String> {
    std::env::args_os().map(|argument| escape_where(argument.as_bytes(), is_control))
}

/// Returns the bytes that [`escape`] was given.
pub fn unescape(text: &str) -> Result<Vec<u8>, InvalidEscape> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some(first) = rest.first() {
        let invalid = InvalidEscape {
            offset: text.len() - rest.len(),
        };
        let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8).ok_or(invalid);
        let (byte, length) = match rest {
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'x', high, low, ..] => ((digit(high)? << 4) | digit(low)?, 4),
            [b'\\', ..] => return Err(invalid),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    Ok(bytes)
}

/// A backslash that starts no escape sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected \\\\, \\n, \\r, \\t or \\xNN at byte {offset}")]
pub struct InvalidEscape {
    /// The position of the backslash, in bytes.
    pub offset: usize,
}

/// True for C0, DEL and C1, for the line and paragraph separators, and for the characters that reorder text.
fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_where(bytes: &[u8], needs_escape: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                _ if !needs_escape(c) => text.push(c),
                '\\' => text.push_str(r"\\"),
                '\n' => text.push_str(r"\n"),
                '\r' => text.push_str(r"\r"),
                '\t' => text.push_str(r"\t"),
                _ => push_hex(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        push_hex(&mut text, chunk.invalid());
    }
    text
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(text, r"\x{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Mixes random bytes and characters with the sequences that an escaper is most likely to confuse.
    fn awkward_bytes() -> impl Strategy<Value = Vec<u8>> {
        let known = [
            "\\",
            "\\x41",
            "\\n",
            "\n",
            "\"",
            "\u{1b}[2J",
            "\u{9b}",
            "\u{202e}",
            "\u{fffd}",
        ];
        let piece = prop_oneof![
            any::<u8>().prop_map(|byte| vec![byte]),
            any::<char>().prop_map(|c| c.to_string().into_bytes()),
            prop::sample::select(known.to_vec()).prop_map(|text| text.as_bytes().to_vec()),
        ];
        prop::collection::vec(piece, 0..24).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn escaping_is_reversible_and_leaves_no_control_character(bytes in awkward_bytes()) {
            let text = escape(&bytes);
            prop_assert!(!text.chars().any(is_control));
            prop_assert_eq!(&printable(&text), &text);
            prop_assert_eq!(unescape(&text), Ok(bytes.clone()));

            let text = quoted(&bytes);
            let inside = &text[1..text.len() - 1];
            prop_assert!(!inside.contains('"'));
            prop_assert_eq!(unescape(inside), Ok(bytes));
        }
    }

    #[test]
    fn ordinary_text_is_unchanged_and_the_rest_is_in_printf_notation() {
        assert_eq!(escape("Müller's 录音 (1).wav"), "Müller's 录音 (1).wav");
        assert_eq!(escape(b"a\nb\t\\\x1b[31m\x7f\xe9"), r"a\nb\t\\\x1b[31m\x7f\xe9");
        assert_eq!(escape("\u{9b}\u{202e}"), r"\xc2\x9b\xe2\x80\xae");
    }

    #[test]
    fn a_stray_backslash_is_refused() {
        for text in [r"ab\", r"ab\q", r"ab\x4", r"ab\x+4"] {
            assert_eq!(unescape(text), Err(InvalidEscape { offset: 2 }));
        }
    }
}
