//! Keeps a unit from opening data of another major version than its software's. These rules apply on the active node:
//!
//! 1. The version that runs first is recorded as that of the data.
//! 2. If the software changes here and the unit goes down, or somebody starts a newer version, the data may be
//!    converted. The upgrade is unfinished until the newer version has passed a check, or an operator accepts a
//!    version.
//! 3. A start with software that may be older than the data is skipped, or stopped if it has not asked for a permit. A
//!    newer version starts only if somebody names the service, and never because a package was installed.
//!
//! A `version_command` may report the data's version too, for a database that never converts it automatically. That
//! version is then recorded instead of following these rules, and nobody can accept another.
//!
//! No node starts the unit with another version than the recorded one.
//!
//! The *recorded* version and the mark of an unfinished upgrade are in the cluster's records (see `cluster_view`). A
//! *permit* is what a systemd service needs in order to start (see `systemd/permit.rs`).

use std::path::Path;
use std::sync::Arc;

use holdfast_config::{Unit, UnitControl};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::Record;
use holdfast_proto::control::DataVersion;
use parking_lot::Mutex;

use super::{ClusterView, Environment, misconfigured};
use crate::error::{Error, Result};
use crate::pbx::probes::output_of;
use crate::pbx::software::Surveyed;

/// These services need no `version_command`.
const MYSQL_SERVICES: [&str; 3] = ["mariadb.service", "mysql.service", "mysqld.service"];
const MYSQL_SERVERS: [&str; 2] = ["/usr/sbin/mariadbd", "/usr/sbin/mysqld"];

/// The versions that a unit's `version_command` has reported.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Reading {
    installed: String,
    /// The version in the data itself, if the command reports it. It is empty while the data cannot be read.
    data: Option<String>,
}

impl Reading {
    /// Parses `VERSION`, which may be followed by `data=VERSION`.
    fn parse(output: &str) -> Option<Self> {
        let shorten = |word: &str| word.chars().take(64).collect::<String>();
        let mut words = output.split_whitespace();
        Some(Self {
            installed: shorten(words.next()?),
            data: words.find_map(|word| word.strip_prefix("data=")).map(shorten),
        })
    }

    /// Forgets the data's version, because it may have changed since it was read.
    fn outdated(mut self) -> Self {
        if let Some(data) = &mut self.data {
            data.clear();
        }
        self
    }
}

/// What the rules demand after a reading.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    /// The installed version becomes that of the data.
    Record,
    BeginUpgrade,
    RefuseStart,
}

/// The state of the unit at the time of a reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Down,
    Starting,
    Running,
    Healthy,
}

/// Applies rules 1 to 3 of the module's documentation. `recorded` is empty if no version is recorded. `last_matched` is
/// the installed version that last matched the data since this node became active, or empty.
fn decide(recorded: &str, installed: &str, last_matched: &str, is_upgrading: bool, phase: Phase) -> Option<Change> {
    let is_newer = installed != recorded && numbers(installed) >= numbers(recorded);
    match phase {
        Phase::Running | Phase::Healthy if recorded.is_empty() => Some(Change::Record),
        _ if recorded.is_empty() => None,
        Phase::Healthy if is_upgrading && is_newer => Some(Change::Record),
        Phase::Down if installed != recorded && last_matched == recorded => Some(Change::BeginUpgrade),
        Phase::Starting if is_newer => Some(Change::BeginUpgrade),
        Phase::Starting if is_upgrading || ![recorded, last_matched].contains(&installed) => Some(Change::RefuseStart),
        _ => None,
    }
}

/// Compares one unit's installed version with that of its data.
pub(super) struct Version {
    cluster: Arc<ClusterView>,
    /// The installed version that last matched the recorded one since this node became active, or empty.
    matched: Mutex<String>,
    last_read: Mutex<Option<Reading>>,
}

impl Version {
    pub(super) fn new(cluster: Arc<ClusterView>) -> Self {
        Self {
            cluster,
            matched: Mutex::default(),
            last_read: Mutex::default(),
        }
    }

    /// Reads the installed version, or returns `None` if the unit has none. The last reading stands in for one that
    /// takes too long, as under load or during a hold.
    async fn read(&self, unit: &Unit, environment: &Environment) -> Result<Option<Reading>> {
        let environment = environment
            .clone()
            .with("HOLDFAST_DATA_VERSION", self.recorded(&unit.name));
        let outcome = installed(unit, &environment).await;
        let mut last = self.last_read.lock();
        match outcome {
            Err(Error::CommandSlow { .. }) if last.is_some() => Ok(last.clone().map(Reading::outdated)),
            outcome => outcome.inspect(|version| last.clone_from(version)),
        }
    }

    pub(super) fn is_upgrade_unfinished(&self, unit: &str) -> bool {
        self.cluster.records().is_upgrading(unit)
    }

    /// Applies the rules to a phase that may be over before the next survey. Returns false if the unit must be stopped.
    pub(super) async fn note_phase(&self, unit: &Unit, environment: &Environment, phase: Phase) -> bool {
        let reading = self.read(unit, environment).await.ok().flatten();
        reading.and_then(|reading| self.apply_rules(&unit.name, &reading, phase)) != Some(Change::RefuseStart)
    }

