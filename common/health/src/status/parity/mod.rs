//! Checks whether callers get the same service after the PBX has moved to another node.
//!
//! `server` compares the servers' settings, such as the time zone, and `ports` compares the TCP ports on which the PBX
//! listens. Both are state machines without I/O, which keep their records in the register, the key-value store that the
//! nodes share. They only raise alarms: they neither affect where the PBX runs nor restart anything.

mod firewall;
mod names;
mod ports;
mod server;
mod settings;

use holdfast_proto::control::Orders;
use serde::Serialize;

pub use self::firewall::{Firewall, Ports};
pub use self::names::Names;
pub use self::ports::{PortWatch, awaits_ports, missing_ports};
pub use self::server::ServerWatch;
pub use self::settings::{ComparedPath, JobPart, OpenFiles, Settings, Zone};
use crate::status::keys::Key;

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the records have only strings as the keys of their maps")
}

/// Detects each new `holdfast clear`, with which the operator accepts the current alarms.
#[derive(Default)]
struct Clears {
    revision: Option<u64>,
}

impl Clears {
    /// Returns true if the command was given since the last call. The first call returns false, because an earlier
    /// command cannot have accepted anything that this process reports.
    fn take(&mut self, orders: &Orders) -> bool {
        let revision = Key::Clear.revision(orders);
        self.revision.replace(revision).is_some_and(|known| known < revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clear_counts_once_and_only_after_the_first_call() {
        let mut orders = Orders::default();
        let mut clears = Clears::default();
        Key::Clear.write(&mut orders, "");
        assert!(!clears.take(&orders));
        Key::Clear.write(&mut orders, "");
        assert!(clears.take(&orders));
        assert!(!clears.take(&orders));
    }
}
