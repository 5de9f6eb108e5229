//! Finds the threads that alternate their writes between several files, as a call recorder does, and spend most of
//! their time waiting for those writes.

use std::ops::Range;
use std::time::Duration;

use holdfast_storage::types::Ino;
use holdfast_system::clock::boottime;
use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(5);
/// A thread is reported if it waits for at least this share of its time. Time in the kernel is not measured, so a
/// thread that does nothing but write reaches about 80 %.
const WAITING_PERCENT_MIN: u128 = 60;
const SLOTS: usize = 256;

/// The watched threads, indexed by thread id modulo `SLOTS`. A thread whose slot is taken by another is not watched.
static THREADS: [Mutex<Option<Writer>>; SLOTS] = [const { Mutex::new(None) }; SLOTS];

#[derive(Default)]
struct Writer {
    thread: u32,
    /// The beginning of the current period.
    since: Duration,
    waited: Duration,
    /// The highest and the last inode number that the thread has written, and how often it has switched to a file that
    /// it may have written before. A program that copies files never switches back.
    newest: u64,
    last: u64,
    returns: u32,
    writes: u32,
    /// Two of the thread's files and the percentage of time that it waited, if it mostly waited in the last period.
    waiting: Option<([Ino; 2], u128)>,
}

impl Writer {
    fn count(&mut self, ino: Ino, wait: &Range<Duration>) {
        self.waited += wait.end.saturating_sub(wait.start);
        self.writes += 1;
        self.returns += u32::from(std::mem::replace(&mut self.last, ino.0) != ino.0 && ino.0 <= self.newest);
        self.newest = self.newest.max(ino.0);
        let elapsed = wait.end.saturating_sub(self.since);
        if elapsed >= PERIOD {
            let percent = (100 * self.waited.as_micros() / elapsed.as_micros()).min(100);
            let is_waiting = percent >= WAITING_PERCENT_MIN && self.returns > self.writes / 4;
            *self = Self {
                thread: self.thread,
                since: wait.end,
                waiting: is_waiting.then_some(([ino, Ino(self.newest)], percent)),
                ..Self::default()
            };
        }
    }

    fn has_ended(&self, now: Duration) -> bool {
        now > self.since + 2 * PERIOD
    }
}

pub(super) fn count(thread: u32, ino: Ino, wait: Range<Duration>) {
    if let Some(mut slot) = THREADS[thread as usize % SLOTS].try_lock() {
        slot.take_if(|writer| writer.has_ended(wait.start));
        let writer = slot.get_or_insert_with(|| Writer {
            thread,
            since: wait.start,
            ..Writer::default()
        });
        if writer.thread == thread {
            writer.count(ino, &wait);
        }
    }
}

/// Returns, for each thread that mostly waits, two of its files and the percentage of time that it waits. Two files are
/// returned because one may be the program's log file.
pub fn waiting_writers() -> impl Iterator<Item = ([Ino; 2], u128)> {
    let now = boottime();
    THREADS
        .iter()
        .filter_map(move |slot| slot.lock().as_ref().filter(|it| !it.has_ended(now))?.waiting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorder_that_mostly_waits_is_told_from_an_idle_one_and_from_a_copy() {
        let percent = |wait_us, file: fn(u64) -> u64| {
            let mut writer = Writer::default();
            for ms in 0..6000 {
                let began = Duration::from_millis(ms);
                writer.count(Ino(file(ms)), &(began..began + Duration::from_micros(wait_us)));
            }
            writer.waiting.map(|(_, percent)| percent)
        };
        assert_eq!(percent(800, |ms| ms % 25), Some(80));
        assert_eq!(percent(300, |ms| ms % 25), None);
        assert_eq!(percent(800, |ms| ms / 3), None);
        assert_eq!(percent(800, |ms| 1000 - ms / 20), None);
    }
}
