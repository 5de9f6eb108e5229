//! Reads the machine's clocks, and formats wall time for people in its time zone.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};
use rustix::time::{ClockId, clock_gettime};

/// Returns CLOCK_BOOTTIME, which advances during suspend and is never set.
pub fn boottime() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Returns CLOCK_BOOTTIME in milliseconds.
pub fn boottime_ms() -> u64 {
    let now = boottime();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}

/// Returns the time since 1970, or zero for an earlier time, which means that the clock was never set.
#[expect(clippy::disallowed_methods, reason = "this is where wall time enters")]
pub fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Returns the wall time in milliseconds since 1970, for reports and files.
pub fn unix_ms() -> u64 {
    let now = since_1970();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}

/// Returns `None` for a time beyond the calendar.
pub fn timestamp(unix_ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(unix_ms.try_into().ok()?).ok()
}

/// The present, and how far local time is from UTC.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    pub now_unix_ms: u64,
    pub offset_s: i32,
}

impl Clock {
    pub fn read() -> Self {
        let now_unix_ms = unix_ms();
        Self {
            now_unix_ms,
            offset_s: timestamp(now_unix_ms).map_or(0, |now| TimeZone::system().to_offset(now).seconds()),
        }
    }

    /// Formats a time as `12:03:07 UTC+01:00`, with the date in front unless it is today's.
    pub fn at(&self, unix_ms: u64) -> String {
        let (Some(then), Some(now)) = (self.local(unix_ms), self.local(self.now_unix_ms)) else {
            return format!("{unix_ms} ms after 1970");
        };
        let time = then.strftime(if then.date() == now.date() { "%T" } else { "%F %T" });
        format!("{time} {}", self.zone())
    }

    fn zone(&self) -> String {
        let sign = if self.offset_s < 0 { '-' } else { '+' };
        let minutes = self.offset_s.unsigned_abs() / 60;
        match minutes {
            0 => "UTC".to_owned(),
            _ => format!("UTC{sign}{:02}:{:02}", minutes / 60, minutes % 60),
        }
    }

    fn local(&self, unix_ms: u64) -> Option<DateTime> {
        Some(
            Offset::from_seconds(self.offset_s)
                .ok()?
                .to_datetime(timestamp(unix_ms)?),
        )
    }
}

/// Measures elapsed time by `CLOCK_BOOTTIME`, which also counts while the machine is suspended.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch(u64);

impl Stopwatch {
    pub fn start() -> Self {
        Self(boottime_ms())
    }

    pub fn elapsed(self) -> Duration {
        Duration::from_millis(boottime_ms().saturating_sub(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_day_is_named() {
        let noon = 1_700_000_000_000;
        let clock = Clock {
            now_unix_ms: noon,
            offset_s: 3600,
        };
        assert_eq!(clock.at(noon - 1000), "23:13:19 UTC+01:00");
        assert_eq!(
            Clock {
                offset_s: -12_600,
                ..clock
            }
            .at(noon),
            "18:43:20 UTC-03:30"
        );
        assert_eq!(clock.at(noon - 86_400_000), "2023-11-13 23:13:20 UTC+01:00");
        assert!(clock.at(u64::MAX).contains("1970"));
    }
}
