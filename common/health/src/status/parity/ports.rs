//! Checks that the PBX listens on the TCP ports on which it listened before it moved to another node.
//!
//! 1. The active node records the ports of its healthy PBX in the register, the key-value store that the nodes share. A
//!    new port counts at once. A closed port is forgotten only after a while, because the PBX may be stopping.
//! 2. After a move, the new node takes that record over when its PBX has all the ports, or has had time to open them.
//! 3. The ports that the PBX lacks at that moment are *missing*. They stay missing, also through further moves, until
//!    the PBX listens on them or the operator runs `holdfast clear`.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::control::Orders;
use serde::{Deserialize, Serialize};

use super::{Clears, to_json};
use crate::catalog::{Kind, Problem};
use crate::status::keys::Key;
use crate::status::words;

/// A PBX may pass its probes before it has opened all its ports.
const OPENED_WITHIN_MS: u64 = 20_000;
/// A port that the healthy PBX has closed stays in the record for this long (rule 1).
const FORGOTTEN_AFTER_MS: u64 = 15_000;

/// The value of `Key::Ports`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    /// The node that has recorded the ports.
    node: String,
    listening: BTreeSet<u32>,
    missing: BTreeSet<u32>,
}

/// One node's state for the rules above.
#[derive(Default)]
pub struct PortWatch {
    clears: Clears,
    /// Since when the PBX has been healthy here while the record was still another node's.
    healthy_since_ms: Option<u64>,
    /// Since when the healthy PBX has not listened on each of the recorded ports.
    closed_since_ms: BTreeMap<u32, u64>,
}

impl PortWatch {
    /// Applies the rules, and returns the value that this node should write to `Key::Ports`, if any. `ports` has the
    /// ports on which the PBX listens, and is `None` unless the PBX is healthy on this node.
    pub fn step(
        &mut self,
        now_ms: u64,
        orders: &Orders,
        node: &str,
        is_active: bool,
        ports: Option<BTreeSet<u32>>,
    ) -> Option<String> {
        let is_cleared = self.clears.take(orders);
        let ports = ports.filter(|_| is_active);
        if ports.is_none() {
            self.healthy_since_ms = None;
            self.closed_since_ms.clear();
        }
        if !is_active {
            return None;
        }
        let mut record: Record = Key::Ports.parsed(orders).unwrap_or_default();
        // The operator can accept only what status has shown, and it shows the missing ports only if the record is this
        // node's.
        if is_cleared && record.node == node {
            record.missing.clear();
        }
        match ports {
            Some(ports) if record.node == node => self.follow(now_ms, &mut record, &ports),
            Some(ports) => self.take_over(now_ms, &mut record, node, ports),
            None => {}
        }
        (record.node == node).then(|| to_json(&record))
    }

    /// Updates a record that is already this node's, by rules 1 and 3.
    fn follow(&mut self, now_ms: u64, record: &mut Record, ports: &BTreeSet<u32>) {
        record.missing.retain(|port| !ports.contains(port));
        record.listening.extend(ports);
        self.closed_since_ms.retain(|port, _| !ports.contains(port));
        record.listening.retain(|port| {
            ports.contains(port) || now_ms < *self.closed_since_ms.entry(*port).or_insert(now_ms) + FORGOTTEN_AFTER_MS
        });
    }

    /// Replaces another node's record when rule 2 allows it.
    fn take_over(&mut self, now_ms: u64, record: &mut Record, node: &str, ports: BTreeSet<u32>) {
        let healthy_since_ms = *self.healthy_since_ms.get_or_insert(now_ms);
        let missing = &(&record.listening | &record.missing) - &ports;
        if missing.is_empty() || now_ms >= healthy_since_ms + OPENED_WITHIN_MS {
            *record = Record {
                node: node.to_owned(),
                listening: ports,
                missing,
            };
        }
    }
}

