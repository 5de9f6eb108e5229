//! Compares each server's settings, such as its time zone, with those of the server that callers are used to.
//!
//! 1. Each node that can serve publishes its settings in the register, the key-value store that the nodes share.
//! 2. The *reference* is the last node on which the PBX has been healthy without an open difference. So a difference
//!    stays with the node that has it, even when that node takes over or the reference is down.
//! 3. A difference from the reference is *open* until the operator accepts it. It is an alarm once it has lasted for
//!    `ALARM_AFTER_MS`, or at once if a move is about to begin.
//! 4. `holdfast clear` accepts the differences that are alarms at that moment. An acceptance ends when its difference
//!    disappears.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::control::Orders;
use serde::{Deserialize, Serialize};

use super::settings::{Difference, Server, Settings};
use super::{Clears, to_json};
use crate::catalog::{Kind, Problem};
use crate::status::keys::Key;

/// A server that boots gets its addresses one by one, and an operator changes one server after the other.
const ALARM_AFTER_MS: u64 = 10_000;

/// The value of `Key::Server`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Published {
    settings: Settings,
    /// The node with the highest rank is the reference. The rank is 0 for a node that has never been the reference.
    rank: u64,
    /// The keys of the differences that the operator has accepted.
    accepted: BTreeSet<String>,
}

/// One node's state for the rules above.
#[derive(Default)]
pub struct ServerWatch {
    clears: Clears,
    /// When each open difference becomes an alarm, by its key.
    due_ms: BTreeMap<String, u64>,
    /// True if the next step raises its alarms at once.
    is_hurried: bool,
    /// The differences that status shows.
    alarms: Vec<Difference>,
}

impl ServerWatch {
    /// Applies the rules, and returns the value that this node should write to its `Key::Server`. `servers` names the
    /// nodes that can serve, and `node` is this node.
    pub fn step(
        &mut self,
        now_ms: u64,
        orders: &Orders,
        servers: &[String],
        node: &str,
        mut settings: Settings,
        is_serving: bool,
    ) -> String {
        let earlier: Published = Key::Server(node).parsed(orders).unwrap_or_default();
        if !is_serving || settings.pbx_ports.is_empty() {
            settings.pbx_ports.clone_from(&earlier.settings.pbx_ports);
        }
        let mut own = Published { settings, ..earlier };
        let peers: BTreeMap<&str, Published> = servers
            .iter()
            .filter(|name| *name != node)
            .filter_map(|name| Some((name.as_str(), Key::Server(name).parsed(orders)?)))
            .collect();
        let differences_from = |name: &str| {
            let this = Server {
                name: node,
                settings: &own.settings,
            };
            this.differences(Server {
                name,
                settings: &peers[name].settings,
            })
        };

        // Rule 4. Any peer may become the reference, so a difference from any of them keeps its acceptance.
        if self.clears.take(orders) {
            own.accepted.extend(self.alarms.iter().map(|alarm| alarm.key.clone()));
        }
        let present: Vec<Difference> = peers.keys().flat_map(|name| differences_from(name)).collect();
        own.accepted
            .retain(|key| present.iter().any(|difference| difference.key == *key));

        // Rules 2 and 3. The name decides between two nodes that have taken the same rank. `reference` is `None` if
        // this node is the reference itself, or if there is none yet.
        let highest_peer = peers.iter().map(|(name, peer)| (peer.rank, *name)).max();
        let reference = highest_peer.filter(|&(rank, name)| rank > 0 && (rank, name) > (own.rank, node));
        let mut open = reference.map_or_else(Vec::new, |(_, name)| differences_from(name));
        open.retain(|difference| {
            let mut nodes = peers.values().chain([&own]);
            !nodes.any(|published| published.accepted.contains(&difference.key))
        });
        // This node becomes the reference by taking a rank above that of the present one.
        if is_serving && open.is_empty() {
            own.rank = reference.map_or(own.rank.max(1), |(rank, _)| rank.saturating_add(1));
        }

        self.raise_alarms(now_ms, open);
        to_json(&own)
    }

    /// Makes each difference that the next step finds an alarm at once.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// Tracks how long each open difference has lasted, and keeps those as alarms that have lasted long enough.
    fn raise_alarms(&mut self, now_ms: u64, mut open: Vec<Difference>) {
        self.due_ms
            .retain(|key, _| open.iter().any(|difference| difference.key == *key));
        let is_hurried = std::mem::take(&mut self.is_hurried);
        open.retain(|difference| {
            let due_ms = self
                .due_ms
                .entry(difference.key.clone())
                .or_insert(now_ms + ALARM_AFTER_MS);
            if is_hurried {
                *due_ms = now_ms;
            }
            now_ms >= *due_ms
        });
        self.alarms = open;
    }

