//! Finds the audio in a WAV file and the sizes that its header should have. This does no I/O of its own.
//!
//! WAV libraries trust the sizes in the header and do not tell where they are stored, so they cannot do this.
//!
//! A WAV file has 12 bytes with `RIFF`, the size of the rest and `WAVE`, and then *chunks*. A chunk has an id of four
//! bytes, a 32-bit length, and its content, padded to an even length. `fmt ` describes the audio, `fact` has the number
//! of samples, and `data` has the audio. RF64 is the variant for more than 4 GiB, whose first chunk, `ds64`, has 64-bit
//! sizes. A recorder fills in the sizes when the call ends, so they are wrong in an interrupted recording.

use bytes::Bytes;
use holdfast_proto::recordings::Patch;

/// The format tags of PCM, floating point, A-law and µ-law. In these, every block is one sample of each channel.
const UNCOMPRESSED: [u16; 4] = [1, 3, 6, 7];
/// The format tags of Microsoft ADPCM, IMA ADPCM and GSM 6.10. Their format chunk has the number of samples in a block.
const FIXED_BLOCKS: [u16; 3] = [2, 0x11, 0x31];
/// With this format tag, the real tag is at offset 24 of the format chunk.
const EXTENSIBLE: u16 = 0xfffe;
/// In RF64, a size with this value is in the chunk `ds64`.
const IN_DS64: u32 = u32::MAX;
const DS64_LEN: u64 = 28;
/// The most chunks that are read before or after the audio.
const CHUNKS_MAX: usize = 256;
/// How many bytes at the end of the file are searched for chunks if the header does not tell where the audio ends.
const TAIL_MAX: u64 = 64 << 10;
/// The chunks that recorders put after the audio.
const TRAILING: [&[u8; 4]; 12] = [
    b"LIST", b"id3 ", b"ID3 ", b"cue ", b"bext", b"iXML", b"smpl", b"JUNK", b"PEAK", b"_PMX", b"axml", b"fact",
];

#[derive(Debug, PartialEq)]
pub struct Wav {
    /// The offset of the audio, which is the length of the header.
    pub audio_at: u64,
    pub duration_ms: Option<u64>,
    /// What must be written to correct the header, or why that is not possible. It is empty if the header is correct.
    pub patches: Result<Vec<Patch>, &'static str>,
}

/// A function that reads the given number of bytes at an offset. It returns fewer only at the end of the file.
pub type Read<'a, E> = &'a dyn Fn(u64, usize) -> Result<Bytes, E>;

#[derive(Clone, Copy)]
struct Format {
    /// `None` if the blocks of this format have no fixed length.
    samples_per_block: Option<u64>,
    bytes_per_second: u64,
    /// The length of a block of audio in bytes.
    block: u64,
}

