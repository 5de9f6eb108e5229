//! Reads text files: UTF-8, or the encoding that a byte order mark names.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use crate::limits::FILE_BYTES_MAX;

const BYTE_ORDER_MARK: char = '\u{feff}';
pub(crate) const UNDECODABLE: &str = "expected UTF-8 text; got bytes in another encoding. Save the file as UTF-8";

/// Reads a text file of at most [`FILE_BYTES_MAX`] bytes. Bytes that cannot be decoded become U+FFFD, so use
/// [`read_intact`] for a text that is stored again and is not parsed as a configuration.
pub fn read(path: &Path) -> io::Result<String> {
    let text = decode(&read_bytes(path)?);
    check_form(&text).map(|()| text)
}

/// Reads a text file, in which only a line that begins with one of `comment_marks` may have undecodable bytes.
pub fn read_intact(path: &Path, comment_marks: &[char]) -> io::Result<String> {
    let text = read(path)?;
    check_intact(&text, comment_marks).map(|()| text)
}

/// Reads a PEM file and returns it in the form that every PEM parser accepts.
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(normalize_pem(&read(path)?))
}

pub(crate) fn normalize_pem(text: &str) -> String {
    // Concatenated files have a byte order mark in the middle, and pasted ones may be indented.
    let text = text.replace(BYTE_ORDER_MARK, "");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Decodes text without any check. Bytes that cannot be decoded become U+FFFD.
pub fn decode(bytes: &[u8]) -> String {
    encoding_rs::UTF_8.decode(bytes).0.into_owned()
}

/// Refuses the forms that decode without an error, but in which no parser would find the lines.
pub fn check_form(text: &str) -> io::Result<()> {
    let message = if text.bytes().take(2).any(|byte| byte == 0) {
        "expected text; got a NUL byte, as in UTF-16 without a byte order mark. Save the file as UTF-8"
    } else if !text.contains('\n') && text.trim().contains('\r') {
        "expected lines that end in LF or CRLF; got only carriage returns. Save the file with Unix line endings"
    } else {
        return Ok(());
    };
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

pub(crate) fn check_intact(text: &str, comment_marks: &[char]) -> io::Result<()> {
    // A second byte order mark would become an invisible part of a password.
    let is_damaged = |line: &str| line.contains(char::REPLACEMENT_CHARACTER) || line.starts_with(BYTE_ORDER_MARK);
    for (number, line) in (1..).zip(text.lines()) {
        if is_damaged(line) && !line.trim_start().starts_with(comment_marks) {
            let message = format!("line {number}: {UNDECODABLE}");
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
    }
    Ok(())
}

/// Reads a file of at most [`FILE_BYTES_MAX`] bytes. It also stops at that limit for a pipe or a device.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(FILE_BYTES_MAX as u64 + 1);
    file.read_to_end(&mut bytes)?;
    check_size(&bytes).map(|()| bytes)
}

pub(crate) fn check_size(bytes: &[u8]) -> io::Result<()> {
    if bytes.len() <= FILE_BYTES_MAX {
        return Ok(());
    }
    let limit = FILE_BYTES_MAX >> 20;
    let message = format!("expected a file of at most {limit} MiB; got one that is too large for this limit");
    Err(io::Error::new(ErrorKind::FileTooLarge, message))
}