    fn recorded(&self, unit: &str) -> String {
        self.cluster
            .records()
            .get(&Record::Version(unit).to_string())
            .to_owned()
    }

    /// Records the version of the data, which also ends an unfinished upgrade.
    fn record(&self, unit: &str, version: &str) {
        self.cluster.record_all([
            (Record::Version(unit).to_string(), version.to_owned()),
            (Record::Upgrade(unit).to_string(), String::new()),
        ]);
    }

    /// Applies the rules to a reading, and updates the records. Only the active node changes anything.
    fn apply_rules(&self, unit: &str, Reading { installed, data }: &Reading, phase: Phase) -> Option<Change> {
        let mut matched = self.matched.lock();
        let recorded = self.recorded(unit);
        if !self.cluster.role_state().is_active {
            matched.clear();
            return None;
        }
        if let Some(data) = data {
            if !data.is_empty() {
                self.record(unit, data);
            }
            return None;
        }
        let change = decide(&recorded, installed, &matched, self.is_upgrade_unfinished(unit), phase);
        match change {
            Some(Change::Record) => self.record(unit, installed),
            Some(Change::BeginUpgrade) => {
                let why = format!("its software was changed from {recorded} to {installed} on the active node");
                self.cluster.record_all([(Record::Upgrade(unit).to_string(), why)]);
                matched.clear();
            }
            Some(Change::RefuseStart) | None => {}
        }
        if self.recorded(unit) == *installed {
            installed.clone_into(&mut matched);
        }
        change
    }

    /// Fails if the installed version differs from the recorded one. A version that cannot be read does not prevent the
    /// start, and the survey reports it.
    pub(super) async fn check_start(&self, unit: &Unit, environment: &Environment) -> Result<()> {
        let Ok(Some(reading)) = self.read(unit, environment).await else {
            return Ok(());
        };
        self.apply_rules(&unit.name, &reading, Phase::Down);
        self.require_recorded(&unit.name, &reading.installed)
    }

    fn require_recorded(&self, unit: &str, installed: &str) -> Result<()> {
        match self.recorded(unit) {
            recorded if recorded.is_empty() || recorded == installed => Ok(()),
            recorded => Err(Error::unhealthy(format!(
                "this node has version {installed}, and the data has {recorded}"
            ))),
        }
    }

    /// Works like `check_start`, for a start that somebody else has requested. With `may_upgrade`, a newer version may
    /// start.
    pub(super) async fn check_request(&self, unit: &Unit, environment: &Environment, may_upgrade: bool) -> Result<()> {
        let Ok(Some(reading)) = self.read(unit, environment).await else {
            return Ok(());
        };
        self.apply_rules(&unit.name, &reading, Phase::Down);
        let Reading { installed, data } = reading;
        if data.is_some() {
            return self.require_recorded(&unit.name, &installed);
        }
        let recorded = self.recorded(&unit.name);
        let is_upgrading = self.is_upgrade_unfinished(&unit.name);
        match decide(
            &recorded,
            &installed,
            &self.matched.lock(),
            is_upgrading,
            Phase::Starting,
        ) {
            None => Ok(()),
            Some(Change::BeginUpgrade) if may_upgrade => Ok(()),
            Some(_) => Err(Error::unhealthy(format!(
                "the data may have another version than {installed}; see `holdfast status`"
            ))),
        }
    }

    /// Applies the rules to the unit's present state. Returns the problems with its version, and the versions that an
    /// operator can choose with `holdfast pbx accept`.
    pub(super) async fn survey(
        &self,
        unit: &Unit,
        environment: &Environment,
        runs: impl Future<Output = Result<bool>>,
    ) -> Surveyed {
        let mut found = Surveyed::default();
        let name = &unit.name;
        let reading = match self.read(unit, environment).await {
            Ok(Some(reading)) => reading,
            Ok(None) => return found,
            Err(error) => {
                let what = format!("the version of unit {name} cannot be read here: {}", error.sentence());
                found.problems.push(misconfigured(
                    what,
                    "Correct its `version_command`, or install the program.",
                ));
                return found;
            }
        };
        if let Ok(runs) = runs.await {
            self.apply_rules(name, &reading, if runs { Phase::Running } else { Phase::Down });
        }
        let installed = reading.installed;
        let can_accept = reading.data.is_none();
        let recorded = self.recorded(name);
        let differs = !recorded.is_empty() && recorded != installed;
        let is_upgrading = self.cluster.records().is_upgrading(name);
        let choice = |version: &str, description: &str| {
            let mut records = self.cluster.records().end_of_upgrade(name);
            records.insert(Record::Version(name).to_string(), version.to_owned());
            DataVersion {
                unit: name.clone(),
                name: version.to_owned(),
                description: description.to_owned(),
                records,
                is_downgrade: numbers(version) < numbers(&recorded) && !is_upgrading,
                ..DataVersion::default()
            }
        };
        if is_upgrading && !recorded.is_empty() {
            found.versions.push(choice(&recorded, "data that was not converted"));
        }
        if differs {
            let own = choice(&installed, "the software that is installed");
            let advice = if own.is_downgrade {
                format!("Install version {recorded} on this node. If it is active, switch over first.")
            } else if can_accept {
                format!(
                    "Install version {recorded} on this node. To upgrade the data instead, make a backup, run `holdfast pbx \
                     accept {installed}` and switch over to this node."
                )
            } else {
                format!(
                    "Install version {recorded} on this node, or convert the data to {installed} on the active node."
                )
            };
            let what = format!("unit {name} has version {installed} on this node, but its data has {recorded}");
            if !is_upgrading {
                found
                    .problems
                    .push(Problem::new(Kind::VersionDiffers, what).advise(advice));
            }
            if can_accept {
                found.versions.push(own);
            }
        }
        found.has_other_version = differs && unit.critical;
        found
    }
}

