//! Keeps the peers' store ids in the file `peers`. A thread of its own writes it, so that the node never waits for the
//! disk.

use crate::node::store_ids::{Saver, StoreIds};
use holdfast_config::atomic_file;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// One of this many consecutive failures is logged.
const LOG_EVERY: u32 = 60;

impl StoreIds {
    /// Reads the file in this store directory, and saves every later change to it.
    pub fn load(store: &Path) -> io::Result<Self> {
        let file = store.join("peers");
        let text = match std::fs::read_to_string(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text?,
        };
        let (revisions, queue) = channel();
        let saved = Arc::new(AtomicU64::new(0));
        let path = file.clone();
        let progress = saved.clone();
        let thread = std::thread::Builder::new().name("hf-peers".into());
        let saver = FileSaver {
            revisions: Some(revisions),
            thread: Some(thread.spawn(move || write_revisions(&path, &queue, &progress))?),
            saved,
        };
        Self::restore(&text, Box::new(saver)).map_err(|line| {
            let why = format!(
                "{}: expected a node number and a store id, got {line:?}",
                file.display()
            );
            io::Error::new(io::ErrorKind::InvalidData, why)
        })
    }
}

/// Passes each revision of the file's text to the thread that writes it.
struct FileSaver {
    revisions: Option<Sender<(u64, String)>>,
    thread: Option<JoinHandle<()>>,
    /// The last revision that is on disk.
    saved: Arc<AtomicU64>,
}

impl Saver for FileSaver {
    fn save(&mut self, revision: u64, text: &str) {
        if let Some(revisions) = &self.revisions {
            // The thread runs until this sender is dropped.
            let _ = revisions.send((revision, text.to_owned()));
        }
    }

    fn saved(&self) -> u64 {
        self.saved.load(Ordering::Acquire)
    }

    fn close(&mut self) {
        self.revisions = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for FileSaver {
    fn drop(&mut self) {
        self.close();
    }
}

/// Writes the newest revision, and retries until that succeeds or the sender is gone.
fn write_revisions(file: &Path, revisions: &Receiver<(u64, String)>, saved: &AtomicU64) {
    let mut unwritten = None;
    let mut failures = 0;
    loop {
        let next = match unwritten {
            Some(_) => revisions.recv_timeout(RETRY_AFTER),
            None => revisions.recv().map_err(RecvTimeoutError::from),
        };
        let is_last = matches!(next, Err(RecvTimeoutError::Disconnected));
        // Each revision is the whole file, so only the newest one is written: the last in the queue, or else the one
        // just received, or else the one whose write has failed.
        let Some((revision, text)) = revisions.try_iter().last().or(next.ok()).or(unwritten.take()) else {
            return;
        };
        match atomic_file::write(file, text.as_bytes(), 0o644) {
            Ok(()) => {
                failures = 0;
                saved.store(revision, Ordering::Release);
            }
            Err(error) => {
                if failures % LOG_EVERY == 0 {
                    let file = file.display();
                    tracing::warn!(%file, %error, "cannot save the peers' store ids; a peer with a new store is ignored until they are saved");
                }
                failures += 1;
                unwritten = Some((revision, text));
            }
        }
        if is_last {
            return;
        }
    }
}
