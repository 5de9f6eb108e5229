//! The times of events, as an operator reads and types them.

use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime, format_description::well_known::Rfc3339};

#[derive(Debug, thiserror::Error)]
#[error(
    "expected a duration such as \"2h\", or a time such as \"03:15\", \"2026-03-01\", \"2026-03-01 03:15\" or \
     \"2026-03-01T03:15:00Z\"; got {0:?}"
)]
pub struct InvalidTime(String);

/// Formats a time as `2026-03-01T03:15:00.000Z`.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok();
    time.and_then(|time| time.format(format).ok()).unwrap_or_default()
}

/// Formats a time as `2026-03-01 04:15:00 CET`, in the offset that applied at that time.
pub fn local(unix_ms: u64) -> String {
    let mut text = [0u8; 64];
    let length = broken_down(unix_ms).map_or(0, |fields| {
        // SAFETY: the buffer's length is passed with it, the format ends in a NUL, and `fields` came from localtime_r.
        unsafe {
            libc::strftime(
                text.as_mut_ptr().cast(),
                text.len(),
                c"%F %T %Z".as_ptr(),
                &raw const fields,
            )
        }
    });
    String::from_utf8_lossy(&text[..length]).into_owned()
}

/// Parses the argument of `--since` into Unix milliseconds. A time without an offset is local, and a time without a date
/// is its latest occurrence.
pub fn parse_since(text: &str, now_unix_ms: u64) -> Result<u64, InvalidTime> {
    parse(text.trim(), now_unix_ms).ok_or_else(|| InvalidTime(text.to_owned()))
}

fn parse(text: &str, now_ms: u64) -> Option<u64> {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    if let Ok(number) = text.trim_start_matches('@').parse::<u64>() {
        // Seconds since 1970 have ten digits and milliseconds thirteen. A small number lacks its unit.
        return match number {
            0 | 100_000_000_000.. => Some(number),
            1_000_000_000.. => Some(number * 1000),
            _ => None,
        };
    }
    if let Ok(ago) = humantime::parse_duration(text.trim_start_matches('-').trim_end_matches("ago").trim()) {
        return Some(now_ms.saturating_sub(ago.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        return Some((time.unix_timestamp_nanos() / 1_000_000).try_into().unwrap_or(0));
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

fn local_time(text: &str) -> Option<u64> {
    let format = format_description!("[year]-[month]-[day] [hour padding:none]:[minute][optional [:[second]]]");
    let time = PrimitiveDateTime::parse(text, format).ok()?;
    let mut fields = broken_down(0)?;
    (fields.tm_year, fields.tm_mon) = (time.year() - 1900, i32::from(u8::from(time.month())) - 1);
    (fields.tm_mday, fields.tm_hour) = (time.day().into(), time.hour().into());
    (fields.tm_min, fields.tm_sec, fields.tm_isdst) = (time.minute().into(), time.second().into(), -1);
    // SAFETY: the pointer is valid for the call, and nothing in this process changes TZ.
    let seconds = unsafe { libc::mktime(&raw mut fields) };
    Some(u64::try_from(seconds).unwrap_or(0) * 1000)
}

fn broken_down(unix_ms: u64) -> Option<libc::tm> {
    let seconds = libc::time_t::try_from(unix_ms / 1000).ok()?;
    // SAFETY: all zeros is a valid `tm`, both pointers are valid for the call, and nothing in this process changes TZ.
    unsafe {
        let mut fields: libc::tm = std::mem::zeroed();
        (!libc::localtime_r(&raw const seconds, &raw mut fields).is_null()).then_some(fields)
    }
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
