//! The rules that make an interrupted recording whole and playable.
//!
//! A recording is *finished* when its program has closed it. It then gets its seal, and Holdfast never changes it,
//! because a PBX may fetch it by its digest. A recording is *interrupted* if its node has failed or its program has
//! ended while it was open. It has no seal then, and only such a file has its WAV header repaired automatically.
//!
//! A restarted recorder often truncates the file. The audio that it had is then kept as a *part*, which is an ordinary
//! recording in the same directory. A purge or a legal hold that names the file includes its parts.

/// What stands between the stem of a part's name and its time.
const UNTIL: &str = ".until-";
/// The longest name of a file, in bytes.
const NAME_MAX: usize = 255;
/// A longer ending of a name is not an extension.
const EXTENSION_MAX: usize = 16;
/// The length of an MD5 digest in hexadecimal. All other common digests are longer.
const DIGEST_MIN: usize = 32;

/// Splits a name into its stem and its extension, which includes the dot and may be empty.
fn split_extension(name: &[u8]) -> (&[u8], &[u8]) {
    let dot = name.iter().rposition(|byte| *byte == b'.');
    let dot = dot.filter(|dot| *dot > 0 && name.len() - dot <= EXTENSION_MAX);
    name.split_at(dot.unwrap_or(name.len()))
}

/// Returns `STEM.until-TIME.EXTENSION`, the name for the audio that the file `name` had until it was truncated.
pub fn part_name(name: &[u8], truncated_unix_ms: u64) -> Vec<u8> {
    let (stem, extension) = split_extension(name);
    let until = format!("{UNTIL}{truncated_unix_ms}");
    let room = NAME_MAX - until.len() - extension.len();
    if stem.len() <= room {
        return [stem, until.as_bytes(), extension].concat();
    }
    // The hash keeps apart the long names that differ only at their ends.
    let hash = format!("-{}", &blake3::hash(name).to_hex()[..16]);
    let is_continuation = |byte: u8| byte & 0xc0 == 0x80;
    let end = (0..=room - hash.len()).rfind(|end| !is_continuation(stem[*end]));
    [&stem[..end.unwrap_or(0)], hash.as_bytes(), until.as_bytes(), extension].concat()
}

/// Returns the path of the part that this file gets at this time.
pub fn part_path(path: &[u8], truncated_unix_ms: u64) -> Vec<u8> {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    let (directory, name) = path.split_at(slash.map_or(0, |slash| slash + 1));
    [directory, &part_name(name, truncated_unix_ms)].concat()
}

/// Splits the path of a part before its time, and returns the beginning and the time.
pub fn split_time(part: &[u8]) -> Option<(&[u8], u64)> {
    let at = part.windows(UNTIL.len()).rposition(|word| word == UNTIL.as_bytes())?;
    let (start, rest) = part.split_at(at + UNTIL.len());
    let time = rest.split(|byte| *byte == b'.').next()?;
    Some((start, str::from_utf8(time).ok()?.parse().ok()?))
}

pub fn is_part_of(part: &[u8], path: &[u8]) -> bool {
    split_time(part).is_some_and(|(_, time)| part_path(path, time) == part)
}

/// Returns true if the name may be a digest of the file's content. A PBX that gives an interrupted recording such a
/// name has finished it as it is.
pub fn is_digest(name: &[u8]) -> bool {
    let (stem, _) = split_extension(name);
    stem.len() >= DIGEST_MIN && stem.iter().all(u8::is_ascii_hexdigit)
}

/// Returns true if this thread of a recorder is ending. If it closes a file now, the kernel does that on its behalf.
///
/// The kernel takes away a thread's memory before it closes the files. `statm` shows that and takes no lock, whereas
/// `stat` would wait forever for a thread that closes its files in `exec`.
pub fn is_exiting(thread_id: u32) -> bool {
    std::fs::read(format!("/proc/{thread_id}/statm")).is_ok_and(|sizes| sizes.starts_with(b"0 "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_keeps_the_extension() {
        for (name, part) in [
            ("call.wav", "call.until-17.wav"),
            ("a.b.pcap", "a.b.until-17.pcap"),
            ("call", "call.until-17"),
            (".call", ".call.until-17"),
            ("1.2.3.4-a-long-call-id", "1.2.3.4-a-long-call-id.until-17"),
        ] {
            assert_eq!(part_name(name.as_bytes(), 17), part.as_bytes());
            let is_part_in_calls_of = |path: String| is_part_of(format!("calls/{part}").as_bytes(), path.as_bytes());
            assert!(is_part_in_calls_of(format!("calls/{name}")));
            for other in [name.into(), format!("calls/x{name}"), format!("calls/{name}.mp3")] {
                assert!(!is_part_in_calls_of(other));
            }
        }
    }

    #[test]
    fn long_names_give_valid_and_distinct_parts() {
        for letters in 100..=125 {
            let part = |last: char| part_name(format!("{}{last}.wav", "ä".repeat(letters)).as_bytes(), u64::MAX);
            assert_ne!(part('1'), part('2'));
            let text = String::from_utf8(part('1')).unwrap();
            assert!(text.len() <= NAME_MAX && text.ends_with(".wav"), "{text}");
        }
        assert!(part_name(&[0x80; NAME_MAX], 1).len() <= NAME_MAX);
    }

    #[test]
    fn only_a_whole_digest_counts() {
        let digest = blake3::hash(b"audio").to_hex();
        assert!(is_digest(digest.as_bytes()) && is_digest(format!("{}.wav", &digest[..32]).as_bytes()));
        assert!(!is_digest(b"20270105140900.wav"));
        for name in [digest.to_string(), format!("{digest}.wav")] {
            assert!(!is_digest(&part_name(name.as_bytes(), 1_799_162_352_127)), "{name}");
        }
    }
}
