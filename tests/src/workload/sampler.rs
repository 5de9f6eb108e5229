//! Samples all nodes every 10 ms, from outside the daemons. It records which node holds the VIP, which accepts a write,
//! and which answers a read that the kernel cannot serve from its cache. Afterwards, the samples show whether two nodes
//! ever did one of these at the same time.
//!
//! The sampler is a separate process, which `Watcher` starts. If a process starts a program while it has a file open on
//! a mount, the child inherits that file for a moment, and the start hangs if the mount hangs. The parent process
//! therefore opens no such file during a fault.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Read, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clock::{Deadline, now, pause};
use crate::lab::netns::Netns;
use crate::lab::{Lab, Node};

pub const SAMPLE_EVERY: Duration = Duration::from_millis(10);
const FUSE_MAGIC: i64 = 0x6573_5546;

/// The start and end times of a positive sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub began: Instant,
    pub ended: Instant,
}

/// The samples of one property on one node, stored as runs of consecutive positive samples.
#[derive(Debug, Default)]
pub struct Track {
    runs: Vec<Vec<Seen>>,
    broken: bool,
    looks: u64,
    /// The number of positive samples.
    found: u64,
}

impl Track {
    pub fn note(&mut self, began: Instant, yes: bool) {
        self.looks += 1;
        self.found += u64::from(yes);
        let seen = Seen { began, ended: now() };
        match (yes, self.runs.last_mut()) {
            (true, Some(run)) if !self.broken => run.push(seen),
            (true, _) => self.runs.push(vec![seen]),
            (false, _) => {}
        }
        self.broken = !yes;
    }

    /// Returns a positive sample of this track that lies entirely between two samples of one run of `other`, if there
    /// is one.
    fn inside(&self, other: &Self) -> Option<Seen> {
        let spans = other
            .runs
            .iter()
            .filter_map(|run| Some((run.first()?.ended, run.last()?.began)));
        spans.into_iter().find_map(|(from, to)| {
            self.runs
                .iter()
                .flatten()
                .find(|seen| seen.began > from && seen.ended < to)
                .copied()
        })
    }
}

/// Returns a sample that shows that both tracks were positive at the same time, if there is one.
pub fn overlap(one: &Track, other: &Track) -> Option<Seen> {
    one.inside(other).or_else(|| other.inside(one))
}

struct Watched {
    name: String,
    address: Mutex<Track>,
    writes: Mutex<Track>,
    /// Whether the node answers reads. A write needs a second node, but a node answers reads as long as it believes
    /// that its lease is valid.
    answers: Mutex<Track>,
    /// True if a write went to the local directory under the mount point instead of to the mount.
    astray: AtomicBool,
}

struct Sampler {
    nodes: Vec<Arc<Watched>>,
    stop: Arc<AtomicBool>,
    began: Instant,
}

/// The sampler's final result.
#[derive(Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub looks: u64,
    /// The numbers of positive samples: for holding the VIP, for accepting a write and for answering a read.
    pub found: [u64; 3],
    /// One sentence for each violated guarantee. The list is empty if no violation was seen.
    pub violations: Vec<String>,
}

impl Sampler {
    /// Starts three threads for each node, so that a hung write does not stop the other sampling.
    fn start(nodes: &[Node], vip: Ipv4Addr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut watched = Vec::new();
        for node in nodes {
            let one = Arc::new(Watched {
                name: node.name().to_owned(),
                address: Mutex::default(),
                writes: Mutex::default(),
                answers: Mutex::default(),
                astray: AtomicBool::new(false),
            });
            let (watch, until, netns) = (Arc::clone(&one), Arc::clone(&stop), node.netns().clone());
            thread::spawn(move || watch_address(&watch, &until, &netns, vip));
            let (watch, until, file) = (
                Arc::clone(&one),
                Arc::clone(&stop),
                node.mnt().join(format!(".demo-{}", one.name)),
            );
            thread::spawn(move || watch_writes(&watch, &until, &file));
            let (watch, until, root) = (Arc::clone(&one), Arc::clone(&stop), node.mnt());
            thread::spawn(move || watch_answers(&watch, &until, &root));
            watched.push(one);
        }
        Self {
            nodes: watched,
            stop,
            began: now(),
        }
    }

