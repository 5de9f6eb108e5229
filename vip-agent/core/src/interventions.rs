//! Tracks *interventions*: stops and restarts of a unit that somebody else has requested through systemd or Docker.
//! They are not faults (docs/internals/adr/0047-an-ordinary-server.md). A *part* is the unit as a whole, or one of its
//! compose services.
//!
//! 1. A part that somebody is restarting, or that a package update has stopped, is left alone until that ends. Only
//!    this node knows of it, so a failover starts the part.
//! 2. Any other stop stays in force until somebody starts the part, with any tool, or until the unit's
//!    `manual_stop_limit` has passed. The active node records the stop in the register, which the nodes share, so it
//!    outlasts a failover. A stop that was made without a quorum ends with the role.
//! 3. A stop in force only prevents starts. It never stops anything, so an outdated record does no harm to a running
//!    PBX.
//! 4. No part of a unit is started while an upgrade of its data is unfinished.
//! 5. A stop ends if the active node is lost within a minute. It may have been the first half of a restart, whose second
//!    half is lost with the node. A switchover ends no stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_config::Unit;
use holdfast_health::catalog::Kind;
use holdfast_health::status::{Record, words};
use serde::{Deserialize, Serialize};

use super::step::Step;
use super::unit::Intervention;
use crate::clock::{BootMs, Now, UnixMs};
use crate::lease::{Facts, Role};

/// The name of the part that is the unit as a whole.
pub(super) const WHOLE: &str = "";
/// The minute of rule 5.
const YOUNG_MS: u64 = 60_000;

/// A stop in force, with the node on which it was made and its time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Stop {
    node: String,
    unix_ms: u64,
    /// The stop was made without a quorum, and is not in the register.
    #[serde(skip)]
    is_local: bool,
}

impl Stop {
    /// Returns true if the stop's node has noted in its own record that a start has ended it. See rule 3 in `starts`.
    fn is_ended_by_its_node(&self, unit: &str, facts: &Facts) -> bool {
        let record = facts.records.get(&Record::Agent(&self.node).to_string());
        let record = record.and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
        record.is_some_and(|record| record["ended_stops"][unit] == self.unix_ms)
    }
}

/// The interventions in one unit. The key of each map is the name of a part.
#[derive(Default)]
pub(super) struct Interventions {
    node: String,
    has_quorum: bool,
    /// The stops in force.
    stops: BTreeMap<String, Stop>,
    /// The register's copy of `stops`.
    recorded: BTreeMap<String, Stop>,
    /// The number of each part's last stop. A stop is reported again and again, and must count once.
    numbers: BTreeMap<String, u64>,
    /// The restarts and updates of rule 1, and when each was first seen.
    under_way: BTreeMap<String, (BootMs, Intervention)>,
    /// Why the version of the data is unknown, while rule 4 applies.
    upgrade: Option<String>,
}

/// Returns the register's key for the stop of a part.
fn key(unit: &str, part: &str) -> String {
    Record::Stopped(&path(unit, part)).to_string()
}

/// Returns `UNIT` or `UNIT/SERVICE`.
fn path(unit: &str, part: &str) -> String {
    let separator = if part == WHOLE { "" } else { "/" };
    format!("{unit}{separator}{part}")
}

impl Interventions {
    /// Applies the changes in the register, and returns the parts whose stop has ended there.
    pub(super) fn hear_records(&mut self, unit: &str, facts: &Facts) -> Vec<String> {
        self.node.clone_from(&facts.node);
        self.has_quorum = facts.role != Role::Suspended || facts.stalled;
        let upgrade = facts.records.get(&Record::Upgrade(unit).to_string());
        self.upgrade = upgrade.filter(|why| !why.is_empty()).cloned();

        // Apply only the differences from the last copy, because `stops` may have changes that the register lacks.
        let stop = |(key, value): (&String, &String)| {
            let Record::Stopped(path) = Record::parse(key).filter(|_| !value.is_empty())? else {
                return None;
            };
            let (of, part) = path.split_once('/').unwrap_or((path, WHOLE));
            (of == unit).then(|| (part.to_owned(), serde_json::from_str(value).unwrap_or_default()))
        };
        let before = std::mem::replace(&mut self.recorded, facts.records.iter().filter_map(stop).collect());
        let new = self
            .recorded
            .iter()
            .filter(|(part, stop)| before.get(*part) != Some(stop));
        self.stops.extend(new.map(|(part, stop)| (part.clone(), stop.clone())));
        let ended = before.into_iter().filter(|(part, _)| !self.recorded.contains_key(part));
        // End a stop only if it is the one that was recorded. A later stop of the same part may be on its way into the
        // register.
        let ended: Vec<_> = ended
            .filter(|(part, stop)| self.stops.get(part) == Some(stop))
            .collect();
        self.end(|part, stop| ended.iter().any(|(other, _)| other == part) || stop.is_ended_by_its_node(unit, facts))
    }

