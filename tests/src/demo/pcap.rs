//! Reads a recording as rtpengine writes it: a pcap file of raw IPv4 packets, in this machine's byte order.

use anyhow::{Context, Result, ensure};

use crate::phones::rtp::Packet;

const MAGIC: u32 = 0xa1b2_c3d4;
const FILE_HEADER_BYTES: usize = 24;
const RECORD_HEADER_BYTES: usize = 16;
const IP_AND_UDP_HEADER_BYTES: usize = 28;
const RECORD_BYTES_MAX: usize = 1500;

/// The packets in a recording, each of which must be exactly what a phone sent. The last record may be incomplete,
/// because rtpengine writes whole buffers rather than whole records.
pub(super) fn packets(file: &[u8]) -> Result<Vec<Packet>> {
    let word = |at: usize| Some(u32::from_ne_bytes(*file.get(at..)?.first_chunk()?));
    ensure!(file.is_empty() || word(0) == Some(MAGIC), "it is not a pcap file");
    let (mut packets, mut at) = (Vec::new(), FILE_HEADER_BYTES);
    while let Some(length) = word(at + 8) {
        let (start, length) = (at + RECORD_HEADER_BYTES, usize::try_from(length)?);
        let corrupt = || format!("the record at byte {at} is corrupt");
        ensure!(length <= RECORD_BYTES_MAX, corrupt());
        let Some(record) = file.get(start..start + length) else {
            break;
        };
        packets.push(
            record
                .get(IP_AND_UDP_HEADER_BYTES..)
                .and_then(Packet::decode)
                .with_context(corrupt)?,
        );
        at = start + length;
    }
    Ok(packets)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::demo) fn recording(packets: &[Packet]) -> Vec<u8> {
        let mut file = MAGIC.to_ne_bytes().to_vec();
        file.resize(FILE_HEADER_BYTES, 0);
        for packet in packets {
            let record = [&[0; IP_AND_UDP_HEADER_BYTES][..], &packet.encode()].concat();
            let length = u32::try_from(record.len()).unwrap();
            file.extend([0, 0, length, length].map(u32::to_ne_bytes).concat());
            file.extend(record);
        }
        file
    }

    #[test]
    fn an_incomplete_last_record_is_accepted_and_a_hole_is_not() {
        let sent = [0, 1, 2].map(|number| Packet { ssrc: 9, number });
        let mut file = recording(&sent);
        assert_eq!(packets(&file).unwrap(), sent);
        assert_eq!(packets(&file[..file.len() - 1]).unwrap(), sent[..2]);
        file[240..400].fill(0);
        assert!(packets(&file).is_err());
    }
}
