//! Released functions that format a progress bar as a string. The commands draw theirs with indicatif.

use std::time::Duration;

use crate::clock::Stopwatch;
use crate::words;

/// Formats a bar for `part`, which is between 0 and 1.
pub fn bar(part: f64) -> String {
    let part = part.clamp(0.0, 1.0);
    format!("[{:.<24}] {:3.0} %", "#".repeat((part * 24.0) as usize), part * 100.0)
}

/// Returns `, about 5 s left`, or nothing before the first percent.
pub fn left(part: f64, elapsed: Duration) -> String {
    if part < 0.01 {
        return String::new();
    }
    let seconds = elapsed.as_secs_f64() * (1.0 - part.min(1.0)) / part;
    format!(", about {} left", words::duration(seconds as u64))
}

/// A bar that estimates the time left from the progress since its first line.
#[derive(Default)]
pub struct Bar(Option<(f64, Stopwatch)>);

impl Bar {
    /// Returns an empty string if `all` is 0.
    pub fn line(&mut self, done: u64, all: u64) -> String {
        if all == 0 {
            return String::new();
        }
        let part = (done as f64 / all as f64).min(1.0);
        let (from, began) = *self.0.get_or_insert_with(|| (part, Stopwatch::start()));
        bar(part) + &left((part - from) / (1.0 - from).max(f64::EPSILON), began.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_format_is_unchanged() {
        assert_eq!(Bar::default().line(5, 10), "[############............]  50 %");
        assert_eq!(Bar::default().line(5, 0), "");
        assert_eq!(left(0.25, Duration::from_secs(30)), ", about 1 min 30 s left");
    }
}