/// The chunks up to the audio. The offsets are those of the chunks' contents.
#[derive(Default)]
struct Header {
    format: Option<Format>,
    fact_at: Option<u64>,
    /// The content of the first chunk, if it is `ds64`, or a `JUNK` chunk that reserves room for that.
    ds64: Option<Bytes>,
    audio_at: u64,
    /// The length of the audio according to the `data` chunk.
    audio_len: u64,
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Parses the content of the format chunk.
fn parse_format(content: &[u8]) -> Option<Format> {
    let mut tag = little_endian(content.get(..2)?) as u16;
    if tag == EXTENSIBLE {
        tag = little_endian(content.get(24..26)?) as u16;
    }
    let rate = little_endian(content.get(4..8)?);
    let block = little_endian(content.get(12..14)?);
    let is_uncompressed = UNCOMPRESSED.contains(&tag);
    let bytes_per_second = if is_uncompressed {
        rate * block
    } else {
        little_endian(&content[8..12])
    };
    let declared = content
        .get(18..20)
        .filter(|_| FIXED_BLOCKS.contains(&(little_endian(&content[..2]) as u16)));
    (block > 0).then_some(Format {
        samples_per_block: if is_uncompressed {
            Some(1)
        } else {
            declared.map(little_endian)
        },
        bytes_per_second,
        block,
    })
}

/// Reads the chunks up to `data`. Returns `None` if it finds no such chunk.
fn read_header<E>(read: Read<'_, E>, is_rf64: bool) -> Result<Option<Header>, E> {
    let mut header = Header::default();
    let mut at = 12;
    for _ in 0..CHUNKS_MAX {
        let chunk = read(at, 48)?;
        if chunk.len() < 8 {
            break;
        }
        let len = little_endian(&chunk[4..8]);
        let content = chunk.slice(8..(chunk.len() as u64).min(8 + len) as usize);
        let reserved: &[u8] = if is_rf64 { b"ds64" } else { b"JUNK" };
        match &chunk[..4] {
            b"data" => {
                header.audio_at = at + 8;
                header.audio_len = len;
                return Ok(Some(header));
            }
            b"fmt " => header.format = parse_format(&content),
            b"fact" if len >= 4 => header.fact_at = Some(at + 8),
            id if id == reserved && at == 12 && content.len() as u64 >= DS64_LEN => header.ds64 = Some(content),
            _ => {}
        }
        at += 8 + len + len % 2;
    }
    Ok(None)
}

/// True if complete chunks fill the file from `at` to its end.
fn are_chunks<E>(read: Read<'_, E>, mut at: u64, size: u64) -> Result<bool, E> {
    for _ in 0..CHUNKS_MAX {
        let chunk = read(at, 8)?;
        if chunk.len() < 8 || !chunk[..4].iter().all(|byte| (b' '..=b'~').contains(byte)) {
            break;
        }
        let len = little_endian(&chunk[4..]);
        if at + 8 + len == size || at + 8 + len + len % 2 == size {
            return Ok(true);
        }
        at += 8 + len + len % 2;
    }
    Ok(false)
}

/// Returns true if the audio can end at `end`. It must be followed by less than a block, by complete chunks, by a known
/// chunk that was cut off, or by an ID3 tag.
fn ends_audio<E>(read: Read<'_, E>, header: &Header, end: u64, size: u64, block: u64) -> Result<bool, E> {
    let padded = end + (end - header.audio_at) % 2;
    if size - end < block || padded >= size {
        return Ok(true);
    }
    let next = read(padded, 4)?;
    let is_tag = next.starts_with(b"ID3") || (next.starts_with(b"TAG") && size - padded == 128);
    let is_known = is_tag || TRAILING.iter().any(|id| next == id[..]);
    // The pad byte may be missing, so chunks are looked for at both offsets.
    Ok((is_known && end > header.audio_at) || are_chunks(read, padded, size)? || are_chunks(read, end, size)?)
}

/// Finds the end of the audio if the header does not tell it. That is where the trailing chunks begin, or else the end
/// of the file.
fn find_end<E>(read: Read<'_, E>, audio_at: u64, size: u64) -> Result<u64, E> {
    let from = audio_at.max(size.saturating_sub(TAIL_MAX));
    let tail = read(from, (size - from) as usize)?;
    for (at, id) in (from..).zip(tail.windows(4)) {
        if TRAILING.iter().any(|known| id == &known[..]) && are_chunks(read, at, size)? {
            return Ok(at);
        }
    }
    Ok(size)
}

/// Inspects a file of `size` bytes. Returns `None` if it is not a WAV file, or ends before its audio begins.
pub fn inspect<E>(read: Read<'_, E>, size: u64) -> Result<Option<Wav>, E> {
    // Each read from the store verifies a whole block, so the first block, which usually has the whole header, is read
    // only once.
    let first = read(0, 4096)?;
    let read: Read<'_, E> = &|offset, len| match first.get(offset as usize..).and_then(|rest| rest.get(..len)) {
        Some(part) => Ok(first.slice_ref(part)),
        None => read(offset, len),
    };
    let start = read(0, 12)?;
    if start.len() < 12 || &start[8..] != b"WAVE" || ![&b"RIFF"[..], b"RF64", b"BW64"].contains(&&start[..4]) {
        return Ok(None);
    }
    let is_rf64 = &start[..4] != b"RIFF";
    // A file that is being written may have grown beyond `size`.
    let Some(header) = read_header(read, is_rf64)?.filter(|header| header.audio_at <= size) else {
        return Ok(None);
    };
    let Some(format) = header.format.filter(|_| !is_rf64 || header.ds64.is_some()) else {
        return Ok(None);
    };

    // Trust the declared length of the audio if no audio follows it. Otherwise take all whole blocks up to the end.
    let declared = |small: u64, at: usize| match &header.ds64 {
        Some(ds64) if is_rf64 && small == u64::from(IN_DS64) => little_endian(&ds64[at..at + 8]),
        _ => small,
    };
    let riff_len = declared(little_endian(&start[4..8]), 0);
    let audio_len = declared(header.audio_len, 8);
    let fits = audio_len <= size - header.audio_at;
    let is_riff_right = riff_len == size - 8;
    let is_audio_right = fits && ends_audio(read, &header, header.audio_at + audio_len, size, format.block)?;
    let audio_len = if is_audio_right {
        audio_len
    } else {
        let len = find_end(read, header.audio_at, size)? - header.audio_at;
        len - len % format.block
    };
    // The RIFF size may leave out a tag at the end, or count a pad byte that was not written.
    let covers_audio = (header.audio_at + audio_len - 8..=size - 7).contains(&riff_len);
    let patches = if is_audio_right && (is_riff_right || covers_audio) {
        Ok(Vec::new())
    } else if let Some(samples) = format.samples_per_block {
        size_patches(
            &header,
            is_rf64,
            size,
            audio_len,
            (audio_len / format.block).saturating_mul(samples),
        )
    } else {
        Err("its audio is compressed")
    };
    Ok(Some(Wav {
        audio_at: header.audio_at,
        duration_ms: (audio_len * 1000).checked_div(format.bytes_per_second),
        patches,
    }))
}

