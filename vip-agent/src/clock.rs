//! Reads the machine's clocks. The core has no clock of its own, and gets the time as an argument.

use holdfast_system::clock::{boottime_ms, unix_ms};
use vip_agent_core::{BootMs, Now, UnixMs};

pub(crate) fn now() -> Now {
    Now {
        boot: BootMs(boottime_ms()),
        unix: UnixMs(unix_ms()),
    }
}
