//! The times of events, as an operator reads and types them.

use holdfast_system::clock::timestamp;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

#[derive(Debug, thiserror::Error)]
#[error(
    "expected a duration such as \"2h\", or a time such as \"03:15\", \"2026-03-01\", \"2026-03-01 03:15\" or \
     \"2026-03-01T03:15:00Z\"; got {0:?}"
)]
pub struct InvalidTime(String);

/// Formats a time as `2026-03-01T03:15:00.000Z`.
pub fn rfc3339(unix_ms: u64) -> String {
    timestamp(unix_ms).map(|time| format!("{time:.3}")).unwrap_or_default()
}

/// Formats a time as `2026-03-01 04:15:00 CET`, in the offset that applied at that time.
pub fn local(unix_ms: u64) -> String {
    let time = timestamp(unix_ms).map(|time| time.to_zoned_datetime(TimeZone::system()));
    time.map(|time| time.strftime("%F %T %Z").to_string())
        .unwrap_or_default()
}

/// Parses the argument of `--since` into Unix milliseconds. A time without an offset is local, and a time without a
/// date is its latest occurrence.
pub(crate) fn parse_since(text: &str, now_unix_ms: u64) -> Result<u64, InvalidTime> {
    parse(text.trim(), now_unix_ms).ok_or_else(|| InvalidTime(text.to_owned()))
}

fn parse(text: &str, now_ms: u64) -> Option<u64> {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    if let Ok(number) = text.trim_start_matches('@').parse::<u64>() {
        // Seconds since 1970 have ten digits and milliseconds thirteen. A smaller number is refused, because it is a
        // duration without its unit.
        return match number {
            0 | 100_000_000_000.. => Some(number),
            1_000_000_000.. => Some(number * 1000),
            _ => None,
        };
    }
    if let Ok(ago) = humantime::parse_duration(text.trim_start_matches('-').trim_end_matches("ago").trim()) {
        return Some(now_ms.saturating_sub(ago.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time.as_millisecond().try_into().unwrap_or(0));
    }
    let on_day = |day_ms: u64, time: &str| local_time(&format!("{} {time}", local(day_ms).get(..10)?));
    let yesterday_ms = now_ms.saturating_sub(DAY_MS);
    match text {
        "now" => Some(now_ms),
        "today" => on_day(now_ms, "00:00"),
        "yesterday" => on_day(yesterday_ms, "00:00"),
        _ => local_time(&text.replace('T', " "))
            .or_else(|| local_time(&format!("{text} 00:00")))
            .or_else(|| on_day(now_ms, text).filter(|at| *at <= now_ms))
            .or_else(|| on_day(yesterday_ms, text))
            .or_else(|| as_printed(text)),
    }
}

/// Accepts a time that was pasted from the output, with its zone.
fn as_printed(text: &str) -> Option<u64> {
    local_time(text.rsplit_once(' ')?.0).filter(|at| local(*at) == text)
}

/// Parses a local date and time, with or without seconds, into Unix milliseconds.
fn local_time(text: &str) -> Option<u64> {
    let time = DateTime::strptime("%F %T", text)
        .or_else(|_| DateTime::strptime("%F %R", text))
        .ok()?;
    let timestamp = TimeZone::system().to_timestamp(time).ok()?;
    Some(timestamp.as_millisecond().try_into().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    #[test]
    fn since_accepts_durations_and_times() {
        let since = |text: &str| parse_since(text, NOW).unwrap();
        for text in [
            "2h",
            "-2h",
            "120min",
            "2 hours ago",
            "1h 60m",
            "2023-11-14T21:13:20+01:00",
        ] {
            assert_eq!(since(text), NOW - 7_200_000, "{text}");
        }
        let printed = local(NOW);
        for text in [
            &rfc3339(NOW),
            "@1700000000",
            "1700000000000",
            &printed,
            &printed[..19],
            &printed[11..19],
        ] {
            assert_eq!(since(text), NOW, "{text}");
        }
        assert_eq!(since("today"), since(&printed[..10]));
        assert_eq!(since(&printed[..16]), NOW - 20_000);
        assert_eq!(since(&local(NOW + 60_000)[11..19]), NOW + 60_000 - 86_400_000);
        assert_eq!(since("1000years"), 0);
    }

    #[test]
    fn since_refuses_what_is_no_time() {
        for text in ["", "5", "soon", "2023-13-01", "25:00", "2023-11-14 22:13:20 XYZ"] {
            let refused = parse_since(text, NOW).unwrap_err().to_string();
            assert!(refused.starts_with("expected a duration"), "{text}");
        }
    }
}
