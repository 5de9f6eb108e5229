//! Reads everything that this node has stored, from time to time and paced, or at once if an operator asks.

use super::Repairer;
use super::record::Record;
use super::repairer::no_thread;
use crate::background;
use crate::sync::lock;
use bytes::Bytes;
use holdfast_proto::control::{Scrub, ScrubEvent, ScrubResult};
use holdfast_replicator::runtime::clock::{boottime_ms, unix_ms};
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::integrity::scrub::{self, Step};
use holdfast_storage::meta::Meta as _;
use holdfast_storage::meta::digest;
use holdfast_storage::store::identity::hex;
use holdfast_storage::types::{BLOCK, Ino};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tonic::Status;

/// After a start others have a need of the disk first.
const SETTLE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(60);
const SAVE_EVERY_MS: u64 = 5_000;
/// Blocks that were being changed are looked at once more.
const AGAIN: Duration = Duration::from_secs(1);
/// What a key costs, in bytes read, for the pace.
const KEY_COST: u64 = 256;
/// The most corrupt blocks that one answer names.
const CORRUPT_NAMED: usize = 100;
const TELL_EVERY: Duration = Duration::from_millis(200);

/// What is known of it; the task writes, status and the operator's command read.
#[derive(Default)]
pub(in super::super) struct Scrubber {
    state: Mutex<State>,
    /// Somebody wants it now.
    now: Notify,
}

#[derive(Default)]
struct State {
    record: Record,
    keys_total: u64,
    next_unix_ms: u64,
    trouble: Option<String>,
    /// Operators, each of whom is told what it came to: by then the record may be that of the next one.
    waiting: Vec<oneshot::Sender<Scrub>>,
    /// A new one is to begin, in the place of any that is under way. Only the task changes the record.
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
            mended: record.mended,
            next_unix_ms: if record.next.is_some() { 0 } else { self.next_unix_ms },
            trouble: self.trouble.clone().unwrap_or_default(),
            metadata_differ: record.metadata_differ,
            unjudged: record.unjudged,
            last: record.last.map(|last| ScrubResult {
                keys: last.keys,
                bytes: last.bytes,
                found: last.found,
                mended: last.mended,
                metadata_differ: last.metadata_differ,
                unjudged: last.unjudged,
            }),
        }
    }

    /// Somebody waits for it, and therefore it has no pace.
    fn is_asked(&mut self) -> bool {
        self.waiting.retain(|operator| !operator.is_closed());
        !self.waiting.is_empty()
    }

    /// For who waits: nothing of one that is about to be given up.
    fn progress(&self) -> Result<ScrubEvent, Status> {
        match &self.trouble {
            Some(why) => Err(Status::unavailable(why)),
            None => Ok(ScrubEvent {
                scrub: (!self.begin_now).then(|| self.message()),
                ..ScrubEvent::default()
            }),
        }
    }

    /// Whether one is under way now: the one that was, or a new one if that is asked for or due.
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
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(in super::super) fn message(&self) -> Scrub {
        self.state().message()
    }

    /// Until a whole one has ended, which begins now or is another operator's, or nobody listens any more.
    pub(in super::super) async fn run_now(
        &self,
        repairer: &Repairer,
        events: mpsc::Sender<Result<ScrubEvent, Status>>,
    ) {
        let (tell, mut told) = oneshot::channel();
        {
            let mut state = self.state();
            state.trouble = None;
            // What a paced one has read before doesn't count: it begins anew. Another operator's is joined.
            state.begin_now |= !state.is_asked();
            state.waiting.push(tell);
        }
        self.now.notify_one();
        loop {
            let event = match tokio::time::timeout(TELL_EVERY, &mut told).await {
                Ok(outcome) => Ok(ScrubEvent {
                    scrub: Some(outcome.expect("who waits is told")),
                    damaged: still_corrupt(repairer),
                    done: true,
                }),
                Err(_) => self.state().progress(),
            };
            let goes_on = event.as_ref().is_ok_and(|event| !event.done);
            if events.send(event).await.is_err() || !goes_on {
                return;
            }
        }
    }
}

/// One sentence for each block that is still corrupt.
fn still_corrupt(repairer: &Repairer) -> Vec<String> {
    let left = repairer.integrity.damage().left.clone();
    let sentences = left.into_iter().take(CORRUPT_NAMED).map(|((ino, number), why)| {
        let path = crate::paths::path(repairer.local.handle.store(), ino);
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
        let mut state = scrubber.state();
        state.record = record;
        // What wasn't mended is known in memory alone: it is looked for, rather than forgotten until tomorrow.
        state.begin_now |= state.record.next.is_none() && state.record.found > state.record.mended;
    }
    let _ = tokio::time::timeout(SETTLE, scrubber.now.notified()).await;
    loop {
        if !scrubber.state().begin_if_due(unix_ms(), every_ms) {
            let left_ms = scrubber.state().next_unix_ms.saturating_sub(unix_ms());
            // Or for another reason: looked at again in any case.
            let _ = tokio::time::timeout(Duration::from_millis(left_ms), scrubber.now.notified()).await;
            continue;
        }
        match through(&repairer).await {
            Ok(()) => scrubber.state().trouble = None,
            Err(error) => {
                repairer.local.handle.read_failed(&error);
                let why = format!("reading the store failed: {}", chain(&error));
                if scrubber.state().trouble.replace(why.clone()).is_none() {
                    tracing::error!(why, "the scrub stopped");
                }
                let _ = tokio::time::timeout(RETRY, scrubber.now.notified()).await;
                // What lies before that place is read again when its time comes.
                let mut state = scrubber.state();
                if unix_ms() >= state.record.began_unix_ms.saturating_add(every_ms) {
                    state.record = state.record.begin(unix_ms());
                }
            }
        }
        save(&repairer).await;
    }
}

/// On a thread that may block: the disk may be ill.
async fn save(repairer: &Repairer) {
    let record = repairer.scrubber.state().record.clone();
    let store = repairer.local.config.store.path.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || record.write(&store)).await {
        tracing::warn!(%error, "could not save the scrub's progress; it starts over after a restart");
    }
}

