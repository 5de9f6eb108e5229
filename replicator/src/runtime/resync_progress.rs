//! Tracks the progress of a resync on its receiver, and describes it for status.
//!
//! A resync may first *prepare* by recomputing the checksums of the local files. It then makes one or more *passes*,
//! each of which compares all metadata keys with the source's, piece by piece, and fetches what differs.

use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_proto::control::CopyProgress;
use holdfast_storage::store::KeptRecord;
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::Mutex;

use holdfast_storage::disk::Disk;
use holdfast_storage::meta::{Meta, key};
use holdfast_storage::resync::Target;

/// After this long without progress, status reports that the resync has stalled.
const STALLED_MS: u64 = 5_000;
/// From this number of passes on, status advises that the data changes too fast for the size of the log.
const MANY_PASSES: u32 = 4;
/// The remaining time is estimated from the recent pace, over a period of between once and twice this length. The pace
/// since the start would mislead, because data that this node already has is passed very quickly.
const PACE_PERIOD_MS: u64 = 15_000;

/// What this node could offer if the other two were lost during the resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fallback {
    /// The store was empty, or has not been opened yet.
    #[default]
    NotApplicable,
    /// The state from before the resync, which last changed at this time, in seconds since 1970.
    Kept {
        changed_unix_s: u64,
    },
    Nothing,
}

/// How far the resync has come.
#[derive(Clone, Default)]
pub struct Progress {
    pub source: String,
    /// The number of keys that this pass has compared.
    pub keys: u64,
    /// The source's estimate of the number of its keys.
    pub keys_total: u64,
    /// The position in the key space, between 0 and `ALL`. It is unknown until the first piece has arrived.
    position: Option<u64>,
    /// All inode numbers are below this. It is 0 if the source has not recorded that number.
    inodes: u64,
    /// The share of this pass that is done, from 0 to 1.
    share_done: f64,
    /// The bytes that have arrived.
    pub bytes: u64,
    /// The number of passes so far, including this one. Each later pass fetches what was changed during the one before.
    pub passes: u32,
    /// While the checksums are being recomputed: the number of files read so far, and their total.
    pub preparing: Option<(u64, u64)>,
    /// Why the resync is blocked, if it is. It is retried automatically.
    pub trouble: Option<String>,
    /// True if this node could not mount on its mount point.
    pub unmounted: bool,
    fallback: Fallback,
    /// The CLOCK_BOOTTIME of the last progress.
    progressed_ms: u64,
    began_unix_ms: u64,
    /// The progress at two recent moments, the earlier one first. The pace is measured from the earlier one.
    marks: [Mark; 2],
}

/// How much of the current phase was done at one moment.
#[derive(Clone, Copy, Default)]
struct Mark {
    /// The moment, in CLOCK_BOOTTIME.
    at_ms: u64,
    done: u64,
}

/// The progress that status shows. It is shared between the task that runs the resync and those that report status.
pub struct Shown(Mutex<Progress>);

impl Default for Shown {
    fn default() -> Self {
        let now_ms = boottime_ms();
        Self(Mutex::new(Progress {
            preparing: Some((0, 0)),
            progressed_ms: now_ms,
            marks: [Mark { at_ms: now_ms, done: 0 }; 2],
            began_unix_ms: unix_ms(),
            ..Progress::default()
        }))
    }
}

impl Shown {
    pub fn get(&self) -> Progress {
        self.0.lock().clone()
    }

    /// Records progress, which also shows that the resync is no longer blocked.
    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut inner = self.0.lock();
        change(&mut inner);
        inner.trouble = None;
        inner.record_progress(boottime_ms());
    }

    /// Records that a source has agreed to a pass. That does not show that data will arrive, so a blocked resync stays
    /// blocked. The pass is counted only if the resync is not blocked.
    pub fn begins(&self, source: &str, keys: u64, inodes: u64) {
        let mut inner = self.0.lock();
        let now_ms = boottime_ms();
        source.clone_into(&mut inner.source);
        inner.keys = 0;
        inner.keys_total = keys;
        inner.position = None;
        inner.inodes = inodes;
        inner.share_done = 0.0;
        inner.marks = [Mark { at_ms: now_ms, done: 0 }; 2];
        inner.preparing = None;
        if inner.trouble.is_none() {
            inner.passes += 1;
            inner.progressed_ms = now_ms;
        }
    }

    /// Records that this node could not mount on its mount point.
    pub fn unmounted(&self) {
        self.0.lock().unmounted = true;
    }

    /// Records why the resync is blocked.
    pub fn trouble(&self, why: String) {
        self.0.lock().trouble = Some(why);
    }
}

