//! Maps the paths of recordings to the names of objects, and back.

use std::fmt::Write as _;

use bytes::Bytes;

use crate::Hash;

/// The directory of the archive that has the marker and the index. No recording is stored there.
pub(crate) const RESERVED: &str = ".holdfast/";
/// An archive in a directory stores the hash of `NAME` in `NAME.blake3`, in the format of `b3sum`.
pub(crate) const HASH_SUFFIX: &str = ".blake3";
/// The longest component of an object's name. It leaves room in a file name for the hash, `HASH_SUFFIX` and the suffix
/// of an unfinished upload.
const NAME_MAX: usize = 200;
/// The longest path that is used as an object's name. S3 allows 1024 bytes, including the archive's prefix.
const OBJECT_MAX: usize = 800;

pub fn hex(hash: &Hash) -> String {
    blake3::Hash::from_bytes(*hash).to_hex().to_string()
}

/// True if the path is the selected one or lies below it. The empty path selects everything.
pub(crate) fn is_within(path: &[u8], selected: &[u8]) -> bool {
    let rest = path.strip_prefix(selected);
    selected.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
}

/// True if a path that was read from the archive stays below the directory to which it is joined.
pub(crate) fn is_safe_relative_path(path: &[u8]) -> bool {
    !path.contains(&0)
        && path
            .split(|byte| *byte == b'/')
            .all(|part| !matches!(part, b"" | b"." | b".."))
}

/// Returns the path from which an object was uploaded, by reversing `candidates`. The result is not the original path
/// if the name was shortened, or is below `by-hash/`.
pub(crate) fn path_of(name: &str, hash: &Hash) -> Option<Bytes> {
    let name = name.replace(&format!(".{}", &hex(hash)[..16]), "");
    let mut parts = name.split('%');
    let mut path = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        path.push(u8::from_str_radix(code, 16).ok()?);
        path.extend(rest.bytes());
    }
    is_safe_relative_path(&path).then(|| path.into())
}

/// Returns the names under which a content may be stored, in order of preference. A later name is for the case that
/// another content has taken the earlier ones.
///
/// 1. The path itself, unless it could be mistaken for the file with another object's hash.
/// 2. `STEM.HASH.EXTENSION`, with the first 16 digits of the hash.
/// 3. `by-hash/HASH`.
pub(crate) fn candidates(path: &[u8], hash: &Hash) -> Vec<String> {
    let components: Vec<String> = path.split(|byte| *byte == b'/').map(encode).collect();
    let mut plain = components.join("/");
    if plain.len() > OBJECT_MAX || plain.starts_with(RESERVED) {
        plain = format!("long-paths/{}", blake3::hash(path).to_hex());
    }
    let name_at = plain.rfind('/').map_or(0, |slash| slash + 1);
    let dot = plain
        .rfind('.')
        .filter(|dot| *dot > name_at && !plain.ends_with(HASH_SUFFIX));
    let (stem, extension) = plain.split_at(dot.unwrap_or(plain.len()));
    let unique = format!("{stem}.{}{extension}", &hex(hash)[..16]);
    let by_hash = format!("by-hash/{}", hex(hash));
    if plain.ends_with(HASH_SUFFIX) {
        vec![unique, by_hash]
    } else {
        vec![plain, unique, by_hash]
    }
}

/// Percent-encodes what an object's name cannot contain, and shortens a long name.
fn encode(name: &[u8]) -> String {
    // MinIO trims a component before it refuses `.` and `..`.
    let is_dots = matches!(String::from_utf8_lossy(name).trim(), "." | "..");
    let mut encoded = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_dots || c.is_control() || "%#\\".contains(c) {
                push_percent_encoded(&mut encoded, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                encoded.push(c);
            }
        }
        push_percent_encoded(&mut encoded, chunk.invalid());
    }
    if encoded.len() > NAME_MAX {
        let end = (0..NAME_MAX - 20).rfind(|end| encoded.is_char_boundary(*end));
        encoded.truncate(end.unwrap_or(0));
        let _ = write!(encoded, "-{}", &blake3::hash(name).to_hex()[..16]);
    }
    encoded
}

fn push_percent_encoded(encoded: &mut String, bytes: &[u8]) {
    for byte in bytes {
        let _ = write!(encoded, "%{byte:02X}");
    }
}

#[cfg(test)]
mod tests {
    use object_store::path::Path;

    use super::*;

    #[test]
    fn every_path_gets_valid_names_of_its_own() {
        let hash = [0xab; 32];
        assert_eq!(
            candidates(b"a.b/c d.wav", &hash)[..2],
            ["a.b/c d.wav", "a.b/c d.abababababababab.wav"]
        );
        assert_eq!(candidates(b"a.b/.c", &hash)[1], "a.b/.c.abababababababab");
        assert_eq!(candidates(b"x.blake3", &hash)[..1], ["x.blake3.abababababababab"]);
        assert_eq!(candidates(b"\xff\n%#1", &hash)[0], "%FF%0A%25%231");
        for name in &candidates(b"a/\xff%.wav", &hash)[..2] {
            assert_eq!(path_of(name, &hash).unwrap(), b"a/\xff%.wav"[..]);
        }
        assert_eq!(candidates(b".. /a", &hash)[0], "%2E%2E%20/a");
        assert_eq!(path_of("%2E%2E/a", &hash), None);
        let long = |last: u8| candidates(&["ä".repeat(127).as_bytes(), &[last]].concat(), &hash);
        assert_ne!(long(b'1'), long(b'2'));
        assert!(
            long(b'1')
                .iter()
                .all(|name| name.len() < 240 && Path::parse(name).is_ok())
        );
    }
}