/// Returns true if this active node has yet to compare its PBX's ports with those of the previous one.
pub fn awaits_ports(orders: &Orders, node: &str) -> bool {
    let record: Option<Record> = Key::Ports.parsed(orders);
    record.is_none_or(|record| record.node != node)
}

/// Returns the alarm of this active node about its missing ports.
pub fn missing_ports(orders: &Orders, node: &str) -> Option<Problem> {
    let record = Key::Ports.parsed(orders).filter(|it: &Record| it.node == node)?;
    let ports: Vec<String> = record.missing.iter().map(u32::to_string).collect();
    let noun = match ports.len() {
        0 => return None,
        1 => "port",
        _ => "ports",
    };
    Some(Problem::new(
        Kind::PortMissing,
        format!(
            "the PBX does not listen on TCP {noun} {}, as it did before it moved",
            words::list(&ports)
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Site {
        now_ms: u64,
        orders: Orders,
        watches: BTreeMap<&'static str, PortWatch>,
    }

    impl Site {
        /// Runs the PBX on this node for some seconds, and returns the node's alarm.
        fn run(&mut self, active: &'static str, ports: Option<&[u32]>, seconds: u64) -> Option<String> {
            let ports = ports.map(|ports| ports.iter().copied().collect());
            for _ in 0..seconds {
                self.now_ms += 1000;
                for node in ["n1", "n2", "n3"] {
                    let watch = self.watches.entry(node).or_default();
                    if let Some(value) = watch.step(self.now_ms, &self.orders, node, node == active, ports.clone()) {
                        Key::Ports.write(&mut self.orders, &value);
                    }
                }
            }
            missing_ports(&self.orders, active).map(|problem| problem.summary)
        }
    }

    #[test]
    fn a_port_is_missing_after_its_time_to_open_and_until_it_is_back() {
        let mut site = Site::default();
        site.run("n1", Some(&[5060, 5061]), 1);
        // The PBX closes its ports while it stops.
        site.run("n1", Some(&[]), 5);
        site.run("n2", None, 100);
        assert_eq!(site.run("n2", Some(&[5060]), 19), None);
        assert!(awaits_ports(&site.orders, "n2"));
        let alarm = "the PBX does not listen on TCP port 5061, as it did before it moved";
        assert_eq!(site.run("n2", Some(&[5060]), 2).as_deref(), Some(alarm));
        assert!(!awaits_ports(&site.orders, "n2"));

        site.watches.clear();
        assert_eq!(site.run("n2", Some(&[5060]), 100).as_deref(), Some(alarm));
        assert_eq!(site.run("n3", Some(&[5060]), 30).as_deref(), Some(alarm));
        assert_eq!(site.run("n3", Some(&[5060, 5061]), 1), None);
    }

    #[test]
    fn a_move_with_all_ports_needs_no_wait() {
        let mut site = Site::default();
        site.run("n1", Some(&[5060]), 1);
        assert_eq!(site.run("n2", Some(&[5060, 5061]), 1), None);
        assert!(!awaits_ports(&site.orders, "n2"));
    }

    #[test]
    fn a_port_that_was_closed_or_accepted_is_no_longer_expected() {
        let mut site = Site::default();
        site.run("n1", Some(&[5060, 5061, 8089]), 1);
        assert_eq!(site.run("n1", Some(&[5060, 5061]), 20), None);
        assert!(site.run("n2", Some(&[5060]), 30).unwrap().contains("port 5061,"));
        Key::Clear.write(&mut site.orders, "");
        assert_eq!(site.run("n2", None, 1), None);
        assert_eq!(site.run("n1", Some(&[5060]), 30), None);
    }

    #[test]
    fn a_clear_before_the_alarm_accepts_nothing() {
        let mut site = Site::default();
        site.run("n1", Some(&[5061]), 1);
        site.run("n2", Some(&[]), 5);
        Key::Clear.write(&mut site.orders, "");
        assert!(site.run("n2", Some(&[]), 30).is_some());
    }
}