/// Updates what status says about the state from before the resync. Call it after each step, which may drop that state.
pub fn show_kept_state<D: Disk, M: Meta>(shown: &Shown, target: &Target<D, M>) {
    shown.0.lock().fallback = match target.kept_record() {
        Some(KeptRecord { changed_unix_s, .. }) => Fallback::Kept { changed_unix_s },
        None if matches!(target.history(), Ok(0)) => Fallback::NotApplicable,
        None => Fallback::Nothing,
    };
}

/// The length of a whole pass over the key space.
const ALL: u64 = 1_000_000;
/// The share of `ALL` for the file data and its checksums, which come first.
const DATA: u64 = 900_000;

/// Estimates the position of `key` between 0 and `ALL` from its inode number. Counting keys would not show the amount
/// of data, because one key may stand for half a MiB or for a few bytes.
fn position(key: &[u8], inodes: u64) -> u64 {
    let Some(prefix) = key.first() else { return ALL };
    let kinds = key::KINDS.len() as u64 - 1;
    // A key's first byte is its kind (see the table in `holdfast_storage::meta::key`). The first kind holds the
    // checksums, and gets the share `DATA`. The other kinds share the rest equally.
    let at = key::KINDS.partition_point(|kind| kind < prefix) as u64;
    let (begin, len) = match at {
        0 => (0, DATA),
        at => (DATA + (at - 1) * (ALL - DATA) / kinds, (ALL - DATA) / kinds),
    };
    let share = key::owner(key).map_or(0.0, |ino| ino.0.min(inodes) as f64 / inodes.max(1) as f64);
    begin + (len as f64 * share) as u64
}

impl Progress {
    /// Records that `keys` more keys equal the source's, and that the pass continues at the key `to`. An empty `to`
    /// ends the pass.
    pub fn has(&mut self, keys: u64, to: &[u8]) {
        let position = position(to, self.inodes);
        let previous_position = self.position.replace(position);
        // Each piece covers some share of the work that was left before it. For example, a move from position 600,000
        // to 700,000 covers a quarter of the remaining 400,000. If half of the pass was done, 0.5 + 0.5 / 4 is done
        // afterwards. The two estimates below can therefore alternate, and the result never goes back.
        let share_of_rest = match previous_position {
            _ if to.is_empty() => 1.0,
            Some(before) if position > before => (position - before) as f64 / (ALL.max(position) - before) as f64,
            // The position does not advance within one long file, so estimate from the number of keys. Do the same for
            // the first piece, whose position may be high only because the files with lower inode numbers were deleted.
            _ => match self.keys_total.saturating_sub(self.keys) {
                left if left > keys => keys as f64 / left as f64,
                _ => 0.0,
            },
        };
        self.share_done += (1.0 - self.share_done) * share_of_rest;
        self.keys = self.keys.saturating_add(keys);
    }

    /// Returns the share of this pass that is done, from 0 to 1.
    fn share(&self) -> f64 {
        let (done, all) = self.compared();
        done as f64 / all.max(1) as f64
    }

    /// Returns how much of this pass is done, and its total, in the same unit.
    fn compared(&self) -> (u64, u64) {
        match self.inodes {
            // Without the number of inodes, count keys. Their total is only an estimate, and may be too low.
            0 => (self.keys, self.keys_total.max(self.keys)),
            _ => ((self.share_done * ALL as f64).round() as u64, ALL),
        }
    }

    /// Returns how much of the current phase is done, and its total. The phase is the preparation or the pass.
    fn done(&self) -> (u64, u64) {
        self.preparing.unwrap_or_else(|| self.compared())
    }

    /// Records the time of some progress, and starts a new period for the pace when one is due.
    fn record_progress(&mut self, now_ms: u64) {
        self.progressed_ms = now_ms;
        let [_, newer] = self.marks;
        if now_ms >= newer.at_ms + PACE_PERIOD_MS {
            let (done, _) = self.done();
            self.marks = [newer, Mark { at_ms: now_ms, done }];
        }
    }