    /// Stops sampling and evaluates the samples. It does not wait for the threads, since a write may hang.
    fn finish(self) -> Verdict {
        self.stop.store(true, Ordering::Relaxed);
        let (mut looks, mut found, mut violations) = (0, [0; 3], Vec::new());
        for (at, one) in self.nodes.iter().enumerate() {
            if one.astray.load(Ordering::Relaxed) {
                violations.push(format!("a write on {} landed under its mount point", one.name));
            }
            for (found, track) in found.iter_mut().zip([&one.address, &one.writes, &one.answers]) {
                let track = track.lock();
                looks += track.looks;
                *found += track.found;
            }
            for other in &self.nodes[at + 1..] {
                let both = |what: &str, seen: Seen| {
                    let when = seen.began.saturating_duration_since(self.began).as_secs_f64();
                    format!(
                        "{} and {} both {what}, {when:.2} s after the sampling began",
                        one.name, other.name
                    )
                };
                let addresses = overlap(&one.address.lock(), &other.address.lock());
                violations.extend(addresses.map(|seen| both("held the VIP", seen)));
                let writes = overlap(&one.writes.lock(), &other.writes.lock());
                violations.extend(writes.map(|seen| both("accepted writes", seen)));
                let answers = overlap(&one.answers.lock(), &other.answers.lock());
                violations.extend(answers.map(|seen| both("answered readers", seen)));
            }
        }
        Verdict {
            looks,
            found,
            violations,
        }
    }
}

/// Samples the lab at `dir` until the standard input ends, then prints the verdict.
pub fn watch(dir: &Path) -> Result<()> {
    let lab = Lab::open(dir)?;
    let sampler = Sampler::start(lab.nodes(), lab.vip());
    std::io::stdin()
        .read_to_end(&mut Vec::new())
        .context("waiting for the end of the input")?;
    let verdict = serde_json::to_string(&sampler.finish())?;
    // An error is ignored: if the parent process was interrupted, nothing reads the output.
    drop(writeln!(std::io::stdout(), "{verdict}"));
    Ok(())
}

/// The sampling process.
pub struct Watcher {
    child: Child,
}

impl Watcher {
    /// Starts the sampler. `program` must have a subcommand `watch` that calls the function `watch`.
    pub fn start(program: &Path, dir: &Path) -> Result<Self> {
        let mut command = Command::new(program);
        command
            .arg("watch")
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Ok(Self {
            child: command.spawn().context("starting the sampler")?,
        })
    }

    pub fn finish(mut self) -> Result<Verdict> {
        drop(self.child.stdin.take());
        let output = self.child.stdout.take().context("the sampler has no output")?;
        let (sender, line) = std::sync::mpsc::channel();
        thread::spawn(move || {
            let mut text = String::new();
            drop(BufReader::new(output).read_line(&mut text));
            drop(sender.send(text));
        });
        let line = line
            .recv_timeout(Duration::from_secs(15))
            .context("the sampler does not answer")?;
        serde_json::from_str(&line).context("the sampler ended early")
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // The process is not waited for, since one of its writes may hang until the mounts are removed.
        drop(self.child.kill());
    }
}

fn watch_address(watched: &Watched, stop: &AtomicBool, netns: &Netns, vip: Ipv4Addr) {
    let mut entered = None;
    while !stop.load(Ordering::Relaxed) {
        let next = Deadline::after(SAMPLE_EVERY);
        // After a power cut, a node comes back in a new network namespace. While it has none, it cannot hold the VIP.
        let there = netns.inode();
        if there.is_some() && there != entered {
            entered = netns.enter_thread().ok().and(there);
        }
        let began = now();
        // The address is checked twice. If the address and its gate were both removed after the first check, the VIP
        // would otherwise count as held and not silenced.
        let held = there.is_some() && there == entered && has_address(vip) && !is_silenced(vip) && has_address(vip);
        watched.address.lock().note(began, held);
        pause(next.left());
    }
}

