//! The scrub, which reads this node's whole replica to find and repair corruption. It runs periodically at a limited
//! rate, or at once and at full speed if an operator requests it.

use super::Repairer;
use super::record::Record;
use super::repairer::no_thread;
use bytes::Bytes;
use holdfast_cluster::node::background;
use holdfast_proto::control::{Scrub, ScrubEvent, ScrubResult};
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::integrity::scrub::{self, Step};
use holdfast_storage::meta::{Meta as _, digest};
use holdfast_storage::store::identity::hex;
use holdfast_storage::types::{BLOCK, Ino};
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tonic::Status;

/// The scrub waits this long after the daemon starts, because other work needs the disk first.
const START_DELAY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(60);
const SAVE_EVERY_MS: u64 = 5_000;
/// Blocks that were being changed during the scrub are checked once more after this delay.
const RECHECK_AFTER: Duration = Duration::from_secs(1);
/// For the rate limit, reading one metadata key counts as this many bytes.
const KEY_COST: u64 = 256;
/// The maximum number of corrupt blocks that one answer lists.
const CORRUPT_NAMED: usize = 100;
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// The shared state of the scrub. The scrub task updates it, and the status and `holdfast scrub` read it.
#[derive(Default)]
pub(in super::super) struct Scrubber {
    state: Mutex<State>,
    /// Wakes the scrub task when an operator requests a scrub.
    wake: Notify,
}

#[derive(Default)]
struct State {
    record: Record,
    keys_total: u64,
    next_unix_ms: u64,
    error: Option<String>,
    /// The commands that wait for the scrub. Each is sent the result, because `record` may already describe the next
    /// scrub when the command reads it.
    waiting: Vec<oneshot::Sender<Scrub>>,
    /// Asks the scrub task to begin a new scrub and abandon any that is in progress. Only that task changes the record.
    begin_now: bool,
}

impl State {
    fn message(&self) -> Scrub {
        let record = &self.record;
        Scrub {
            running: record.next.is_some(),
            began_unix_ms: record.began_unix_ms,
            ended_unix_ms: record.ended_unix_ms,
            keys: record.keys,
            keys_total: self.keys_total,
            bytes: record.bytes,
            found: record.found,
            mended: record.repaired,
            next_unix_ms: if record.next.is_some() { 0 } else { self.next_unix_ms },
            trouble: self.error.clone().unwrap_or_default(),
            metadata_differ: record.metadata_differ,
            unjudged: record.unjudged,
            last: record.last.map(|last| ScrubResult {
                keys: last.keys,
                bytes: last.bytes,
                found: last.found,
                mended: last.repaired,
                metadata_differ: last.metadata_differ,
                unjudged: last.unjudged,
            }),
        }
    }

    /// Returns true if a command is waiting for the scrub, which then runs without a rate limit.
    fn has_waiting_command(&mut self) -> bool {
        self.waiting.retain(|operator| !operator.is_closed());
        !self.waiting.is_empty()
    }

    /// Returns the progress for a waiting command. It omits the figures of a scrub that is about to be abandoned.
    fn progress(&self) -> Result<ScrubEvent, Status> {
        match &self.error {
            Some(why) => Err(Status::unavailable(why)),
            None => Ok(ScrubEvent {
                scrub: (!self.begin_now).then(|| self.message()),
                ..ScrubEvent::default()
            }),
        }
    }

    /// Begins a new scrub if one is requested or due. Returns true if a scrub, old or new, is now in progress.
    fn begin_if_due(&mut self, unix_ms: u64, every_ms: u64) -> bool {
        self.next_unix_ms = self.record.due(unix_ms, every_ms);
        let is_due = self.record.next.is_none() && self.next_unix_ms <= unix_ms;
        if std::mem::take(&mut self.begin_now) || is_due {
            self.record = self.record.begin(unix_ms);
        }
        self.record.next.is_some()
    }
}

impl Scrubber {
    pub(in super::super) fn message(&self) -> Scrub {
        self.state.lock().message()
    }

    /// Returns true if the current or last scrub has found metadata that does not match its digest or cannot be decoded.
    pub(super) fn has_found_corrupt_metadata(&self) -> bool {
        self.state.lock().record.metadata_differ
    }

