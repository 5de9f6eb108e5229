//! RTP packets whose payload is derived from their header, so that a packet can be verified wherever it is found.

use std::time::Duration;

/// The duration of the audio in one packet.
pub const PACKET_TIME: Duration = Duration::from_millis(20);
const SAMPLES: u32 = 160;
const HEADER_BYTES: usize = 12;
const PACKET_BYTES: usize = HEADER_BYTES + SAMPLES as usize;

/// A packet, identified by its stream and its position in that stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Packet {
    pub ssrc: u32,
    pub number: u32,
}

impl Packet {
    pub fn encode(self) -> [u8; PACKET_BYTES] {
        let mut bytes = [0; PACKET_BYTES];
        // This is RTP version 2 with payload type 0, G.711 µ-law.
        bytes[0] = 0x80;
        bytes[2..4].copy_from_slice(&self.number.to_be_bytes()[2..]);
        bytes[4..8].copy_from_slice(&self.number.wrapping_mul(SAMPLES).to_be_bytes());
        bytes[8..12].copy_from_slice(&self.ssrc.to_be_bytes());
        let mut payload = blake3::Hasher::new().update(&bytes[..HEADER_BYTES]).finalize_xof();
        payload.fill(&mut bytes[HEADER_BYTES..]);
        bytes
    }

    /// Returns the start of the payload, by which a packet is known after a PBX has replaced its header.
    pub(super) fn fingerprint(bytes: &[u8]) -> Option<[u8; 16]> {
        bytes.get(HEADER_BYTES..)?.first_chunk().copied()
    }

    /// Returns `None` unless the bytes are exactly what a phone sends.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let word = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let packet = Self {
            ssrc: word(8)?,
            number: word(4)? / SAMPLES,
        };
        (packet.encode() == bytes).then_some(packet)
    }
}

#[cfg(test)]
mod tests {
    use super::Packet;

    #[test]
    fn a_change_to_any_byte_is_detected() {
        let packet = Packet {
            ssrc: 7,
            number: 70_000,
        };
        let bytes = packet.encode();
        assert_eq!(Packet::decode(&bytes), Some(packet));
        for at in 0..bytes.len() {
            let mut changed = bytes;
            changed[at] ^= 1;
            assert_eq!(Packet::decode(&changed), None, "byte {at}");
            assert_eq!(Packet::decode(&bytes[..at]), None, "length {at}");
        }
    }
}
