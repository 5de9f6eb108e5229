//! The replicated floor: a write with Holdfast's threads and sockets, but without Raft, TLS or a store.
//!
//! A FUSE thread queues the write and wakes a loop. The loop sends it to one standby, which answers on a second
//! connection. The loop then replies to the kernel.

use std::collections::VecDeque;
use std::io::{BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;

use anyhow::Result;
use fuser::ReplyWrite;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};

const PORT: u16 = 7498;
const BUFFER_BYTES: usize = 64 << 10;

/// Reads each write from the first connection, and answers it with one byte on the second.
pub(super) fn standby(listen: Ipv4Addr) -> Result<()> {
    let listener = TcpListener::bind((listen, PORT))?;
    println!("ready");
    let mut writes = BufReader::with_capacity(BUFFER_BYTES, listener.accept()?.0);
    let mut answers = listener.accept()?.0;
    answers.set_nodelay(true)?;
    let (mut length, mut data) = ([0; 4], Vec::new());
    while writes.read_exact(&mut length).is_ok() {
        data.resize(u32::from_le_bytes(length) as usize, 0);
        writes.read_exact(&mut data)?;
        answers.write_all(&[1])?;
    }
    Ok(())
}

/// A write that the kernel waits for.
struct Request {
    /// The length of the data, and the data.
    frame: Vec<u8>,
    length: u32,
    reply: ReplyWrite,
}

/// Passes writes from the FUSE threads to the loop.
pub(super) struct Relay {
    queue: Mutex<Vec<Request>>,
    wake: OwnedFd,
}

impl Relay {
    /// Connects to the standby and starts the loop.
    pub(super) fn start(standby: Ipv4Addr) -> Result<Arc<Self>> {
        let writes = TcpStream::connect((standby, PORT))?;
        writes.set_nodelay(true)?;
        let answers = TcpStream::connect((standby, PORT))?;
        let relay = Arc::new(Self {
            queue: Mutex::default(),
            wake: eventfd(0, EventfdFlags::CLOEXEC)?,
        });
        let shared = relay.clone();
        // The thread has the name of Holdfast's, so that the report puts them in one row.
        let thread = thread::Builder::new().name("hf-loop".into());
        thread.spawn(move || shared.run(writes, answers).expect("the floor's standby answers"))?;
        Ok(relay)
    }

    /// Replies once the standby has received the data.
    pub(super) fn submit(&self, data: &[u8], reply: ReplyWrite) {
        let length = data.len() as u32;
        let frame = [&length.to_le_bytes(), data].concat();
        let request = Request { frame, length, reply };
        self.queue.lock().push(request);
        rustix::io::write(&self.wake, &1u64.to_ne_bytes()).expect("the counter does not overflow");
    }

    fn run(&self, mut writes: TcpStream, mut answers: TcpStream) -> Result<()> {
        let mut unanswered = VecDeque::new();
        loop {
            let mut sources = [
                PollFd::new(&self.wake, PollFlags::IN),
                PollFd::new(&answers, PollFlags::IN),
            ];
            rustix::io::retry_on_intr(|| poll(&mut sources, None))?;
            let [has_requests, has_answers] = sources.map(|source| !source.revents().is_empty());
            if has_requests {
                rustix::io::read(&self.wake, &mut [0; 8])?;
                let requests = std::mem::take(&mut *self.queue.lock());
                for request in requests {
                    writes.write_all(&request.frame)?;
                    unanswered.push_back(request);
                }
            }
            if has_answers {
                let count = answers.read(&mut [0; 64])?;
                anyhow::ensure!(count > 0, "the standby has ended");
                for request in unanswered.drain(..count) {
                    request.reply.written(request.length);
                }
            }
        }
    }
}
