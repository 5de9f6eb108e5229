//! Reads text files as editors and shells save them: UTF-8, UTF-16 or Latin-1, with or without a byte order mark, and
//! with any line ending.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use crate::limits::FILE_BYTES_MAX;

const BYTE_ORDER_MARK: char = '\u{feff}';

pub(crate) struct Decoded {
    pub(crate) text: String,
    /// The offsets in `text` of the characters that were not valid in the file's encoding, and were therefore guessed.
    pub(crate) guessed: Vec<usize>,
}

/// Reads a text file of at most [`FILE_BYTES_MAX`] bytes. Bytes that are not UTF-8 are read as Latin-1.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&read_bytes(path)?))
}

/// Reads a PEM file and returns it in the form that every PEM parser accepts.
pub fn read_pem(path: &Path) -> io::Result<String> {
    Ok(decode_pem(&read_bytes(path)?))
}

pub(crate) fn decode_pem(bytes: &[u8]) -> String {
    // Concatenated files have a byte order mark in the middle, and pasted ones may be indented.
    let text = decode(bytes).replace(BYTE_ORDER_MARK, "");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Decodes text as [`read`] does.
pub fn decode(bytes: &[u8]) -> String {
    decode_noting_guesses(bytes).text
}

/// Reads a file of at most [`FILE_BYTES_MAX`] bytes. It also stops at that limit for a pipe or a device.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(FILE_BYTES_MAX as u64 + 1);
    file.read_to_end(&mut bytes)?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(too_large());
    }
    Ok(bytes)
}

pub(crate) fn too_large() -> io::Error {
    let limit = FILE_BYTES_MAX >> 20;
    let message = format!("expected a file of at most {limit} MiB; got one that is too large for this limit");
    io::Error::new(ErrorKind::FileTooLarge, message)
}

pub(crate) fn decode_noting_guesses(bytes: &[u8]) -> Decoded {
    let mut decoded = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=127, 0, 1..=127, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=127, 0, 1..=127, ..] => utf16(bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => return decode_utf8(rest),
        _ => return decode_utf8(bytes),
    };
    convert_bare_returns(&mut decoded.text);
    decoded
}

fn decode_utf8(mut bytes: &[u8]) -> Decoded {
    while let [0xef, 0xbb, 0xbf, rest @ ..] = bytes {
        bytes = rest;
    }
    let (mut text, mut guessed) = (String::with_capacity(bytes.len()), Vec::new());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        for &byte in chunk.invalid() {
            guessed.push(text.len());
            text.push(char::from(byte));
        }
    }
    convert_bare_returns(&mut text);
    Decoded { text, guessed }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Decoded {
    let (mut text, mut guessed) = (String::new(), Vec::new());
    for decoded in char::decode_utf16(bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]))) {
        guessed.extend(decoded.is_err().then_some(text.len()));
        text.push(decoded.unwrap_or(char::REPLACEMENT_CHARACTER));
    }
    Decoded { text, guessed }
}

/// Converts the line endings of a text that has only carriage returns to newlines. Offsets stay the same.
fn convert_bare_returns(text: &mut String) {
    if !text.contains('\n') {
        *text = text.replace('\r', "\n");
    }
}