    /// Ends the stop of the whole unit if it was made on this node, and returns its time.
    pub(super) fn end_own_stop(&mut self) -> Option<u64> {
        self.stops.get(WHOLE).filter(|stop| stop.node == self.node)?;
        self.stops.remove(WHOLE).map(|stop| stop.unix_ms)
    }

    /// Returns the keys and values that the register lacks. An empty value ends a stop.
    pub(super) fn changed_records(&self, unit: &str) -> Vec<(String, String)> {
        let parts: BTreeSet<&String> = self.stops.keys().chain(self.recorded.keys()).collect();
        let shared = |part: &String| self.stops.get(part).filter(|stop| !stop.is_local);
        let changed = parts
            .into_iter()
            .filter(|part| shared(part) != self.recorded.get(*part));
        let value = |part: &String| shared(part).map(|stop| serde_json::json!(stop).to_string());
        changed
            .map(|part| (key(unit, part), value(part).unwrap_or_default()))
            .collect()
    }

    /// Applies what one check has found about a part: an intervention, and whether the part runs. `counts` is false
    /// while the agent itself wants the part down, and the stops in force then stay as they are.
    pub(super) fn observe(&mut self, part: &str, seen: Option<Intervention>, runs: bool, counts: bool, now: Now) {
        let since = self.under_way.remove(part).map_or(now.boot, |(since, _)| since);
        match seen {
            Some(Intervention::Stop(number)) => {
                if self.numbers.insert(part.to_owned(), number) != Some(number) && counts {
                    let node = self.node.clone();
                    let unix_ms = now.unix.0;
                    let is_local = !self.has_quorum && !self.recorded.contains_key(part);
                    self.stops.insert(
                        part.to_owned(),
                        Stop {
                            node,
                            unix_ms,
                            is_local,
                        },
                    );
                }
                return;
            }
            Some(cause) if counts => drop(self.under_way.insert(part.to_owned(), (since, cause))),
            _ => {}
        }
        if runs && counts {
            self.stops.remove(part);
        }
    }

