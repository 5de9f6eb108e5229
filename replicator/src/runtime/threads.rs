//! Runs each of the node's workers on a thread of its own.

use super::apply_pace::ApplyPace;
use super::clock;
use crate::error::ReplicaError;
use crate::node::worker::{
    ApplyProgress, ApplyWork, ApplyWorker, CheckpointWorker, KeysWanted, LogOutcome, LogWork, LogWorker, POLL_EVERY_MS,
    Reader, Report,
};
use crate::raft::memory_log::Wanted;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_system::clock::boottime_ms;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(POLL_EVERY_MS);
/// The older part of the log is read at this priority, because this node's own catch-up comes first.
const OLDER_LOG_NICE: i32 = 10;

/// The workers' channel to the node. Sending fails only when the node has stopped, and the workers still finish their
/// queues.
type Reports = tokio::sync::mpsc::UnboundedSender<Report>;

/// The queues through which the node's driver sends work. Dropping them ends each thread once its work is done, except
/// the log thread, which waits for `LogWork::End`.
pub(super) struct WorkQueues {
    pub(super) log: Sender<LogWork>,
    pub(super) apply: Sender<ApplyWork>,
    pub(super) checkpoint: SyncSender<()>,
    pub(super) probe: SyncSender<()>,
    pub(super) keys: crossbeam_channel::Sender<KeysWanted>,
    pub(super) entries: Sender<Wanted>,
}

pub(super) struct Threads {
    /// All threads but the checkpoint thread. They end first, because the log thread may need checkpoints until it
    /// ends.
    others: Vec<JoinHandle<()>>,
    checkpoint: JoinHandle<()>,
}

pub(super) fn spawn(name: &'static str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, ReplicaError> {
    let thread = std::thread::Builder::new().name(name.into());
    thread.spawn(run).map_err(|error| ReplicaError::Thread(name, error))
}

impl Threads {
    pub(super) fn start(
        log: LogWorker<RealDisk, Rocks>,
        apply: ApplyWorker<RealDisk, Rocks>,
        checkpoint: CheckpointWorker<RealDisk, Rocks>,
        reader: &Reader<RealDisk, Rocks>,
        reports: &Reports,
    ) -> Result<(Self, WorkQueues), ReplicaError> {
        let (to_log, log_work) = channel();
        let (to_apply, apply_work) = channel();
        let (to_checkpoint, checkpoint_requests) = sync_channel(1);
        let (to_probe, probe_requests) = sync_channel(1);
        let (to_keys, keys_work) = crossbeam_channel::unbounded();
        let (to_entries, entries_work) = channel();
        let to_node = reports.clone();
        let requests = to_checkpoint.clone();
        let log = spawn("hf-log", move || run_log(log, &log_work, &requests, &to_node))?;
        let to_node = reports.clone();
        let apply = spawn("hf-apply", move || run_apply(apply, &apply_work, &to_node))?;
        let to_node = reports.clone();
        let trims = to_log.clone();
        let checkpoint = spawn("hf-checkpoint", move || {
            run_checkpoints(checkpoint, &checkpoint_requests, &trims, &to_node);
        })?;
        // Each kind of read has its own threads, so that none waits for another's disk access.
        let read_keys = |reader: &Reader<_, _>, wanted| reader.read_keys(&wanted);
        let probe = |reader: &Reader<_, _>, ()| Report::Probed(reader.probe());
        let others = vec![
            log,
            apply,
            spawn_reader("hf-keys-0", reader, keys_work.clone(), reports, read_keys)?,
            spawn_reader("hf-keys-1", reader, keys_work, reports, read_keys)?,
            spawn_reader("hf-entries", reader, entries_work, reports, read_entries)?,
            spawn_reader("hf-probe", reader, probe_requests, reports, probe)?,
        ];
        let older = reader.clone();
        // This thread is not joined. It ends when it has read the older log, or when the log's writer is dropped.
        spawn("hf-older", move || {
            older.read_last_changed();
            let _ = rustix::process::nice(OLDER_LOG_NICE);
            older.into_older_log()();
        })?;
        let queues = WorkQueues {
            log: to_log,
            apply: to_apply,
            checkpoint: to_checkpoint,
            probe: to_probe,
            keys: to_keys,
            entries: to_entries,
        };
        Ok((Self { others, checkpoint }, queues))
    }

