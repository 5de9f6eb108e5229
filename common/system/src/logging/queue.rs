//! A bounded queue of log lines, and the thread that writes them.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

pub(crate) struct Queue {
    capacity_bytes: usize,
    /// This lock is never held while the output is written.
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<u8>,
    /// Lines dropped after those in `lines`.
    dropped: u64,
    dropped_total: u64,
    is_writing: bool,
}

impl State {
    fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0
    }
}

impl Queue {
    pub(crate) fn start(output: impl Write + Send + 'static, capacity_bytes: usize) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self {
            capacity_bytes,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let shared = queue.clone();
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || shared.drain(output))?;
        Ok(queue)
    }

    pub(crate) fn flush_within(&self, limit: Duration) {
        let is_busy = |state: &mut State| state.is_writing || !state.is_empty();
        self.changed.wait_while_for(&mut self.state.lock(), is_busy, limit);
    }

    pub(crate) fn dropped_total(&self) -> u64 {
        self.state.lock().dropped_total
    }

    fn drain(&self, mut output: impl Write) {
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| state.is_empty());
            let (mut lines, dropped) = (std::mem::take(&mut state.lines), std::mem::take(&mut state.dropped));
            state.is_writing = true;
            drop(state);
            if dropped > 0 {
                lines.extend(
                    format!("WARN {dropped} log lines were dropped because the log's reader was too slow\n").bytes(),
                );
            }
            // If the output is closed or full, there is nowhere to report that.
            let _ = output.write_all(&lines);
            self.state.lock().is_writing = false;
            self.changed.notify_all();
        }
    }
}

/// `tracing` writes each line with one call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.dropped == 0 && state.lines.len() + line.len() <= self.capacity_bytes {
            state.lines.extend_from_slice(line);
        } else {
            state.dropped += 1;
            state.dropped_total += 1;
        }
        drop(state);
        self.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_nobody_and_every_line_is_written_or_counted() {
        const LINES: u64 = 100_000;
        let (reader, writer) = io::pipe().unwrap();
        let queue = Queue::start(writer, 100_000).unwrap();
        for number in 0..LINES {
            (&*queue).write_all(format!("line {number}\n").as_bytes()).unwrap();
        }
        queue.flush_within(Duration::from_millis(10));

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let (mut next, mut dropped) = (0, 0);
        while next < LINES {
            let line = lines.next().unwrap();
            let number: u64 = line.split(' ').nth(1).unwrap().parse().unwrap();
            if line.starts_with("WARN") {
                (next, dropped) = (next + number, dropped + number);
            } else {
                assert_eq!(number, next);
                next += 1;
            }
        }
        assert!(next == LINES && dropped > 0, "{next} lines, {dropped} dropped");
        assert_eq!(queue.dropped_total(), dropped);
        (&*queue).write_all(b"afterwards\n").unwrap();
        assert_eq!(lines.next().unwrap(), "afterwards");
    }
}