/// Returns the patches that write the correct sizes into the header.
fn size_patches(
    header: &Header,
    is_rf64: bool,
    size: u64,
    audio_len: u64,
    samples: u64,
) -> Result<Vec<Patch>, &'static str> {
    let patch = |offset, data: &[u8]| Patch {
        offset,
        data: Bytes::copy_from_slice(data),
    };
    let is_large = is_rf64 || size - 8 >= u64::from(IN_DS64);
    let small = |number: u64| if is_large { IN_DS64 } else { number as u32 }.to_le_bytes();
    let mut patches = vec![
        patch(4, &small(size - 8)),
        patch(header.audio_at - 4, &small(audio_len)),
    ];
    patches.extend(header.fact_at.map(|at| patch(at, &small(samples))));
    if is_large {
        if header.ds64.is_none() {
            return Err("it is larger than 4 GiB, and its header has no room for RF64 sizes");
        }
        // The content of `ds64` begins with these three sizes.
        patches.push(patch(
            20,
            &[size - 8, audio_len, samples].map(u64::to_le_bytes).concat(),
        ));
        if !is_rf64 {
            // Convert the file to RF64. The `JUNK` chunk becomes `ds64`, with an empty table of further sizes.
            patches.extend([patch(0, b"RF64"), patch(12, b"ds64"), patch(44, &[0; 4])]);
        }
    }
    Ok(patches)
}