    /// Waits until all work is done. The node must have stopped.
    pub(super) fn join(self) -> Result<(), ReplicaError> {
        let panicked = |_| ReplicaError::Thread("of a worker", std::io::Error::other("it panicked"));
        for thread in self.others {
            thread.join().map_err(panicked)?;
        }
        self.checkpoint.thread().unpark();
        self.checkpoint.join().map_err(panicked)
    }
}

/// Starts a thread that calls `read` for each item of `work` and reports the result.
fn spawn_reader<T>(
    name: &'static str,
    reader: &Reader<RealDisk, Rocks>,
    work: impl IntoIterator<Item = T> + Send + 'static,
    reports: &Reports,
    read: impl Fn(&Reader<RealDisk, Rocks>, T) -> Report + Send + 'static,
) -> Result<JoinHandle<()>, ReplicaError> {
    let reader = reader.clone();
    let reports = reports.clone();
    spawn(name, move || {
        for item in work {
            if reports.send(read(&reader, item)).is_err() {
                return;
            }
        }
    })
}

fn read_entries(reader: &Reader<RealDisk, Rocks>, wanted: Wanted) -> Report {
    #[expect(clippy::disallowed_methods, reason = "this paces catch-up and waits for nothing")]
    std::thread::sleep(Duration::from_millis(wanted.portion.rest_ms));
    reader.read_entries(wanted)
}

/// Writes batches while there are any, and otherwise waits for work. A full log asks for a checkpoint.
fn run_log(
    mut worker: LogWorker<RealDisk, Rocks>,
    queue: &Receiver<LogWork>,
    checkpoints: &SyncSender<()>,
    reports: &Reports,
) {
    while !worker.has_ended() {
        if worker.begin(clock::now()) {
            match worker.write() {
                LogOutcome::Report(report) => drop(reports.send(report)),
                LogOutcome::NeedsCheckpoint => drop(checkpoints.try_send(())),
            }
            worker.finish(boottime_ms());
        } else {
            let Ok(work) = queue.recv() else { return };
            worker.push(work);
        }
        // Take everything that has arrived meanwhile, so that the next batch shares one sync.
        for work in queue.try_iter() {
            worker.push(work);
        }
    }
}

/// Applies entries while there are any, and otherwise waits for work. On a full disk it tries again periodically.
fn run_apply(mut worker: ApplyWorker<RealDisk, Rocks>, queue: &Receiver<ApplyWork>, reports: &Reports) {
    loop {
        for work in queue.try_iter() {
            worker.push(work);
        }
        let mut pace = ApplyPace::new();
        let next = match worker.step(&mut |report| drop(reports.send(report)), &mut || pace.rest_if_due()) {
            ApplyProgress::Worked => continue,
            ApplyProgress::Idle => queue.recv().map_err(RecvTimeoutError::from),
            ApplyProgress::NoSpace => queue.recv_timeout(POLL_EVERY),
        };
        match next {
            Ok(work) => worker.push(work),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Publishes a checkpoint whenever one is due or requested, and then lets the log thread trim the log.
fn run_checkpoints(
    mut worker: CheckpointWorker<RealDisk, Rocks>,
    requests: &Receiver<()>,
    log: &Sender<LogWork>,
    reports: &Reports,
) {
    loop {
        match requests.recv_timeout(POLL_EVERY) {
            Ok(()) => worker.request(),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let Some(due) = worker.poll() else { continue };
        match worker.run(due, boottime_ms()) {
            Ok(done) => {
                if !done.has_advanced {
                    // Pause, or a full log would keep this thread and the log thread spinning. `Threads::join` cuts the
                    // pause short.
                    std::thread::park_timeout(POLL_EVERY);
                }
                drop(log.send(LogWork::Trim(done.trim_to)));
            }
            Err(error) => {
                drop(reports.send(Report::CheckpointFailed(error)));
                return;
            }
        }
    }
}
