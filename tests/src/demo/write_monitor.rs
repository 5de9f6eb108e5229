//! Finds out how many bytes of each recording were acknowledged to rtpengine, without accessing the mount.
//!
//! The kernel advances a descriptor's position only when a write returns, and shows it in `/proc/PID/fdinfo`. Every
//! position seen there is therefore a lower bound of the acknowledged length of that file.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::clock::Deadline;
use crate::lab::Node;
use crate::process::ProcessId;

/// The sampling interval. It is shorter than the time in which a call fills one of rtpengine's 4 KiB buffers.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const SEARCH_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The acknowledged bytes of each recording, by inode number, which stays the same when its directory is renamed.
    pub(super) lengths: BTreeMap<u64, u64>,
    /// Every rtpengine process that was seen.
    pub(super) writers: Vec<ProcessId>,
}

pub(super) struct WriteMonitor {
    stop: Sender<()>,
    thread: JoinHandle<Writes>,
}

impl WriteMonitor {
    pub(super) fn start(nodes: &[Node]) -> Self {
        let ((stop, stopped), nodes) = (channel(), nodes.to_vec());
        Self {
            stop,
            thread: thread::spawn(move || monitor(&nodes, &stopped)),
        }
    }

    pub(super) fn finish(self) -> Writes {
        drop(self.stop);
        self.thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn monitor(nodes: &[Node], stopped: &Receiver<()>) -> Writes {
    let (mut writes, mut search) = (Writes::default(), Deadline::after(Duration::ZERO));
    let mut positions: BTreeMap<(u64, i32), u64> = BTreeMap::new();
    while stopped.recv_timeout(SAMPLE_EVERY) == Err(RecvTimeoutError::Timeout) {
        if search.passed() {
            for process in nodes.iter().flat_map(|node| node.processes_named("rtpengine")) {
                if !writes.writers.contains(&process) {
                    writes.writers.push(process);
                }
            }
            search = Deadline::after(SEARCH_EVERY);
        }
        for writer in writes.writers.iter().filter(|writer| writer.alive()) {
            let descriptors = fs::read_dir(format!("/proc/{}/fd", writer.pid))
                .into_iter()
                .flatten()
                .flatten();
            for (inode, position) in descriptors.filter_map(|link| recording_position(writer.pid, &link.path())) {
                let furthest = positions.entry((inode, writer.pid)).or_default();
                *furthest = position.max(*furthest);
            }
        }
    }
    // Each rtpengine process writes from the start of a file, so add up the positions of all processes. If a later
    // process has truncated the file and written it again, the sum exceeds the file's length and reveals the loss.
    for ((inode, _), position) in positions {
        *writes.lengths.entry(inode).or_default() += position;
    }
    writes
}

/// Returns the inode number and position of a descriptor, if it refers to a recording and has been written to.
fn recording_position(pid: i32, link: &Path) -> Option<(u64, u64)> {
    let file = fs::read_link(link)
        .ok()
        .filter(|file| file.extension().is_some_and(|end| end == "pcap"))?;
    let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", link.file_name()?.display())).ok()?;
    let field = |name| {
        info.lines()
            .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    };
    // The descriptor may have been closed and reused in between.
    let is_same_file = fs::read_link(link).ok()? == file;
    Some((field("ino:")?, field("pos:")?)).filter(|(_, position)| is_same_file && *position > 0)
}
