//! The units of numbers. The ending of a key names its unit, and such a key also takes a string such as `"3s"`.

use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantity {
    Count,
    /// A duration, with the length, the symbol and the name of its unit.
    Time(Duration, &'static str, &'static str),
    Mebibytes,
}

impl Quantity {
    pub(crate) fn of(key: &str) -> Self {
        match key.rsplit('_').next() {
            _ if key.ends_with("mib_s") || key.ends_with("mbit_s") => Self::Count,
            Some("ms") => Self::Time(Duration::from_millis(1), " ms", "milliseconds"),
            Some("s" | "for") => Self::Time(Duration::from_secs(1), " s", "seconds"),
            Some("h") => Self::Time(Duration::from_secs(3600), " h", "hours"),
            Some("mib") => Self::Mebibytes,
            _ => Self::Count,
        }
    }

    /// Returns the unit's symbol as it follows a number in a message, with its leading space.
    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Self::Count => "",
            Self::Time(_, symbol, _) => symbol,
            Self::Mebibytes => " MiB",
        }
    }

    /// Converts a string that has a unit. Returns `None` if it has none, or if the result is not a whole number.
    pub(crate) fn parse(self, text: &str) -> Option<u64> {
        let text = text.trim();
        match self {
            Self::Count => None,
            Self::Time(unit, ..) => {
                let nanoseconds = humantime::parse_duration(text).ok()?.as_nanos();
                let whole = (nanoseconds % unit.as_nanos() == 0).then_some(nanoseconds / unit.as_nanos())?;
                whole.try_into().ok()
            }
            Self::Mebibytes => {
                let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
                let factor = match unit.trim().to_ascii_lowercase().as_str() {
                    "m" | "mib" => 1,
                    "g" | "gib" => 1024,
                    _ => return None,
                };
                number.parse::<u64>().ok()?.checked_mul(factor)
            }
        }
    }

    /// Describes the accepted forms, with `example` as a valid number.
    pub(crate) fn forms(self, example: u64) -> String {
        match self {
            Self::Count => format!("a whole number without quotes, such as {example}"),
            Self::Time(unit, _, name) => {
                let duration = unit.saturating_mul(example.try_into().unwrap_or(u32::MAX));
                let duration = humantime::format_duration(duration);
                format!("a whole number of {name}, such as {example}, or a duration, such as \"{duration}\"")
            }
            Self::Mebibytes => format!("a whole number of MiB, such as {example}, or a size, such as \"1GiB\""),
        }
    }
}

/// Converts a duration to whole milliseconds. Configured durations are far below the limit of `u64`.
pub(crate) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