    /// Returns the one alarm about all differences of this node.
    pub fn problem(&self, is_active: bool) -> Option<Problem> {
        if self.alarms.is_empty() {
            return None;
        }
        let clauses: Vec<&str> = self.alarms.iter().map(|alarm| alarm.what.as_str()).collect();
        let mut advice: Vec<&str> = self.alarms.iter().map(|alarm| alarm.advice.as_str()).collect();
        if is_active {
            advice.push("The PBX may need a restart afterwards.");
        }
        advice.push("If this does not matter to callers, accept it with `holdfast clear`.");
        Some(Problem::new(Kind::ServerDiffers, clauses.join("; ")).advise(advice.join(" ")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::Zone;
    use super::*;

    /// Two servers that share one register.
    #[derive(Default)]
    struct Site {
        now_ms: u64,
        orders: Orders,
        watches: [ServerWatch; 2],
        settings: [Settings; 2],
        active: Option<usize>,
    }

    impl Site {
        /// Lets the time for an alarm pass, and returns each node's.
        fn alarms(&mut self) -> [Option<String>; 2] {
            let servers = ["n1", "n2"].map(str::to_owned);
            for _ in 0..=ALARM_AFTER_MS / 1000 + 2 {
                self.now_ms += 1000;
                for (index, node) in servers.iter().enumerate() {
                    let settings = self.settings[index].clone();
                    let is_serving = self.active == Some(index);
                    let value =
                        self.watches[index].step(self.now_ms, &self.orders, &servers, node, settings, is_serving);
                    Key::Server(node).write(&mut self.orders, &value);
                }
            }
            [0, 1].map(|index| self.watches[index].problem(false).map(|problem| problem.summary))
        }

        fn alarmed(&mut self) -> [bool; 2] {
            self.alarms().map(|alarm| alarm.is_some())
        }

        fn set_zone(&mut self, index: usize, name: &str) {
            self.settings[index].zone = Some(Zone {
                names: vec![name.to_owned()],
                rule: String::new(),
            });
        }

        fn clear(&mut self) {
            Key::Clear.write(&mut self.orders, "");
        }
    }

    #[test]
    fn a_difference_stays_with_its_node_through_a_move_until_it_is_cured() {
        let mut site = Site::default();
        site.settings[0].networks = Some(["10.9.0.0/30".to_owned()].into());
        site.settings[1].networks = Some([].into());
        assert_eq!(site.alarmed(), [false, false], "no PBX has run yet");
        site.active = Some(0);
        let expected = [None, Some("it has no address in 10.9.0.0/30, as n1 has".to_owned())];
        assert_eq!(site.alarms(), expected);
        site.active = Some(1);
        site.watches = Default::default();
        assert_eq!(site.alarms(), expected);

        site.settings[1].networks = site.settings[0].networks.clone();
        assert_eq!(site.alarmed(), [false, false]);
        site.settings[0].networks = Some([].into());
        assert_eq!(site.alarmed(), [true, false], "n2 has become the reference");
    }

    #[test]
    fn an_acceptance_outlasts_moves_and_restarts_but_not_its_difference() {
        let mut site = Site::default();
        site.set_zone(0, "Europe/Berlin");
        site.set_zone(1, "Etc/UTC");
        site.active = Some(0);
        assert_eq!(site.alarmed(), [false, true]);
        site.clear();
        for active in [0, 1, 0] {
            site.active = Some(active);
            assert_eq!(site.alarmed(), [false, false]);
            site.watches = Default::default();
        }

        site.set_zone(1, "Asia/Tokyo");
        assert_eq!(site.alarmed(), [false, true]);
        site.set_zone(1, "Etc/UTC");
        assert_eq!(site.alarmed(), [false, true]);
    }

    #[test]
    fn a_hurried_step_raises_its_alarm_at_once_and_for_good() {
        let mut site = Site::default();
        site.set_zone(0, "Europe/Berlin");
        site.active = Some(0);
        assert_eq!(site.alarmed(), [false, false]);
        site.set_zone(1, "Etc/UTC");
        let servers = ["n1", "n2"].map(str::to_owned);
        for (is_hurried, is_alarm) in [(false, false), (true, true), (false, true)] {
            let watch = &mut site.watches[1];
            if is_hurried {
                watch.hurry();
            }
            watch.step(
                site.now_ms,
                &site.orders,
                &servers,
                "n2",
                site.settings[1].clone(),
                false,
            );
            assert_eq!(watch.problem(false).is_some(), is_alarm);
        }
    }

    #[test]
    fn a_clear_does_not_accept_what_status_has_not_shown() {
        let mut site = Site::default();
        site.set_zone(0, "Europe/Berlin");
        site.set_zone(1, "Europe/Berlin");
        site.active = Some(0);
        assert_eq!(site.alarmed(), [false, false]);
        site.set_zone(1, "Etc/UTC");
        site.clear();
        assert_eq!(site.alarmed(), [false, true]);
    }
}