    /// Estimates the remaining time of the current phase. Returns 0 if less than 1 % is done or there was no recent
    /// progress.
    fn left_ms(&self, now_ms: u64) -> u64 {
        let (done, all) = self.done();
        let [older, _] = self.marks;
        let gained = done.saturating_sub(older.done);
        let took_ms = now_ms.saturating_sub(older.at_ms);
        if done.saturating_mul(100) < all || gained == 0 {
            return 0;
        }
        (took_ms as f64 * (all - done) as f64 / gained as f64) as u64
    }

    /// Returns the remaining time as the end of a sentence, or an empty string if it is unknown.
    fn remaining_text(&self, now_ms: u64) -> String {
        match self.left_ms(now_ms) {
            0 => String::new(),
            ms => format!(", about {} left", words::seconds(ms)),
        }
    }

    /// Returns the progress as the control protocol reports it.
    pub fn message(&self) -> CopyProgress {
        CopyProgress {
            // A blocked resync has no source.
            source: if self.trouble.is_some() {
                String::new()
            } else {
                self.source.clone()
            },
            keys: self.keys,
            keys_total: self.keys_total,
            bytes: self.bytes,
            left_ms: self.left_ms(boottime_ms()),
            permille: (self.share() * 1000.0) as u32,
        }
    }

