//! Finds the absolute paths in a script or a file of settings, without knowing its format.
//!
//! The kernel reports only the files that a program has opened, and not the links that led there. The text supplies
//! those links, and the files that no call has needed yet. Most results do not exist, so the caller must check.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A larger file is not read.
pub const TEXT_BYTES_MAX: u64 = 4 << 20;
/// The limit on the files of settings that are read.
pub const FILES_MAX: usize = 5000;
const PATH_BYTES_MAX: usize = 1024;
/// These end a path in Asterisk's dialplan, in XML and in shell scripts.
const SEPARATORS: [char; 16] = [
    '=', ',', '(', ')', '"', '\'', '|', '&', '<', '>', ':', ';', '`', '[', ']', '\t',
];
/// These begin a line with `#`, and are no comments.
const DIRECTIVES: [&str; 4] = ["#!", "#exec", "#include", "#tryinclude"];

/// Returns true for a directory that holds settings or scripts by its name, such as /etc/pbx or /var/lib/pbx/agi-bin.
pub fn has_settings(directory: &Path) -> bool {
    directory
        .iter()
        .any(|name| ["agi-bin", "conf", "etc", "scripts"].iter().any(|known| name == *known))
}

/// Returns the paths outside comments. A path may have spaces or be followed by arguments, so both readings are
/// returned. Binary files, certificates and keys name nothing.
pub fn in_text(contents: &[u8]) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    let text = String::from_utf8_lossy(contents);
    if contents.contains(&0) || text.starts_with("-----BEGIN ") {
        return paths;
    }
    let text = without_blocks(&without_blocks(&text, "<!--", "-->"), ";--", "--;");
    for line in text.lines().filter_map(without_comment) {
        for piece in line.split(SEPARATORS) {
            let from_first_path = piece.find(" /").map(|at| &piece[at..]);
            let candidates = piece.split(' ').chain([piece]).chain(from_first_path);
            paths.extend(
                candidates
                    .map(str::trim)
                    .filter(|text| is_path(text))
                    .map(PathBuf::from),
            );
        }
    }
    paths
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && !text.starts_with("//") && (2..=PATH_BYTES_MAX).contains(&text.len())
}

/// Removes the comments that span lines. A beginning that is followed by another dash is a ruler.
fn without_blocks(text: &str, begin: &str, end: &str) -> String {
    let mut kept = String::new();
    let mut rest = text;
    while let Some((before, inside)) = rest.split_once(begin) {
        kept += before;
        if inside.starts_with('-') {
            kept += begin;
            rest = inside;
        } else {
            rest = inside.split_once(end).unwrap_or_default().1;
        }
    }
    kept + rest
}

fn without_comment(line: &str) -> Option<&str> {
    let line = line.trim_start_matches('\u{feff}').trim();
    let directive = DIRECTIVES.iter().find_map(|directive| line.strip_prefix(directive));
    let is_comment = ["#", ";", "//", "/*", "--", "*"]
        .iter()
        .any(|mark| line.starts_with(mark));
    let line = directive.or((!is_comment).then_some(line))?;
    let ends = [" ;", "\t;", " #", "\t#"].iter().filter_map(|mark| line.find(mark));
    Some(&line[..ends.min().unwrap_or(line.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_found_in_any_format_but_not_in_comments() {
        let text = b"\xef\xbb\xbf#!/usr/bin/php -q\r
            ;------ a ruler is no block
            #tryinclude \"/site/*.conf\"
            priv_key_file = /keys/my key ; /old/1\r
            ;-- /old/2
            cert_file=/old/3 --;
            # /old/4 ge\xe4ndert
            same => n,System(/bin/notify ${X}/old/5 /data/list)
            same => n,Playback(beep&/prompts/\xe4\xbd\xa0\xe5\xa5\xbd)
            <action data='/scripts/a.lua'/><!-- <action data=\"/old/6\"/> -->
            url = https://old/7";
        let found = in_text(text);
        for expected in [
            "/usr/bin/php",
            "/site/*.conf",
            "/keys/my key",
            "/bin/notify",
            "/data/list",
            "/prompts/你好",
            "/scripts/a.lua",
        ] {
            assert!(found.contains(Path::new(expected)), "{expected}: {found:?}");
        }
        assert!(!found.iter().any(|path| path.starts_with("/old")), "{found:?}");
        assert!(in_text(b"\x7fELF\0 /etc/passwd").is_empty());
    }
}
