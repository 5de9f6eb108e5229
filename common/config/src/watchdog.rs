//! Checks `[watchdog]`: the device of the machine's watchdog timer, and its timeout.

use std::time::Duration;

use crate::document::Document;
use crate::paths::absolute;
use crate::{Watchdog, raw};

pub(crate) fn check(document: &Document, raw: raw::Watchdog) -> Watchdog {
    let default = Watchdog::new("/dev/watchdog");
    let key = "watchdog.device";
    let device = document.present(
        key,
        raw.device,
        "the path of a watchdog device, such as \"/dev/watchdog\"",
    );
    // With less than ten seconds, the machine would be reset before systemd could restart a hung agent.
    let timeout = document.number("watchdog.timeout_s", raw.timeout_s, default.timeout.as_secs(), 10..=120);
    Watchdog {
        device: absolute(document, key, device, default.device),
        timeout: Duration::from_secs(timeout),
    }
}