/// Returns whether the gate (the agent's packet filter) in the calling thread's network namespace drops the VIP's
/// packets. A node whose agent hangs still lists the VIP for a moment after its lease has expired.
fn is_silenced(vip: Ipv4Addr) -> bool {
    // SAFETY: the name is a C string.
    let interface = unsafe { libc::if_nametoindex(c"eth0".as_ptr()) };
    vip_agent::gate::silences(interface, vip.into()).unwrap_or(false)
}

/// Returns whether an interface in the calling thread's network namespace has this address.
pub fn has_address(wanted: Ipv4Addr) -> bool {
    let mut list: *mut libc::ifaddrs = std::ptr::null_mut();
    // SAFETY: getifaddrs fills in the pointer or fails; the list is freed once, below.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return false;
    }
    let (mut at, mut found) = (list, false);
    while !at.is_null() {
        // SAFETY: `at` is an entry of the list that getifaddrs made and that isn't freed yet.
        let entry = unsafe { &*at };
        // SAFETY: a non-null address points to a structure that begins with its family.
        if !entry.ifa_addr.is_null() && i32::from(unsafe { (*entry.ifa_addr).sa_family }) == libc::AF_INET {
            // SAFETY: an AF_INET address is a sockaddr_in, and `read_unaligned` allows any alignment.
            let address = unsafe { entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned() };
            found |= Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr)) == wanted;
        }
        at = entry.ifa_next;
    }
    // SAFETY: the list came from getifaddrs and isn't used any more.
    unsafe { libc::freeifaddrs(list) };
    found
}

fn watch_writes(watched: &Watched, stop: &AtomicBool, file: &PathBuf) {
    let mut count = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let next = Deadline::after(SAMPLE_EVERY);
        count += 1;
        let began = now();
        let accepted = match try_write(file, count) {
            Ok(true) => true,
            Ok(false) => {
                watched.astray.store(true, Ordering::Relaxed);
                false
            }
            Err(_refused) => false,
        };
        watched.writes.lock().note(began, accepted);
        pause(next.left());
    }
}

fn watch_answers(watched: &Watched, stop: &AtomicBool, root: &Path) {
    while !stop.load(Ordering::Relaxed) {
        let next = Deadline::after(SAMPLE_EVERY);
        let (began, mut class) = (now(), [0; 64]);
        // The kernel does not cache this extended attribute, and only the active node's mount has it.
        let answered = rustix::fs::getxattr(root, "holdfast.class", &mut class).is_ok();
        watched.answers.lock().note(began, answered);
        pause(next.left());
    }
}

/// Writes to the file. It is opened each time, because a handle is only valid for one period as the active node.
/// Returns false if the write succeeded on a file system other than a FUSE mount.
fn try_write(path: &PathBuf, count: u64) -> Result<bool> {
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)
        .context("opening")?;
    let kind = rustix::fs::fstatfs(&file)
        .context("reading the file system's type")?
        .f_type;
    file.write_at(&count.to_le_bytes(), 0).context("writing")?;
    Ok(kind == FUSE_MAGIC)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Seen, Track, overlap};
    use crate::clock::now;

    fn track(runs: &[&[(u64, u64)]]) -> Track {
        let start = now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let seen = |(began, ended): &(u64, u64)| Seen {
            began: at(*began),
            ended: at(*ended),
        };
        // Each track has its own start time. The starts differ by much less than the sample times that the tests use.
        Track {
            runs: runs.iter().map(|run| run.iter().map(seen).collect()).collect(),
            ..Track::default()
        }
    }

    #[test]
    fn a_change_of_owner_is_no_overlap_and_alternation_is() {
        let first = track(&[&[(0, 10), (2000, 2010)], &[(9000, 9010), (9500, 9510)]]);
        let second = track(&[&[(4000, 4010), (6000, 6010)]]);
        assert_eq!(overlap(&first, &second), None);
        let intruder = track(&[&[(1000, 1010)]]);
        assert!(overlap(&first, &intruder).is_some());
        assert!(overlap(&intruder, &first).is_some());
    }

    #[test]
    fn a_write_that_hung_over_a_change_proves_nothing() {
        let held = track(&[&[(0, 10), (2000, 5000)]]);
        let next = track(&[&[(3000, 3010), (6000, 6010)]]);
        assert_eq!(overlap(&held, &next), None);
    }
}
