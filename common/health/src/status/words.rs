//! Formats quantities, roles, lists and errors for people.

use holdfast_proto::control::Role;
use std::error::Error;

/// Returns a role as one word. The word is also the value of `role` in the JSON output, so it must not change.
pub fn role(role: Role) -> &'static str {
    match role {
        Role::Unspecified | Role::Starting => "starting",
        Role::Standby => "standby",
        Role::CatchingUp => "catching-up",
        Role::Promoting => "promoting",
        Role::Active => "active",
        Role::Suspended => "suspended",
        Role::Lost => "lost",
        Role::Handover => "handover",
        Role::Candidate => "candidate",
        Role::Halted => "halted",
        Role::Down => "down",
    }
}

/// Formats a size, such as `0 B` or `1.5 MiB`.
pub fn bytes(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let Some(power) = bytes
        .checked_ilog2()
        .map(|log| (log / 10) as usize)
        .filter(|&power| power > 0)
    else {
        return format!("{bytes} B");
    };
    let power = power.min(units.len());
    let tenths = u128::from(bytes) * 10 / (1u128 << (10 * power));
    format!("{}.{} {}", tenths / 10, tenths % 10, units[power - 1])
}

/// Formats milliseconds as seconds, such as `0.61 s`.
pub fn seconds(ms: u64) -> String {
    format!("{}.{:02} s", ms / 1000, ms % 1000 / 10)
}

/// Formats a duration, such as `5 s`, `1 min 20 s`, `3 h 2 min`, `365 days` or `2 days 5 h`.
pub fn duration(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..172_800 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => match (seconds / 86_400, seconds % 86_400 / 3600) {
            (days, 0) => format!("{days} days"),
            (days, hours) => format!("{days} days {hours} h"),
        },
    }
}

/// Formats a number with its noun, such as `1 file` or `2 files`.
pub fn count(number: u64, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// Joins items for a sentence, such as `n1`, `n1 and n2` or `n1, n2 and n3`.
pub fn list(items: &[impl AsRef<str>]) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    match items.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => items.concat(),
    }
}

/// Describes a failed gRPC call: the peer's error message, or why the connection to it has failed.
pub fn refusal(status: &tonic::Status) -> String {
    let causes = std::iter::successors(status.source(), |error: &&dyn Error| (*error).source());
    match causes.last() {
        // Use the innermost cause. The outer errors say only what the transport was doing.
        Some(cause) => {
            let cause = cause.to_string();
            let cause = cause.split(" (os error").next().unwrap_or_default();
            format!(
                "connection failed: {}",
                cause.replace("deadline has elapsed", "timed out")
            )
        }
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => holdfast_system::escape::printable(status.message()),
    }
}

/// Leaves out the middle of a text that is too long for a status message, such as one with a user's path.
pub fn abridge(text: &str) -> String {
    const END_CHARS: usize = 400;
    match text
        .char_indices()
        .nth(END_CHARS)
        .zip(text.char_indices().nth_back(END_CHARS))
    {
        Some(((head, _), (tail, _))) if head < tail => format!("{}...{}", &text[..head], &text[tail..]),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(3 << 30), "3.0 GiB");
        assert_eq!(bytes(u64::MAX), "16777215.9 TiB");
        let durations = [59, 3660, 47 * 3600, 53 * 3600, 365 * 86_400].map(duration);
        assert_eq!(durations, ["59 s", "1 h 1 min", "47 h 0 min", "2 days 5 h", "365 days"]);
        assert_eq!(count(1, "file"), "1 file");
        assert_eq!([list(&["a"]), list(&["a", "b", "c"])], ["a", "a, b and c"]);
    }
}
