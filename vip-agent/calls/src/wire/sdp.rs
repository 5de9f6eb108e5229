//! The few lines of a session description (RFC 8866) that matter here. It may be one part of a larger body.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Media {
    /// One stream of audio on plain RTP.
    Audio,
    Encrypted,
    /// Video, fax, or several streams.
    Other,
}

const ONE_WAY: [&str; 3] = ["a=sendonly", "a=recvonly", "a=inactive"];

fn lines(body: &[u8]) -> impl Iterator<Item = &str> {
    let lines = body.split(|byte| *byte == b'\n');
    lines.filter_map(|line| str::from_utf8(line.trim_ascii_end()).ok())
}

/// Returns the value of the first line with this prefix, such as `o=`.
pub(crate) fn value<'a>(body: &'a [u8], prefix: &str) -> Option<&'a str> {
    lines(body).find_map(|line| line.strip_prefix(prefix))
}

/// Returns `None` if the body describes no session.
pub(crate) fn media(body: &[u8]) -> Option<Media> {
    let mut streams = lines(body).filter_map(|line| line.strip_prefix("m="));
    let first = streams.next()?;
    Some(if first.contains("SAVP") || value(body, "a=crypto:").is_some() {
        Media::Encrypted
    } else if first.starts_with("audio ") && streams.next().is_none() {
        Media::Audio
    } else {
        Media::Other
    })
}

pub(crate) fn is_on_hold(body: &[u8]) -> bool {
    lines(body).any(|line| ONE_WAY.contains(&line) || line == "c=IN IP4 0.0.0.0")
}

/// Returns the body with each line that has one of these prefixes replaced.
fn replaced(body: &[u8], prefixes: &[&str], with: &str) -> Vec<u8> {
    let new = format!("{with}\r\n");
    let lines = body.split_inclusive(|byte| *byte == b'\n');
    let is_replaced = |line: &[u8]| prefixes.iter().any(|prefix| line.starts_with(prefix.as_bytes()));
    Vec::from_iter(lines.map(|line| if is_replaced(line) { new.as_bytes() } else { line })).concat()
}

pub(crate) fn without_hold(body: &[u8]) -> Vec<u8> {
    replaced(body, &ONE_WAY, "a=sendrecv")
}

/// Returns the version in the value of an `o=` line.
pub(crate) fn version(origin: &str) -> Option<u64> {
    origin.split(' ').nth(2)?.parse().ok()
}

/// Returns the body with this origin, whose version is replaced.
pub(crate) fn with_origin(body: &[u8], origin: &str, version: u64) -> Vec<u8> {
    let version = version.to_string();
    let words = origin.split(' ').enumerate();
    let words = Vec::from_iter(words.map(|(position, word)| if position == 2 { &version } else { word }));
    replaced(body, &["o="], &format!("o={}", words.join(" ")))
}
