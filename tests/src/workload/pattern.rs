//! The data that tests write. Every byte is derived from the file's name and the byte's offset, so a file can be
//! verified later without keeping a copy.

/// The header of a 16-bit mono WAV file at 8 kHz whose sizes are not known yet, as a recorder leaves it during a call.
const WAV_HEADER: [u8; 44] =
    *b"RIFF\xff\xff\xff\xffWAVEfmt \x10\0\0\0\x01\0\x01\0\x40\x1f\0\0\x80\x3e\0\0\x02\0\x10\0data\xff\xff\xff\xff";

#[derive(Debug, Clone)]
pub struct Pattern {
    seed: u64,
    header: &'static [u8],
}

impl Pattern {
    /// Returns the pattern for the file with this name. A `.wav` file begins with a WAV header.
    pub fn of(name: &str) -> Self {
        let hash = blake3::hash(name.as_bytes());
        let seed = hash
            .as_bytes()
            .iter()
            .take(8)
            .fold(0, |seed, byte| seed << 8 | u64::from(*byte));
        Self {
            seed,
            header: if name.ends_with(".wav") { &WAV_HEADER } else { &[] },
        }
    }

    /// Returns the `len` bytes that are expected at `offset`.
    pub fn bytes(&self, offset: u64, len: usize) -> Vec<u8> {
        let skipped = (offset % 8) as usize;
        let mut bytes = Vec::with_capacity(skipped + len + 8);
        for word in (offset / 8..).take((skipped + len).div_ceil(8)) {
            bytes.extend_from_slice(&mix(self.seed ^ word).to_le_bytes());
        }
        bytes.drain(..skipped);
        bytes.truncate(len);
        let header = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.header.get(offset..));
        for (byte, right) in bytes.iter_mut().zip(header.unwrap_or(&[])) {
            *byte = *right;
        }
        bytes
    }

    /// Takes the beginning of a file with this length. If Holdfast has put the right sizes into its header, as it does
    /// after a failover, they become unknown again.
    pub fn undo_repair(&self, start: &mut [u8], length: u64) {
        let audio = length.saturating_sub(WAV_HEADER.len() as u64) as u32;
        let mut repaired = WAV_HEADER;
        repaired[4..8].copy_from_slice(&(audio + 36).to_le_bytes());
        repaired[40..].copy_from_slice(&audio.to_le_bytes());
        if !self.header.is_empty() && start.starts_with(&repaired) {
            start[..WAV_HEADER.len()].copy_from_slice(&WAV_HEADER);
        }
    }

    /// Compares `found` with the bytes expected at `offset`, and returns the file offset of the first difference.
    pub fn first_difference(&self, offset: u64, found: &[u8]) -> Option<u64> {
        let right = self.bytes(offset, found.len());
        if right == found {
            return None;
        }
        let at = right.iter().zip(found).position(|(right, found)| right != found);
        at.map(|at| offset + at as u64)
    }
}

/// Returns the content of a file that is replaced as a whole. It begins with the number of this version.
pub fn version(number: u64, len: usize) -> Vec<u8> {
    let mut bytes = Pattern::of(&format!("version-{number}")).bytes(0, len);
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes
}

/// Returns the number of the version if `bytes` are exactly one complete version of `len` bytes.
pub fn version_in(bytes: &[u8], len: usize) -> Option<u64> {
    let number = u64::from_le_bytes(bytes.get(..8)?.try_into().ok()?);
    (bytes == version(number, len)).then_some(number)
}

/// Returns pseudo-random bytes, which can be neither compressed nor deduplicated.
pub fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// The splitmix64 mixing function. Each input gives a different word, so the pattern has no long runs of zeros.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use super::{Pattern, version, version_in};

    #[test]
    fn a_mixture_of_two_versions_is_none() {
        const LEN: usize = 64 << 10;
        assert_eq!(version_in(&version(7, LEN), LEN), Some(7));
        let mut mixed = version(7, LEN);
        mixed[40_000..].copy_from_slice(&version(8, LEN)[40_000..]);
        assert_eq!(version_in(&mixed, LEN), None);
        assert_eq!(version_in(&version(7, LEN)[..50_000], LEN), None);
    }

    #[test]
    fn only_the_right_sizes_count_as_a_repair() {
        let pattern = Pattern::of("call.wav");
        for (length, difference) in [(144, None), (146, Some(4))] {
            let mut file = pattern.bytes(0, 144);
            file[4..8].copy_from_slice(&136_u32.to_le_bytes());
            file[40..44].copy_from_slice(&100_u32.to_le_bytes());
            pattern.undo_repair(&mut file, length);
            assert_eq!(pattern.first_difference(0, &file), difference);
        }
    }

    #[test]
    fn pieces_fit_together_and_damage_is_found() {
        let pattern = Pattern::of("call-01.wav");
        let whole = pattern.bytes(0, 5000);
        assert!(whole.starts_with(b"RIFF"));
        assert_eq!(whole[1234..3456], pattern.bytes(1234, 2222));
        assert_eq!(pattern.first_difference(0, &whole), None);
        let mut damaged = whole.clone();
        damaged[4321] ^= 1;
        assert_eq!(pattern.first_difference(0, &damaged), Some(4321));
        assert_ne!(whole[100..], Pattern::of("call-02.wav").bytes(100, 4900));
    }
}