    /// Requests a scrub and streams its progress, until it has finished or failed, or the caller has disconnected.
    pub(crate) async fn run_now(&self, repairer: &Repairer, events: mpsc::Sender<Result<ScrubEvent, Status>>) {
        let (result_sender, mut result) = oneshot::channel();
        {
            let mut state = self.state.lock();
            state.error = None;
            // A periodic scrub restarts from the beginning, because the operator wants everything read now. A scrub
            // that another operator has requested is shared instead.
            state.begin_now |= !state.has_waiting_command();
            state.waiting.push(result_sender);
        }
        self.wake.notify_one();
        loop {
            let event = match tokio::time::timeout(PROGRESS_EVERY, &mut result).await {
                Ok(outcome) => Ok(ScrubEvent {
                    scrub: Some(outcome.expect("who waits is told")),
                    damaged: still_corrupt(repairer),
                    done: true,
                }),
                Err(_) => self.state.lock().progress(),
            };
            let is_unfinished = event.as_ref().is_ok_and(|event| !event.done);
            if events.send(event).await.is_err() || !is_unfinished {
                return;
            }
        }
    }
}

/// Returns one line of text for each block that is still corrupt.
fn still_corrupt(repairer: &Repairer) -> Vec<String> {
    let left = repairer.integrity.damage().left.clone();
    let sentences = left.into_iter().take(CORRUPT_NAMED).map(|((ino, number), why)| {
        let path = holdfast_cluster::server::paths::path(repairer.local.handle.store(), ino);
        let path = path.map_or_else(|_| String::new(), |path| format!(" (/{path})"));
        format!("inode {ino}{path}, block at {}: {why}", number * BLOCK)
    });
    sentences.collect()
}

pub(in super::super) async fn follow(repairer: Arc<Repairer>) {
    let scrubber = &repairer.scrubber;
    let store = repairer.local.config.store.path.clone();
    let every_ms = repairer.local.config.scrub.every.as_millis() as u64;
    let record = Record::read(&store);
    {
        let mut state = scrubber.state.lock();
        state.record = record;
        // The list of unrepaired blocks was only in memory. If the last scrub left any, a new scrub finds them again
        // now instead of at the next scheduled time.
        state.begin_now |= state.record.next.is_none() && state.record.found > state.record.repaired;
    }
    let _ = tokio::time::timeout(START_DELAY, scrubber.wake.notified()).await;
    loop {
        if !scrubber.state.lock().begin_if_due(unix_ms(), every_ms) {
            let left_ms = scrubber.state.lock().next_unix_ms.saturating_sub(unix_ms());
            // The wait ends when the scrub is due or requested. In both cases the loop checks again.
            let _ = tokio::time::timeout(Duration::from_millis(left_ms), scrubber.wake.notified()).await;
            continue;
        }
        match run_to_end(&repairer).await {
            Ok(()) => scrubber.state.lock().error = None,
            Err(error) => {
                repairer.local.handle.read_failed(&error);
                let why = format!("reading the store failed: {}", chain(&error));
                if scrubber.state.lock().error.replace(why.clone()).is_none() {
                    tracing::error!(why, "the scrub stopped");
                }
                let _ = tokio::time::timeout(RETRY, scrubber.wake.notified()).await;
                // The retry continues at the key that failed. When the next scrub is due, it restarts from the
                // beginning, so that the data before that key is still scrubbed regularly.
                let mut state = scrubber.state.lock();
                if unix_ms() >= state.record.began_unix_ms.saturating_add(every_ms) {
                    state.record = state.record.begin(unix_ms());
                }
            }
        }
        save(&repairer).await;
    }
}

/// Saves the record on a blocking thread, because the disk may hang.
async fn save(repairer: &Repairer) {
    let record = repairer.scrubber.state.lock().record.clone();
    let store = repairer.local.config.store.path.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || record.write(&store)).await {
        tracing::warn!(%error, "could not save the scrub's progress; it starts over after a restart");
    }
}

