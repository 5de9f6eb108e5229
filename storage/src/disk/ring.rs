//! Keeps several requests in flight with io_uring, and falls back to plain system calls where the kernel forbids it
//! (docs/internals/adr/0027-io-uring.md).

use super::io::{Completed, Io, Kind};
use super::lock;
use super::real::RealFile;
use io_uring::{IoUring, opcode, squeue, types};
use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

/// The size of a ring, which limits the requests in flight.
const ENTRIES: u32 = 64;

thread_local! {
    /// This thread's ring, while no queue uses it.
    static RING: Cell<Option<IoUring>> = const { Cell::new(None) };
    /// The value of `Locked::generation` when this thread last took a ring. If it has changed, another store has been
    /// locked, whose directory the cached ring has not registered.
    static GENERATION: Cell<u64> = const { Cell::new(0) };
}

fn new_ring() -> io::Result<IoUring> {
    let mut ring = IoUring::new(ENTRIES)?;
    // A seccomp filter may allow the creation of a ring and still forbid its use.
    // SAFETY: A no-op refers to no memory.
    unsafe { ring.submission().push(&opcode::Nop::new().build()) }.map_err(io::Error::other)?;
    ring.submit_and_wait(1)?;
    ring.completion().for_each(drop);
    Ok(ring)
}

/// Returns a ring that keeps the stores locked until its requests have completed, even if this process is killed.
fn take_ring() -> io::Result<IoUring> {
    let locked = lock::locked();
    let is_current = GENERATION.replace(locked.generation) == locked.generation;
    if let Some(ring) = RING.take().filter(|_| is_current) {
        return Ok(ring);
    }
    let ring = new_ring()?;
    let directories: Vec<_> = locked.directories.iter().map(|file| file.as_raw_fd()).collect();
    if !directories.is_empty() {
        ring.submitter().register_files(&directories)?;
    }
    Ok(ring)
}

/// Returns why this process cannot use io_uring, or `None` if it can.
pub fn io_uring_refusal() -> Option<&'static str> {
    static REFUSAL: OnceLock<Option<String>> = OnceLock::new();
    let probe = || new_ring().err().map(|error| error.to_string());
    REFUSAL.get_or_init(probe).as_deref()
}

/// Yields the outcomes of requests in the order of the requests. Dropping it waits for those in flight.
pub(super) struct Queue<I> {
    ring: Option<IoUring>,
    requests: I,
    depth: usize,
    /// The submitted requests, each with the kernel's result once it has completed.
    submitted: VecDeque<(Io<RealFile>, Option<i32>)>,
    /// The `user_data` of the first request in `submitted`.
    first: u64,
}

impl<I: Iterator<Item = Io<RealFile>>> Queue<I> {
    pub(super) fn start(depth: usize, requests: I) -> Self {
        let is_useful = depth > 1 && io_uring_refusal().is_none();
        let ring = is_useful.then(|| take_ring().ok());
        let mut queue = Self {
            ring: ring.flatten(),
            requests,
            depth: depth.min(ENTRIES as usize),
            submitted: VecDeque::new(),
            first: 0,
        };
        queue.fill();
        queue
    }

    fn fill(&mut self) {
        let Some(ring) = &mut self.ring else { return };
        while self.submitted.len() < self.depth
            && let Some(mut request) = self.requests.next()
        {
            let entry = entry(&mut request).user_data(self.first + self.submitted.len() as u64);
            self.submitted.push_back((request, None));
            // SAFETY: `submitted` keeps the file and the buffer, whose address does not change, until `wait_first` has
            // seen the completion. `drop` waits for all of them, and `enter` does not unwind.
            unsafe { ring.submission().push(&entry) }.expect("the ring is at least as large as the depth");
            // Submit now, so that the disk can start while the next request is prepared.
            enter(ring, 0);
        }
    }
}

impl<I> Queue<I> {
    fn wait_first(&mut self) -> Option<(Io<RealFile>, i32)> {
        let ring = self.ring.as_mut()?;
        loop {
            for completion in ring.completion() {
                self.submitted[(completion.user_data() - self.first) as usize].1 = Some(completion.result());
            }
            if let Some(result) = self.submitted.front()?.1 {
                self.first += 1;
                return self.submitted.pop_front().map(|(request, _)| (request, result));
            }
            enter(ring, 1);
        }
    }
}

impl<I: Iterator<Item = Io<RealFile>>> Iterator for Queue<I> {
    type Item = Completed<RealFile>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ring.is_none() {
            return self.requests.next().map(Io::perform);
        }
        self.fill();
        self.wait_first().map(|(request, result)| finish(request, result))
    }
}

impl<I> Drop for Queue<I> {
    fn drop(&mut self) {
        while self.wait_first().is_some() {}
        if let Some(ring) = self.ring.take() {
            RING.set(Some(ring));
        }
    }
}

fn entry(request: &mut Io<RealFile>) -> squeue::Entry {
    let fd = types::Fd(request.file.as_raw_fd());
    // A length that does not fit into 32 bits is reduced. `finish` treats the result like any other short transfer.
    let len = u32::try_from(request.buffer.len()).unwrap_or(1 << 30);
    let (memory, offset) = (request.buffer.as_mut_ptr(), request.offset);
    match request.kind {
        Kind::Read => opcode::Read::new(fd, memory, len).offset(offset).build(),
        Kind::Write => opcode::Write::new(fd, memory, len).offset(offset).build(),
        Kind::Sync => opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build(),
    }
}

/// Submits what is queued and waits for `completions` results.
fn enter(ring: &IoUring, completions: usize) {
    while let Err(error) = ring.submit_and_wait(completions) {
        match error.raw_os_error() {
            Some(libc::EINTR | libc::EAGAIN | libc::EBUSY | libc::ENOMEM) => std::thread::yield_now(),
            _ => {
                // The kernel may still write into the buffers, so this thread can neither return nor unwind.
                tracing::error!(%error, "io_uring failed with requests in flight; stopping");
                std::process::abort();
            }
        }
    }
}

fn finish(mut request: Io<RealFile>, result: i32) -> Completed<RealFile> {
    match usize::try_from(result) {
        Ok(len) if len == request.buffer.len() => (request, Ok(())),
        Ok(len) if request.kind == Kind::Read && request.file.is_end(len) => {
            request.buffer[len..].fill(0);
            (request, Ok(()))
        }
        // The whole request is repeated, because its remainder may not be aligned.
        Ok(_) => request.perform(),
        Err(_) if -result == libc::ENOMEM && request.kind != Kind::Sync => request.perform(),
        // These errors mean that the request was not carried out. Other errors are final, because a repeated sync would
        // hide them.
        Err(_) if matches!(-result, libc::EINTR | libc::EAGAIN | libc::ECANCELED) => request.perform(),
        Err(_) => (request, Err(io::Error::from_raw_os_error(-result))),
    }
}
