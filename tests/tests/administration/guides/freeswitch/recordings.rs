//! Finds the phones' packets in FreeSWITCH's stereo recordings.

use std::collections::HashSet;
use std::fs;

use holdfast_tests::phones::rtp::Packet;

/// This many samples identify a packet.
type Start = [i16; 8];

/// Decodes a sample of G.711 µ-law.
fn linear(code: u8) -> i16 {
    let code = i16::from(!code);
    let size = ((((code & 15) << 3) + 132) << ((code >> 4) & 7)) - 132;
    if code & 128 == 0 { size } else { -size }
}

/// Returns the share of the packets that a player would find in the directory. It stops where a header says so.
pub(super) fn playable_share(directory: &str, packets: &[Packet]) -> f64 {
    let start = |packet: &Packet| -> Start { packet.encode()[12..].first_chunk().unwrap().map(linear) };
    let mut missing = HashSet::<Start>::from_iter(packets.iter().map(start));
    let total = missing.len();
    for entry in fs::read_dir(directory)
        .unwrap()
        .map(Result::unwrap)
        .filter(|it| it.path().is_file())
    {
        let file = fs::read(entry.path()).unwrap();
        let Some(data) = file.windows(4).position(|it| it == b"data") else {
            continue;
        };
        let declared = u32::from_le_bytes(*file[data + 4..].first_chunk().unwrap()) as usize;
        for frame in file[data + 8..][..declared].as_chunks::<{ 160 * 4 }>().0 {
            for channel in [0, 2] {
                missing.remove(&std::array::from_fn(|at| {
                    i16::from_le_bytes(*frame[at * 4 + channel..].first_chunk().unwrap())
                }));
            }
        }
    }
    1.0 - missing.len() as f64 / total as f64
}