/// Runs the scrub from its saved position to the end, or until a new scrub is requested.
async fn run_to_end(repairer: &Arc<Repairer>) -> Result<(), StoreError> {
    let scrubber = &repairer.scrubber;
    let store = repairer.local.handle.store().clone();
    let rate = repairer.local.config.scrub.rate;
    let mut saved_ms = boottime_ms();
    scrubber.state.lock().keys_total = store.meta.count()?;
    let needs_verification = scrubber.state.lock().record.needs_verification();
    let mut unverified = None;
    if needs_verification {
        let shared_scrubber = scrubber.clone();
        let mut since = boottime_ms();
        // The sender is dropped with this future when the daemon stops. The pauses below then return at once.
        let (_alive, stopped) = std::sync::mpsc::channel::<()>();
        let pause = move || {
            if !shared_scrubber.state.lock().has_waiting_command() {
                let took_ms = boottime_ms().saturating_sub(since);
                let _ = stopped.recv_timeout(rate_limit_pause(0, digest::KEYS_AT_ONCE, rate, took_ms));
            }
            since = boottime_ms();
        };
        match repairer.verify_at_pace(pause).await {
            Ok(true) => scrubber.state.lock().record.unverified = false,
            Ok(false) => {
                scrubber.state.lock().record.unverified = false;
                scrubber.state.lock().record.metadata_differ = true;
                // The metadata did not match its digest. Save that now: `verify_at_pace` has corrected the digest, so
                // the mismatch would not be found again after a restart.
                save(repairer).await;
            }
            // The data blocks are scrubbed even though the metadata could not be verified.
            Err(error @ StoreError::Meta { .. }) => {
                repairer.local.handle.read_failed(&error);
                unverified = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    loop {
        let from = {
            let state = scrubber.state.lock();
            if state.begin_now {
                return Ok(());
            }
            state.record.next.clone().unwrap_or_default()
        };
        // The saved position is a key in hexadecimal. If that text is invalid, the scrub starts from the first key.
        let from = decode_hex(&from).unwrap_or_default();
        let since = boottime_ms();
        let reading = store.clone();
        let read = background::run("hf-side-scrub", move || scrub::step(&reading, &from));
        let step = read.await.ok_or_else(no_thread)??;
        let Step { keys, bytes, .. } = step;
        if !step.unreadable.is_empty() {
            tracing::error!(inodes = ?step.unreadable, "the attributes of these inodes are corrupt");
        }
        let suspected: Vec<(Ino, u64)> = step.suspects.into_iter().chain(step.damaged).collect();
        let mut repaired = repairer.repair(&suspected).await;
        if !repaired.undecided.is_empty() {
            tokio::time::sleep(RECHECK_AFTER).await;
            let again = std::mem::take(&mut repaired.undecided);
            repaired.extend(repairer.repair(&again).await);
        }
        let is_last = step.next.is_none();
        if let Some(error) = unverified.take_if(|_| is_last) {
            // The replica must not be reported as intact without verified metadata. A new scrub begins, and verifies
            // the digest first.
            scrubber.state.lock().begin_now = true;
            return Err(error);
        }
        let is_awaited = {
            let mut state = scrubber.state.lock();
            // A new scrub was requested meanwhile. The old scrub must not finish, or the operator would get the old
            // scrub's result.
            if state.begin_now {
                return Ok(());
            }
            let record = &mut state.record;
            record.keys += keys;
            record.bytes += bytes;
            record.found += repaired.count + repaired.left.len() as u64;
            record.repaired += repaired.count;
            record.unjudged += repaired.undecided.len() as u64;
            record.metadata_differ |= !step.unreadable.is_empty();
            record.next = step.next.map(|key| hex(&key));
            if is_last {
                record.ended_unix_ms = unix_ms();
                record.last = None;
                for operator in std::mem::take(&mut state.waiting) {
                    // Sending fails only if the command has disconnected.
                    let _ = operator.send(state.message());
                }
            }
            state.has_waiting_command()
        };
        if is_last {
            let done = scrubber.message();
            let Scrub { keys, bytes, found, .. } = done;
            tracing::info!(keys, bytes, found, repaired = done.mended, "the scrub has finished");
            return Ok(());
        }
        if boottime_ms() >= saved_ms + SAVE_EVERY_MS {
            saved_ms = boottime_ms();
            save(repairer).await;
        }
        if !is_awaited {
            let took_ms = boottime_ms().saturating_sub(since);
            let _ = tokio::time::timeout(rate_limit_pause(bytes, keys, rate, took_ms), scrubber.wake.notified()).await;
        }
    }
}

/// Returns the pause that keeps the average rate at `bytes_per_s`, after reading `bytes` and `keys` took `took_ms`.
fn rate_limit_pause(bytes: u64, keys: u64, bytes_per_s: u64, took_ms: u64) -> Duration {
    let due_ms = (bytes + keys * KEY_COST) * 1000 / bytes_per_s;
    Duration::from_millis(due_ms.saturating_sub(took_ms))
}

pub(super) fn decode_hex(digits: &str) -> Option<Bytes> {
    let pairs = digits.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    pairs.map(byte).collect::<Option<Vec<u8>>>().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_keeps_the_rate_however_fast_the_disk_is() {
        let rate = 20 << 20;
        for took_ms in [0, 30, 100] {
            assert_eq!(
                rate_limit_pause(2 << 20, 0, rate, took_ms),
                Duration::from_millis(100 - took_ms)
            );
        }
        assert_eq!(rate_limit_pause(2 << 20, 0, rate, 500), Duration::ZERO);
        assert!(
            rate_limit_pause(0, 100_000, rate, 0) > Duration::from_secs(1),
            "names alone have a pace, too"
        );
    }
}