/// From where it was to the end, or until a new one is asked for.
async fn through(repairer: &Arc<Repairer>) -> Result<(), StoreError> {
    let scrubber = &repairer.scrubber;
    let store = repairer.local.handle.store().clone();
    let rate = repairer.local.config.scrub.rate;
    let mut saved_ms = boottime_ms();
    scrubber.state().keys_total = store.meta.count()?;
    let is_to_verify = scrubber.state().record.is_to_verify();
    let mut unverified = None;
    if is_to_verify {
        let asked = scrubber.clone();
        let mut since = boottime_ms();
        // Gone with this future, when the daemon ends: then there is no rest any more.
        let (_here, gone) = std::sync::mpsc::channel::<()>();
        let pause = move || {
            if !asked.state().is_asked() {
                let took_ms = boottime_ms().saturating_sub(since);
                let _ = gone.recv_timeout(rest(0, digest::KEYS_AT_ONCE, rate, took_ms));
            }
            since = boottime_ms();
        };
        match repairer.verify_at_pace(pause).await {
            Ok(true) => scrubber.state().record.unverified = false,
            Ok(false) => {
                scrubber.state().record.unverified = false;
                scrubber.state().record.metadata_differ = true;
                // The digest has been corrected: after a restart this wouldn't be found again.
                save(repairer).await;
            }
            // The blocks are looked at all the same.
            Err(error @ StoreError::Meta { .. }) => {
                repairer.local.handle.read_failed(&error);
                unverified = Some(error);
            }
            Err(error) => return Err(error),
        }
    }
    loop {
        let from = {
            let state = scrubber.state();
            if state.begin_now {
                return Ok(());
            }
            state.record.next.clone().unwrap_or_default()
        };
        // Digits of its own making; others begin it anew.
        let from = bytes_of(&from).unwrap_or_default();
        let since = boottime_ms();
        let reading = store.clone();
        let read = background::run("hf-side-scrub", move || scrub::step(&reading, &from));
        let step = read.await.ok_or_else(no_thread)?;
        let Step {
            next,
            keys,
            bytes,
            suspects,
            damaged,
            unreadable,
        } = step?;
        if !unreadable.is_empty() {
            tracing::error!(inodes = ?unreadable, "the attributes of these inodes are corrupt; run `holdfast check --repair`");
        }
        let suspected: Vec<(Ino, u64)> = suspects.into_iter().chain(damaged).collect();
        let mut repaired = repairer.repair(&suspected).await;
        if !repaired.undecided.is_empty() {
            tokio::time::sleep(AGAIN).await;
            let again = std::mem::take(&mut repaired.undecided);
            repaired.extend(repairer.repair(&again).await);
        }
        let is_last = next.is_none();
        if let Some(error) = unverified.take_if(|_| is_last) {
            // Not "sound": it begins anew, with the digest.
            scrubber.state().begin_now = true;
            return Err(error);
        }
        let asked = {
            let mut state = scrubber.state();
            // Its end would be taken for that of the one that was asked for meanwhile.
            if state.begin_now {
                return Ok(());
            }
            let record = &mut state.record;
            record.keys += keys;
            record.bytes += bytes;
            record.found += repaired.count + repaired.left.len() as u64;
            record.mended += repaired.count;
            record.unjudged += repaired.undecided.len() as u64;
            record.metadata_differ |= !unreadable.is_empty();
            record.next = next.map(|key| hex(&key));
            if is_last {
                record.ended_unix_ms = unix_ms();
                record.last = None;
                for operator in std::mem::take(&mut state.waiting) {
                    // Fails for one who has gone.
                    let _ = operator.send(state.message());
                }
            }
            state.is_asked()
        };
        if is_last {
            let Scrub {
                keys,
                bytes,
                found,
                mended,
                ..
            } = scrubber.message();
            tracing::info!(keys, bytes, found, repaired = mended, "the scrub has finished");
            return Ok(());
        }
        if boottime_ms() >= saved_ms + SAVE_EVERY_MS {
            saved_ms = boottime_ms();
            save(repairer).await;
        }
        if !asked {
            let took_ms = boottime_ms().saturating_sub(since);
            let _ = tokio::time::timeout(rest(bytes, keys, rate, took_ms), scrubber.now.notified()).await;
        }
    }
}

/// After so much was read in so many milliseconds, to read no faster than that in the long run.
fn rest(bytes: u64, keys: u64, bytes_per_s: u64, took_ms: u64) -> Duration {
    let due_ms = (bytes + keys * KEY_COST) * 1000 / bytes_per_s;
    Duration::from_millis(due_ms.saturating_sub(took_ms))
}

pub(super) fn bytes_of(digits: &str) -> Option<Bytes> {
    let pairs = digits.as_bytes().chunks(2);
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    pairs.map(byte).collect::<Option<Vec<u8>>>().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_reads_at_its_pace_whatever_the_disk_could_give() {
        let rate = 20 << 20;
        for took_ms in [0, 30, 100] {
            assert_eq!(rest(2 << 20, 0, rate, took_ms), Duration::from_millis(100 - took_ms));
        }
        assert_eq!(rest(2 << 20, 0, rate, 500), Duration::ZERO);
        assert!(
            rest(0, 100_000, rate, 0) > Duration::from_secs(1),
            "names alone have a pace, too"
        );
    }
}