    /// Describes the resync for the operator.
    pub fn problem(&self) -> Problem {
        let now_ms = boottime_ms();
        let stalled_ms = now_ms.saturating_sub(self.progressed_ms);
        let advice = "The resync continues automatically, even after an interruption. Keep both other nodes running until this node has caught up.";
        let stalled = words::seconds(stalled_ms);
        let is_stalled = stalled_ms >= STALLED_MS;
        let left = self.remaining_text(now_ms);
        let (what, kind) = match (&self.trouble, self.preparing) {
            (Some(why), _) => {
                let what = format!("the resync has been blocked for {stalled}: {why}");
                (what, Kind::ResyncBlocked)
            }
            (None, Some((read, files))) => {
                let mut what = format!("preparing the resync by reading the local files: {read} of {files}{left}");
                if is_stalled {
                    what += &format!("; the current file has taken {stalled}");
                }
                (what, Kind::ResyncRunning)
            }
            (None, None) => {
                let pass = match self.passes {
                    0 | 1 => String::new(),
                    pass => format!(" (pass {pass}: the previous one took longer than the log reaches back)"),
                };
                let what = format!(
                    "resyncing from {}{pass}: {:.0} % compared, {} received{left}",
                    self.source,
                    self.share() * 100.0,
                    words::bytes(self.bytes),
                );
                if is_stalled {
                    let what = format!("{what}; nothing has arrived for {stalled}");
                    (what, Kind::ResyncBlocked)
                } else {
                    (what, Kind::ResyncRunning)
                }
            }
        };
        let what = match self.fallback {
            Fallback::NotApplicable => what,
            Fallback::Kept { changed_unix_s } => {
                let age = words::duration((unix_ms() / 1000).saturating_sub(changed_unix_s));
                format!("{what}; meanwhile it keeps its consistent state of {age} ago")
            }
            Fallback::Nothing => format!(
                "{what}; meanwhile it has no consistent state, because its earlier one was divergent or its disk could \
                 not keep it"
            ),
        };
        let advice = if self.passes >= MANY_PASSES {
            format!(
                "{advice} Data changes too fast for it to finish. Wait for a lower write load, or raise `store.log_mib` on all three nodes and restart their daemons, standbys first."
            )
        } else {
            advice.to_owned()
        };
        Problem::new(kind, what).advise(advice).since(self.began_unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_storage::types::Ino;

    #[test]
    fn the_share_done_and_the_remaining_time_are_reported() {
        let progress = Progress {
            source: "n1".into(),
            keys: 250,
            keys_total: 1000,
            marks: [Mark { at_ms: 1000, done: 0 }; 2],
            ..Progress::default()
        };
        assert_eq!(progress.left_ms(2000), 3000);
        let guessed_too_low = Progress {
            keys: 2000,
            ..progress.clone()
        };
        assert_eq!(guessed_too_low.left_ms(2000), 0);
        let summary = progress.problem().summary;
        assert!(summary.contains("25 % compared"), "{summary}");
    }

    #[test]
    fn the_position_follows_the_inode_numbers() {
        let position = |key: &[u8]| position(key, 1000);
        assert_eq!(position(&key::sums(Ino(500), 9)), DATA / 2);
        let order = [
            key::sums(Ino(1), 0),
            key::sums(Ino(999), 3),
            key::child(Ino(5), 1),
            key::dirent(Ino(5), b"a"),
            key::inode(Ino(2)),
            key::inode(Ino(999)),
            key::own(key::EPOCH),
            key::class_root(Ino(3)),
            key::xattrs(Ino(999)),
        ];
        assert!(
            order
                .windows(2)
                .all(|two| two[0] < two[1] && position(&two[0]) < position(&two[1]))
        );
        assert_eq!(position(b""), ALL);
    }

    #[test]
    fn progress_is_even_in_one_long_file_and_in_the_last_of_many() {
        let long: fn(u64) -> key::Key = |piece| key::sums(Ino(2), piece * 64);
        let last: fn(u64) -> key::Key = |piece| key::sums(Ino(6400 + piece * 64), 0);
        for (to, inodes, keys_total) in [(long, 3, 6405), (last, 12_800, 25_600)] {
            let mut progress = Progress {
                inodes,
                keys_total,
                ..Progress::default()
            };
            for piece in 1..=50 {
                progress.has(64, &to(piece));
                progress.record_progress(piece * 1000);
            }
            let (share, left_ms) = (progress.share(), progress.left_ms(50_000));
            assert!((0.4..0.55).contains(&share), "{share} of {inodes}");
            assert!((45_000..75_000).contains(&left_ms), "{left_ms} of {inodes}");
            progress.has(5, b"");
            assert_eq!(progress.message().permille, 1000);
        }
    }

    /// A resync that continues after an interruption passes the data that it already has at once.
    #[test]
    fn the_remaining_time_follows_the_recent_pace() {
        let mut progress = Progress {
            keys_total: 1000,
            ..Progress::default()
        };
        let pace = |progress: &mut Progress, now_ms, keys| {
            progress.keys = keys;
            progress.record_progress(now_ms);
            progress.left_ms(now_ms)
        };
        assert_eq!(pace(&mut progress, 1000, 500), 1000);
        for second in 2..60 {
            pace(&mut progress, second * 1000, 500 + second);
        }
        let left = pace(&mut progress, 60_000, 560);
        assert!((400_000..500_000).contains(&left), "{left}");
        progress.preparing = Some((10, 100));
        progress.marks = [Mark { at_ms: 0, done: 0 }; 2];
        let problem = progress.problem();
        assert!(problem.summary.contains("10 of 100, about "), "{}", problem.summary);
    }

    #[test]
    fn a_resync_stays_blocked_until_data_arrives() {
        let shown = Shown::default();
        shown.begins("n1", 100, 0);
        shown.trouble("the connection was cut".into());
        shown.begins("n1", 100, 0);
        assert!(shown.get().problem().summary.contains("the connection was cut"));
        shown.update(|progress| progress.keys = 50);
        let problem = shown.get().problem();
        assert_eq!(problem.id(), "resync-running");
        assert!(!problem.needs_action, "{problem:?}");
        assert!(problem.summary.contains("50 % compared"), "{problem:?}");
    }

    #[test]
    fn many_passes_are_reported_with_advice() {
        let shown = Shown::default();
        for _ in 0..MANY_PASSES {
            shown.begins("n1", 100, 0);
            shown.update(|progress| progress.keys = 100);
        }
        let problem = shown.get().problem();
        assert!(
            problem.summary.contains("pass 4") && problem.advice.contains("log_mib"),
            "{problem:?}"
        );
    }

    #[test]
    fn the_problem_reports_whether_a_consistent_state_is_kept() {
        let what = |fallback| {
            let progress = Progress {
                fallback,
                ..Progress::default()
            };
            progress.problem().summary
        };
        let changed_unix_s = unix_ms() / 1000 - 7200;
        assert!(what(Fallback::Kept { changed_unix_s }).ends_with("keeps its consistent state of 2 h 0 min ago"));
        assert!(what(Fallback::Nothing).contains("it has no consistent state"));
        assert!(!what(Fallback::NotApplicable).contains("consistent"));
    }

    #[test]
    fn the_reason_for_a_blocked_resync_is_reported() {
        let shown = Shown::default();
        shown.trouble("no node is active".into());
        let problem = shown.get().problem();
        assert!(problem.needs_action && problem.summary.contains("no node is active"));
        assert_eq!(problem.id(), "resync-blocked");
    }
}
