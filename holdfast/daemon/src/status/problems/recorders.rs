//! Reports a PBX that spends its time waiting for writes to its recordings.

use holdfast_fuse_mount::traffic::waiting_writers;
use holdfast_health::catalog::Kind;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::key;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::view::Seen;

use super::Problems;

impl Problems<'_> {
    pub(super) fn recorders(&mut self) {
        let local = &self.sources.local;
        // Only the overlay is searched. The status must not wait for the disk, and the inode of a file that is being
        // written is in memory.
        let is_recording = |ino| match local.handle.store().overlay.get(&key::inode(ino)) {
            Seen::Value(value) => Inode::decode(&value).is_ok_and(|inode| inode.class == Class::Recordings),
            _ => false,
        };
        let worst = waiting_writers()
            .filter(|(files, _)| files.iter().copied().any(is_recording))
            .map(|(_, percent)| percent)
            .max();
        let Some(percent) = worst.filter(|_| self.serves()) else {
            return;
        };
        let what = format!("a thread that records calls waits for the mount {percent} % of its time");
        if local.live.current().config.recordings.write_behind {
            let advice = "`write_behind` is on already. Check this node's load and the links to the standbys.";
            self.advise(Kind::RecorderWaiting, what, advice);
        } else {
            self.raise(Kind::RecorderWaiting, what);
        }
    }
}
