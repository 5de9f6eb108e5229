//! Compares the recordings on the mount with what rtpengine wrote and with what the phones heard.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::pcap;
use crate::phones::Call;
use crate::phones::rtp::{PACKET_TIME, Packet};

/// The content of all recordings. A call has one part for each rtpengine process that carried it.
#[derive(Default)]
pub(super) struct Recordings {
    /// The length of each file, by inode number.
    lengths: HashMap<u64, u64>,
    /// The number of files that contain each stream, by SSRC.
    parts: HashMap<u32, usize>,
    packets: HashSet<Packet>,
}

impl Recordings {
    /// Reads `*/pcaps/*` below the profile's directory of recordings. A corrupt file is an error.
    pub(super) fn read(directory: &Path) -> Result<Self> {
        let list = |path: &Path| fs::read_dir(path).with_context(|| format!("listing {}", path.display()));
        let mut recordings = Self::default();
        for generation in list(directory)? {
            for file in list(&generation?.path().join("pcaps"))? {
                let path = file?.path();
                let add = |bytes: Vec<u8>| recordings.add(fs::metadata(&path)?.ino(), &bytes);
                let added = fs::read(&path).map_err(Into::into).and_then(add);
                added.with_context(|| format!("reading {}", path.display()))?;
            }
        }
        Ok(recordings)
    }

    fn add(&mut self, inode: u64, file: &[u8]) -> Result<()> {
        let packets = pcap::packets(file)?;
        for ssrc in packets.iter().map(|packet| packet.ssrc).collect::<HashSet<_>>() {
            *self.parts.entry(ssrc).or_default() += 1;
        }
        self.packets.extend(packets);
        self.lengths.insert(inode, file.len() as u64);
        Ok(())
    }

    /// Checks that every file is at least as long as its acknowledged length. `acknowledged` is keyed by inode number.
    pub(super) fn verify_acknowledged(&self, acknowledged: &BTreeMap<u64, u64>) -> Result<String> {
        ensure!(!acknowledged.is_empty(), "no write to a recording was observed");
        for (inode, written) in acknowledged {
            let length = self
                .lengths
                .get(inode)
                .with_context(|| format!("the recording with inode {inode} is gone"))?;
            ensure!(
                length >= written,
                "the recording with inode {inode} has {length} of {written} acknowledged bytes"
            );
        }
        let (bytes, files) = (acknowledged.values().sum::<u64>(), acknowledged.len());
        Ok(format!(
            "all {bytes} acknowledged bytes of {files} recording files are there and intact"
        ))
    }

    /// Checks that both directions of every call are recorded in at least `parts` files.
    pub(super) fn verify_calls(&self, calls: &[Call], parts: usize) -> Result<String> {
        let has_all_parts = |ssrc| self.parts.get(&ssrc).is_some_and(|found| *found >= parts);
        let kept = calls
            .iter()
            .filter(|call| call.streams().iter().all(|stream| has_all_parts(stream.ssrc())));
        let (kept, all) = (kept.count(), calls.len());
        ensure!(
            kept == all,
            "only {kept} of {all} calls have all {parts} parts of their recording"
        );
        let unrecorded = |heard: Vec<Packet>| heard.iter().filter(|packet| !self.packets.contains(packet)).count();
        let most = calls
            .iter()
            .flat_map(Call::streams)
            .map(|stream| unrecorded(stream.heard()))
            .max();
        let seconds = (PACKET_TIME * u32::try_from(most.unwrap_or(0))?).as_secs_f64();
        Ok(format!(
            "{kept} of {all} recordings kept, in {parts} parts each; at most {seconds:.2} s of a call was heard but not \
             recorded"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_or_missing_file_fails_the_check() {
        let file = pcap::tests::recording(&[Packet { ssrc: 1, number: 0 }]);
        let (mut recordings, length) = (Recordings::default(), file.len() as u64);
        recordings.add(5, &file).unwrap();
        let holds = |inode, length| recordings.verify_acknowledged(&[(inode, length)].into()).is_ok();
        assert_eq!(
            [holds(5, length), holds(5, length + 1), holds(6, 1)],
            [true, false, false]
        );
        assert!(recordings.verify_acknowledged(&BTreeMap::new()).is_err());
    }
}