/// Applies the patches to a piece of the file that begins at `offset`.
pub fn apply(patches: &[Patch], offset: u64, piece: &mut [u8]) {
    for patch in patches {
        for (at, byte) in (patch.offset..).zip(&patch.data) {
            if let Some(target) = at.checked_sub(offset).and_then(|at| piece.get_mut(at as usize)) {
                *target = *byte;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(id: &[u8; 4], len: u32, content: &[u8]) -> Vec<u8> {
        [id, &len.to_le_bytes()[..], content].concat()
    }

    /// A format chunk for 8 kHz and one channel.
    fn fmt(tag: u16, block: u16) -> Vec<u8> {
        let halves = [tag, 1, 8000, 0, 8000 * block, 0, block, block * 8];
        chunk(b"fmt ", 16, &halves.map(u16::to_le_bytes).concat())
    }

    fn file(id: &[u8; 4], len: u32, chunks: &[Vec<u8>]) -> Vec<u8> {
        chunk(id, len, &[b"WAVE".to_vec(), chunks.concat()].concat())
    }

    fn finished(chunks: &[Vec<u8>]) -> Vec<u8> {
        file(b"RIFF", 4 + chunks.concat().len() as u32, chunks)
    }

    /// Inspects `start`, followed by zeros up to `size`.
    fn inspect_padded(start: &[u8], size: u64) -> Option<Wav> {
        let byte = |at| start.get(at as usize).copied().unwrap_or(0);
        let read = |offset: u64, len: usize| Ok::<_, ()>((offset..size.min(offset + len as u64)).map(byte).collect());
        inspect(&read, size).unwrap()
    }

    fn repaired(bytes: &[u8]) -> Vec<u8> {
        let wav = inspect_padded(bytes, bytes.len() as u64).unwrap();
        let mut repaired = bytes.to_vec();
        apply(&wav.patches.unwrap(), 0, &mut repaired);
        assert_eq!(repaired[wav.audio_at as usize..], bytes[wav.audio_at as usize..]);
        let again = inspect_padded(&repaired, bytes.len() as u64).unwrap();
        assert_eq!((again.patches, again.duration_ms), (Ok(Vec::new()), wav.duration_ms));
        repaired
    }

    #[test]
    fn every_kind_of_unfinished_size_is_corrected() {
        let audio = vec![0x55; 16_000];
        let list = chunk(b"LIST", 5, b"INFOx\0");
        for (tag, block) in [(1, 2), (6, 1), (7, 1)] {
            for (riff, data) in [(0, 0), (36, 0), (8036, 8000), (u32::MAX, u32::MAX), (0, 16_000)] {
                for trailing in [Vec::new(), list.clone()] {
                    let chunks = |samples: u32, data| {
                        let fact = chunk(b"fact", 4, &samples.to_le_bytes());
                        [
                            list.clone(),
                            fmt(tag, block),
                            fact,
                            chunk(b"data", data, &audio),
                            trailing.clone(),
                        ]
                    };
                    let expected = finished(&chunks(16_000 / u32::from(block), 16_000));
                    assert!(
                        repaired(&file(b"RIFF", riff, &chunks(0, data))) == expected,
                        "{tag} {riff} {data}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_sample_that_was_cut_off_stays_outside_the_audio() {
        let bytes = repaired(&file(b"RIFF", 0, &[fmt(1, 2), chunk(b"data", 0, &[1; 1601])]));
        assert_eq!(little_endian(&bytes[40..44]), 1600);
        let odd = repaired(&file(b"RIFF", 0, &[fmt(6, 1), chunk(b"data", 0, &[0xd5; 1601])]));
        assert_eq!(little_endian(&odd[40..44]), 1601);
    }

    #[test]
    fn an_unfinished_gsm_voicemail_is_repaired() {
        let format = [0x31, 1, 8000, 0, 1625, 0, 65, 0, 2, 320]
            .map(u16::to_le_bytes)
            .concat();
        let chunks = |samples: u32, len| {
            [
                chunk(b"fmt ", 20, &format),
                chunk(b"fact", 4, &samples.to_le_bytes()),
                chunk(b"data", len, &[1; 650]),
            ]
        };
        assert_eq!(
            repaired(&file(b"RIFF", 52, &chunks(0, 0))),
            finished(&chunks(3200, 650))
        );
    }

    #[test]
    fn a_correct_file_needs_no_repair() {
        let data = chunk(b"data", 16_000, &[0x41; 16_000]);
        let tagged = [finished(&[fmt(1, 2), data.clone()]), b"TAG".to_vec(), vec![0; 125]].concat();
        for bytes in [finished(&[fmt(1, 2), data, chunk(b"own ", 2, b"xy")]), tagged] {
            let wav = inspect_padded(&bytes, bytes.len() as u64).unwrap();
            assert_eq!((wav.patches, wav.duration_ms), (Ok(Vec::new()), Some(1000)));
        }
    }

    #[test]
    fn large_sizes_go_into_the_ds64_chunk() {
        let size = 5 << 30;
        let sizes = [
            [size - 8, size - 80, (size - 80) / 2].map(u64::to_le_bytes).concat(),
            vec![0; 4],
        ]
        .concat();
        let header = |id, len, first: Vec<u8>| file(id, len, &[first, fmt(1, 2), chunk(b"data", len, b"")]);
        let expected = header(b"RF64", IN_DS64, chunk(b"ds64", 28, &sizes));
        for mut start in [
            header(b"RF64", IN_DS64, chunk(b"ds64", 28, &[0; 28])),
            header(b"RIFF", 0, chunk(b"JUNK", 28, &[9; 28])),
        ] {
            apply(&inspect_padded(&start, size).unwrap().patches.unwrap(), 0, &mut start);
            assert_eq!(start, expected);
        }
        assert_eq!(inspect_padded(&expected, size).unwrap().patches, Ok(Vec::new()));
        assert!(
            inspect_padded(&header(b"RIFF", 0, Vec::new()), size)
                .unwrap()
                .patches
                .is_err()
        );
    }

    #[test]
    fn other_formats_and_corrupt_headers_get_no_patch_outside_the_header() {
        let gsm = file(b"RIFF", 0, &[fmt(0x31, 1), chunk(b"data", 0, &[1; 650])]);
        assert!(inspect_padded(&gsm, gsm.len() as u64).unwrap().patches.is_err());
        assert_eq!(inspect_padded(b"ID3\x04 and an MP3 stream", 900), None);
        let fact = chunk(b"fact", 4, &[0; 4]);
        let chunks = [
            chunk(b"ds64", 28, &[0; 28]),
            fmt(1, 2),
            fact,
            chunk(b"data", IN_DS64, &[1; 64]),
        ];
        let whole = file(b"RF64", IN_DS64, &chunks);
        for (at, value) in (0..whole.len()).flat_map(|at| [(at, 0), (at, 0xff)]) {
            let mut bytes = whole.clone();
            bytes[at] = value;
            for wav in [at, whole.len()]
                .into_iter()
                .filter_map(|size| inspect_padded(&bytes, size as u64))
            {
                let patches = wav.patches.unwrap_or_default();
                assert!(
                    patches
                        .iter()
                        .all(|patch| patch.offset + patch.data.len() as u64 <= wav.audio_at)
                );
            }
        }
    }
}