    /// Forgets the services that the unit no longer has.
    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.stops.retain(|part, _| exists(part));
        self.under_way.retain(|part, _| exists(part));
    }

    /// Forgets everything that is not in the register.
    pub(super) fn forget_own(&mut self) {
        self.stops.clone_from(&self.recorded);
        self.under_way.clear();
    }

    pub(super) fn forget_under_way(&mut self) {
        self.under_way.clear();
    }

    /// Forgets the interventions in this part, or in all parts, because an operator has ordered their restart.
    pub(super) fn overrule(&mut self, part: Option<&str>) {
        self.retain(|other| part.is_some_and(|part| part != other));
    }

    /// Ends the stops that have lasted this long, and returns their parts.
    pub(super) fn expire(&mut self, limit: Option<Duration>, now: UnixMs) -> Vec<String> {
        self.end(|_, stop| {
            limit.is_some_and(|limit| Duration::from_millis(now.0.saturating_sub(stop.unix_ms)) >= limit)
        })
    }

    /// Ends the stops that were made without a quorum, and returns their parts.
    pub(super) fn end_local(&mut self) -> Vec<String> {
        self.end(|_, stop| stop.is_local)
    }

    /// Applies rule 5, and returns the parts whose stop has ended.
    pub(super) fn end_young(&mut self, lost_at: UnixMs) -> Vec<String> {
        self.end(|_, stop| (lost_at.0.saturating_sub(YOUNG_MS)..lost_at.0).contains(&stop.unix_ms))
    }

    /// Returns the path of each part that is kept stopped.
    pub(super) fn stops(&self, unit: &str) -> impl Iterator<Item = String> {
        self.stops.keys().map(move |part| path(unit, part))
    }

    pub(super) fn is_stopped(&self, part: &str) -> bool {
        self.stops.contains_key(part)
    }

    /// Ends the stops for which `ends` is true, and returns their parts.
    fn end(&mut self, ends: impl Fn(&str, &Stop) -> bool) -> Vec<String> {
        let (ended, kept): (BTreeMap<_, _>, _) = std::mem::take(&mut self.stops)
            .into_iter()
            .partition(|(part, stop)| ends(part, stop));
        self.stops = kept;
        ended.into_keys().collect()
    }

    /// Returns true if the part is left alone, by rule 1 or rule 2.
    pub(super) fn concerns(&self, part: &str) -> bool {
        self.stops.contains_key(part) || self.under_way.contains_key(part)
    }

    pub(super) fn has_stop(&self) -> bool {
        !self.stops.is_empty()
    }

    pub(super) fn concerns_any(&self) -> bool {
        self.has_stop() || !self.under_way.is_empty()
    }

    pub(super) fn is_upgrading(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Returns the most important reason for which the unit is left alone.
    pub(super) fn describe(&self, unit: &str) -> Option<String> {
        self.describe_upgrade(unit)
            .or_else(|| self.describe_stops(unit))
            .or_else(|| self.describe_under_way(unit))
    }

    fn describe_upgrade(&self, unit: &str) -> Option<String> {
        let why = self.upgrade.as_ref()?;
        Some(format!(
            "Holdfast does not start unit {unit}, because the version of its data is not known: {why}"
        ))
    }

    fn describe_stops(&self, unit: &str) -> Option<String> {
        let Stop { node, is_local, .. } = self.stops.values().next()?;
        let parts = name_parts(unit, self.stops.keys());
        let scope = if *is_local {
            ". There was no quorum, so a failover ends this"
        } else {
            ""
        };
        Some(format!(
            "somebody has stopped {parts} on {node}, through systemd or Docker{scope}"
        ))
    }

    fn describe_under_way(&self, unit: &str) -> Option<String> {
        let parts = name_parts(unit, self.under_way.keys());
        Some(match self.under_way.values().next()? {
            (_, Intervention::Update) => {
                format!("a package update has stopped {parts}, which starts when the update ends")
            }
            _ => format!("somebody is stopping or starting {parts}"),
        })
    }

    pub(super) fn update_alarms(&self, policy: &Unit, is_supervised: bool, step: &mut Step<'_>) {
        let name = policy.name.as_str();
        let limit = policy.stop_timeout + policy.start_timeout;
        let is_overdue = self
            .under_way
            .values()
            .any(|(since, _)| step.now.boot.since(*since) >= limit);
        let under_way = self.describe_under_way(name);
        let overdue = under_way.as_ref().filter(|_| is_overdue);
        for (kind, what) in [
            (Kind::UpgradeUnfinished, self.describe_upgrade(name)),
            (
                Kind::UnitStopped,
                self.describe_stops(name).filter(|_| !self.is_upgrading()),
            ),
            (
                Kind::UnitRestartOverdue,
                overdue.map(|what| format!("{what}; this has taken more than {limit:?}")),
            ),
            (Kind::UnitRestarting, under_way.filter(|_| !is_overdue)),
        ] {
            match what.filter(|_| is_supervised) {
                Some(what) => drop(step.faults.raise(step.now, (kind, name), what, kind.needs_action())),
                None => step.faults.clear((kind, name)),
            }
        }
    }
}

fn name_parts<'a>(unit: &str, parts: impl Iterator<Item = &'a String>) -> String {
    let services: Vec<&String> = parts.filter(|part| *part != WHOLE).collect();
    match services.as_slice() {
        [] => format!("unit {unit}"),
        [service] => format!("the service {unit}/{service}"),
        services => format!("the services {} of unit {unit}", words::list(services)),
    }
}
