//! Seals a recording when its last writer has closed it: reads the whole file and stores its hash with it.
//!
//! Sealing starts at RELEASE, because FLUSH arrives for every copy of a descriptor, including those made by a fork. No
//! program waits for the seal, since the kernel does not wait for RELEASE. One thread hashes one chunk at a time, always
//! of the file that has the least left, so that long files do not delay the others.

use crate::backend::Backend;
use crate::cache::open_files::OpenFiles;
use crate::recordings::sparse::is_too_sparse;
use holdfast_replicator::write::request::{Failure, Request, Wait};
use holdfast_storage::meta::class::Close;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Reply};
use holdfast_storage::types::{Ino, Time};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;
use tracing::{debug, warn};

/// The number of bytes that are read and hashed in one step.
const CHUNK: usize = 1 << 20;

/// Limits the queue, because each closed file uses a little memory until it is hashed. Further files get no seal.
const JOBS_MAX: usize = 16 << 10;

/// A switchover waits while one of these guards exists.
pub(crate) struct UnsealedGuard(Arc<AtomicUsize>);

impl UnsealedGuard {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for UnsealedGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A file that is being hashed. The job restarts if the file changes.
struct Job {
    ino: Ino,
    size: u64,
    ctime: Time,
    hasher: Box<blake3::Hasher>,
    read: u64,
    unsealed: UnsealedGuard,
}

impl Job {
    fn new(ino: Ino, unsealed: UnsealedGuard) -> Self {
        Self {
            ino,
            size: 0,
            ctime: Time::default(),
            hasher: Box::default(),
            read: 0,
            unsealed,
        }
    }
}

#[derive(Default)]
struct State {
    /// The jobs, by their remaining bytes and then by the order of their arrival. A job that has not begun comes first.
    jobs: BTreeMap<(u64, u64), Job>,
    arrivals: u64,
    /// The inodes in `jobs`. A file that is opened and closed repeatedly is read only once.
    inodes: HashSet<Ino>,
    ended: bool,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

impl Queue {
    fn push(&self, job: Job) {
        let mut state = self.state.lock();
        if state.ended || state.inodes.contains(&job.ino) {
            return;
        }
        if state.jobs.len() >= JOBS_MAX {
            warn!(ino = %job.ino, "too many recordings are being closed at once; this one is not sealed");
            return;
        }
        state.inodes.insert(job.ino);
        state.arrivals += 1;
        let turn = (job.size - job.read, state.arrivals);
        state.jobs.insert(turn, job);
        drop(state);
        self.changed.notify_one();
    }

    /// Waits for the next job. Returns `None` when the mount has ended.
    fn pop(&self) -> Option<Job> {
        let mut state = self.state.lock();
        self.changed
            .wait_while(&mut state, |state| state.jobs.is_empty() && !state.ended);
        let (_, job) = state.jobs.pop_first()?;
        state.inodes.remove(&job.ino);
        Some(job)
    }
}

/// The handle of the sealing thread, which ends when this is dropped. Files that are not sealed by then get no seal.
pub(crate) struct Seals {
    queue: Arc<Queue>,
    count: Arc<AtomicUsize>,
}

impl Seals {
    pub(crate) fn begin<B: Backend>(
        backend: Arc<B>,
        open_files: Arc<OpenFiles>,
        deadline: Duration,
    ) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        let count = backend.unsealed();
        let sealer = Sealer {
            backend,
            open_files,
            deadline_ms: u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX),
            queue: Arc::clone(&queue),
        };
        thread::Builder::new()
            .name("fuse-seal".into())
            .spawn(move || Arc::new(sealer).run())?;
        Ok(Self { queue, count })
    }

    /// Counts a file that may have to be sealed.
    pub(crate) fn count(&self) -> UnsealedGuard {
        UnsealedGuard::new(&self.count)
    }

    pub(crate) fn seal(&self, ino: Ino, unsealed: UnsealedGuard) {
        self.queue.push(Job::new(ino, unsealed));
    }
}

impl Drop for Seals {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.ended = true;
        state.jobs.clear();
        state.inodes.clear();
        drop(state);
        self.queue.changed.notify_all();
    }
}

struct Sealer<B> {
    backend: Arc<B>,
    open_files: Arc<OpenFiles>,
    deadline_ms: u64,
    queue: Arc<Queue>,
}

impl<B: Backend> Sealer<B> {
    fn run(self: Arc<Self>) {
        while let Some(job) = self.queue.pop() {
            let ino = job.ino;
            if let Err(failure) = self.step(job) {
                debug!(%ino, %failure, "cannot seal a recording");
            }
        }
    }

    /// Hashes one more chunk, and stores the hash after the last one. The job is dropped if the file has a writer
    /// again, because the last close starts a new job.
    fn step(self: &Arc<Self>, mut job: Job) -> Result<(), Failure> {
        let inode = self.backend.getattr(job.ino)?;
        if !is_to_be_sealed(&inode) || self.open_files.writers_of(job.ino) > 0 {
            return Ok(());
        }
        // No two changes have the same ctime, and no program can set it.
        if (job.size, job.ctime) != (inode.size, inode.ctime) {
            if is_too_sparse(inode.size, || self.backend.taken(job.ino, inode.size))? {
                return Ok(());
            }
            job = Job {
                size: inode.size,
                ctime: inode.ctime,
                ..Job::new(job.ino, job.unsealed)
            };
        }
        let left = job.size - job.read;
        if left > 0 {
            // Holes read as zeros, so a chunk is short only if the file was truncated in the meantime.
            let data = self.backend.read(job.ino, job.read, left.min(CHUNK as u64) as usize)?;
            job.hasher.update(&data);
            job.read += data.len() as u64;
        }
        if job.read < job.size {
            self.queue.push(job);
        } else {
            self.store_hash(job);
        }
        Ok(())
    }

    fn store_hash(self: &Arc<Self>, job: Job) {
        let op = Op::Seal {
            ino: job.ino,
            size: job.size,
            ctime: job.ctime,
            hash: *job.hasher.finalize().as_bytes(),
        };
        let queue = Arc::clone(&self.queue);
        let done = move |outcome: Result<Reply, Failure>| match outcome {
            // A chmod or a rename changed the file in the meantime.
            Ok(Reply::Sealed(false)) => queue.push(job),
            Ok(_) => {}
            Err(failure) => debug!(ino = %job.ino, %failure, "cannot seal a recording"),
        };
        self.backend.submit(Request {
            op,
            wait: Wait::Sequenced,
            deadline_ms: self.backend.now_ms().saturating_add(self.deadline_ms),
            done: Box::new(done),
        });
    }
}

/// Returns true if this is a file whose class requires a seal, and it has a name but no seal yet.
pub(crate) fn is_to_be_sealed(inode: &Inode) -> bool {
    inode.class.profile().close == Close::Sealed && inode.is_file() && inode.seal.is_none() && inode.nlink > 0
}
