//! Minimal replication. Each record is sent to two peers, and all three hosts write it to a zero-filled log. A record
//! is durable when two hosts have synced it.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::{Condvar, Mutex};

use crate::clock::{Deadline, now};

const PORT: u16 = 7499;
const LOG_BYTES: u64 = 64 << 20;
/// The largest number of records in one write.
const BATCH: usize = 64;

/// A log written once with zeros, so that no later write changes the file's metadata.
struct Log {
    file: File,
    at: u64,
}

impl Log {
    fn make(path: &Path) -> Result<Self> {
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(path)?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..LOG_BYTES / zeros.len() as u64 {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        Ok(Self { file, at: 0 })
    }

    fn write(&mut self, record: &[u8]) -> Result<()> {
        if self.at + record.len() as u64 > LOG_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(record, self.at)?;
        self.at += record.len() as u64;
        Ok(self.file.sync_data()?)
    }
}

/// Serves one writer: writes and syncs each record that arrives, and replies with the number of synced records.
pub(super) fn peer(listen: Ipv4Addr, log: &Path) -> Result<()> {
    let listener = TcpListener::bind((listen, PORT))?;
    let mut log = Log::make(log)?;
    println!("ready");
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let size = u32::from_le_bytes(size) as usize;
    let mut come = vec![0; size * BATCH];
    let (mut have, mut count) = (0, 0u64);
    // Records that arrive during a sync are written together in the next batch.
    loop {
        have += match stream.read(&mut come[have..]) {
            Ok(0) | Err(_) => return Ok(()),
            Ok(more) => more,
        };
        let whole = have / size;
        if whole > 0 {
            log.write(&come[..whole * size])?;
            count += whole as u64;
            stream.write_all(&count.to_le_bytes())?;
            come.copy_within(whole * size..have, 0);
            have -= whole * size;
        }
    }
}

/// This host and its two peers.
pub(super) struct Hosts {
    record: Vec<u8>,
    sending: Mutex<Sending>,
    synced: Arc<Synced>,
}

struct Sending {
    streams: Vec<TcpStream>,
    to_log: Sender<Vec<u8>>,
    sent: u64,
}

#[derive(Default)]
struct Synced {
    /// The number of records that each host has synced.
    counts: Mutex<[u64; 3]>,
    more: Condvar,
}

impl Synced {
    fn has(&self, host: usize, count: u64) {
        self.counts.lock()[host] = count;
        self.more.notify_all();
    }

    /// Waits until two of the three hosts have synced `count` records. Returns the number that two hosts have synced.
    fn wait(&self, count: u64) -> u64 {
        let mut counts = self.counts.lock();
        self.more.wait_while(&mut counts, |counts| by_two(counts) < count);
        by_two(&counts)
    }
}

fn by_two(&[a, b, c]: &[u64; 3]) -> u64 {
    a.min(b).max(a.max(b).min(c))
}

impl Hosts {
    pub(super) fn reach(log: &Path, size: usize, peers: &[Ipv4Addr]) -> Result<Self> {
        let synced = Arc::new(Synced::default());
        let mut streams = Vec::new();
        for (number, peer) in peers.iter().enumerate() {
            let mut stream = TcpStream::connect((*peer, PORT))?;
            stream.set_nodelay(true)?;
            stream.write_all(&u32::try_from(size)?.to_le_bytes())?;
            let (answers, synced) = (stream.try_clone()?, Arc::clone(&synced));
            thread::spawn(move || hear(answers, number + 1, &synced));
            streams.push(stream);
        }
        let (to_log, records) = channel();
        let (log, own) = (Log::make(log)?, Arc::clone(&synced));
        thread::spawn(move || write_here(log, &records, &own).expect("the disk takes the floor's log"));
        Ok(Self {
            record: vec![7; size],
            sending: Mutex::new(Sending {
                streams,
                to_log,
                sent: 0,
            }),
            synced,
        })
    }

    /// Sends one record to both peers and to the local log, and returns its sequence number.
    fn send(&self) -> Result<u64> {
        let mut sending = self.sending.lock();
        for stream in &mut sending.streams {
            stream.write_all(&self.record)?;
        }
        let own = sending.to_log.send(self.record.clone());
        own.context("the log's thread has ended")?;
        sending.sent += 1;
        Ok(sending.sent)
    }

    /// Sends one record and waits until two hosts have synced it.
    pub(super) fn sync(&self) -> Result<()> {
        self.synced.wait(self.send()?);
        Ok(())
    }

    /// Keeps `at_once` records in flight for `length`, and returns the mean interval between durable records in
    /// microseconds.
    pub(super) fn pace(&self, at_once: u64, length: Duration) -> Result<f64> {
        let (deadline, began) = (Deadline::after(length), now());
        let (mut sent, mut durable) = (0, 0);
        while !deadline.passed() {
            while sent < durable + at_once {
                sent = self.send()?;
            }
            durable = self.synced.wait(durable + 1);
        }
        Ok(began.elapsed().as_secs_f64() * 1e6 / durable.max(1) as f64)
    }
}

fn hear(mut answers: TcpStream, host: usize, synced: &Synced) {
    let mut count = [0; 8];
    while answers.read_exact(&mut count).is_ok() {
        synced.has(host, u64::from_le_bytes(count));
    }
}

fn write_here(mut log: Log, records: &Receiver<Vec<u8>>, synced: &Synced) -> Result<()> {
    let mut count = 0;
    while let Ok(mut batch) = records.recv() {
        count += 1;
        for record in records.try_iter().take(BATCH - 1) {
            batch.extend(record);
            count += 1;
        }
        log.write(&batch)?;
        synced.has(0, count);
    }
    Ok(())
}