/// Runs the unit's `version_command`. For MariaDB or MySQL without one, it asks the server program.
async fn installed(unit: &Unit, environment: &Environment) -> Result<Option<Reading>> {
    let is_mysql = matches!(&unit.control, UnitControl::Systemd { unit } if MYSQL_SERVICES.contains(&unit.as_str()));
    if !unit.version_command.is_empty() {
        let output = output_of(&unit.version_command, environment, unit.health_timeout).await?;
        return Ok(Reading::parse(&output));
    }
    match MYSQL_SERVERS
        .iter()
        .find(|server| is_mysql && Path::new(server).exists())
    {
        Some(server) => {
            let words = [*server, "--no-defaults", "--version"].map(str::to_owned);
            let series = mysql_series(&output_of(&words, environment, unit.health_timeout).await?);
            Ok(series.map(|installed| Reading { installed, data: None }))
        }
        None => Ok(None),
    }
}

/// Returns the first two numbers of the version, because MariaDB and MySQL change their files with those.
fn mysql_series(output: &str) -> Option<String> {
    let version = output.split_whitespace().skip_while(|word| *word != "Ver").nth(1)?;
    match numbers(version).as_slice() {
        [major, minor, ..] => Some(format!("{major}.{minor}")),
        _ => None,
    }
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-']).map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::Phase::*;
    use super::*;

    #[test]
    fn the_series_is_read_from_the_servers_own_words() {
        let mariadb = "/usr/sbin/mariadbd  Ver 10.11.18-MariaDB-0+deb12u1 for debian-linux-gnu on x86_64 (Debian 12)";
        assert_eq!(mysql_series(mariadb).as_deref(), Some("10.11"));
        assert_eq!(
            mysql_series("mysqld  Ver 8.0.39-0ubuntu0.24.04.2 for Linux").as_deref(),
            Some("8.0")
        );
        assert!(numbers("10.5") < numbers("10.11"));
    }

    #[test]
    fn a_version_that_is_read_from_the_data_is_recorded_whatever_is_installed() {
        let version = Version::new(Arc::default());
        let recorded_after = |output, phase| {
            assert_eq!(version.apply_rules("db", &Reading::parse(output).unwrap(), phase), None);
            assert!(!version.is_upgrade_unfinished("db"));
            version.recorded("db")
        };
        assert_eq!(recorded_after("15 data=15", Running), "");
        version.cluster.set_role_state(vip_agent_core::RoleState {
            is_active: true,
            ..Default::default()
        });
        assert_eq!(recorded_after("17 data=", Running), "");
        assert_eq!(recorded_after("15 data=15", Running), "15");
        assert_eq!(recorded_after("17 data=15", Down), "15");
        assert!(version.require_recorded("db", "17").is_err());
        assert_eq!(recorded_after("17 data=17", Down), "17");
        assert_eq!(recorded_after("15 data=15", Down), "15");
    }

    #[test]
    fn only_a_change_on_the_active_node_puts_the_data_in_doubt() {
        assert_eq!(decide("", "1", "", false, Down), None);
        assert_eq!(decide("", "1", "", false, Running), Some(Change::Record));
        // The old program still runs.
        assert_eq!(decide("1", "2", "1", false, Healthy), None);
        assert_eq!(decide("1", "2", "1", false, Down), Some(Change::BeginUpgrade));
        // The operator has accepted a standby's version, and this node has yet to hand over.
        assert_eq!(
            [Down, Starting].map(|phase| decide("2", "1", "1", false, phase)),
            [None, None]
        );
    }

    #[test]
    fn a_start_by_hand_changes_the_version_only_when_a_newer_one_works() {
        assert_eq!(decide("1", "1", "", false, Starting), None);
        assert_eq!(decide("1", "2", "1", false, Starting), Some(Change::BeginUpgrade));
        assert_eq!(decide("1", "2", "", true, Running), None);
        assert_eq!(decide("1", "2", "", true, Healthy), Some(Change::Record));
        assert_eq!(decide("1", "1", "1", true, Starting), Some(Change::RefuseStart));
        assert_eq!(decide("1", "1", "1", true, Healthy), None);
        assert_eq!(decide("2", "1", "", false, Starting), Some(Change::RefuseStart));
    }
}
