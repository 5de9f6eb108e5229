//! The settings of a server that change what callers get, and how one server's differ from another's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::firewall::{Firewall, Ports};
use super::names::Names;
use crate::status::words;

/// Higher limits on open files count as this one. No PBX needs more, and the number for "infinity" depends on the
/// version of systemd.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// The settings of one server. A setting that is unknown on either of two servers is not compared.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    pub zone: Option<Zone>,
    /// The networks in which the server has an address that matters to callers, each as `ADDRESS/PREFIX` or
    /// `the network of INTERFACE`.
    pub networks: Option<BTreeSet<String>>,
    /// The networks, as `ADDRESS/PREFIX`, to which the server has a specific route through a gateway.
    pub routes: Option<BTreeSet<String>>,
    /// The limits on open files, by `UNIT`, or by `UNIT/SERVICE` for a container.
    pub open_files: BTreeMap<String, OpenFiles>,
    /// Whether each path exists that a unit lists under `requires` in the configuration.
    pub has_path: BTreeMap<String, bool>,
    /// The digests of each path that a unit lists under `compare` in the configuration.
    pub compared: BTreeMap<String, ComparedPath>,
    /// True if certbot's directory is replicated, and this server has a timer that runs certbot.
    pub runs_certbot: bool,
    /// What the site's guarded cron jobs and timers consist of.
    pub jobs: Option<BTreeSet<JobPart>>,
    /// The cluster's SSH files for the backups that lie unused beside this server's own files of the same names.
    pub unused_ssh_files: Vec<String>,
    pub names: Option<Names>,
    pub firewall: Option<Firewall>,
    /// The ports at which other hosts reached the PBX when it last served here.
    pub pbx_ports: BTreeSet<Ports>,
}

/// A line of a crontab, an enabled timer, or a file or program that one of those needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct JobPart {
    /// What the operator knows it by.
    pub name: String,
    pub digest: String,
}

/// Two short digests of a file or a directory tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ComparedPath {
    pub contents: String,
    /// A digest of who can read and run each file.
    pub readers: String,
}

/// A time zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Zone {
    /// The name that was configured, followed by its aliases. It is empty if /etc/localtime is a copy of a zone's file.
    pub names: Vec<String>,
    /// The zone's present rule in the form of the variable `TZ`, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
    pub rule: String,
}

impl Zone {
    /// Returns true if both are the same zone. Versions of tzdata disagree about which name of a zone is the alias, so
    /// one common name is enough. A zone without a name is compared by its rule.
    fn is_same(&self, other: &Self) -> bool {
        if self.names.is_empty() || other.names.is_empty() {
            return self.rule == other.rule;
        }
        self.names.iter().any(|name| other.names.contains(name))
    }

    fn name(&self) -> &str {
        self.names.first().unwrap_or(&self.rule)
    }
}

/// The soft and the hard limit on a process's open files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenFiles {
    soft: u64,
    hard: u64,
}

impl OpenFiles {
    pub fn new(soft: u64, hard: u64) -> Self {
        Self {
            soft: soft.min(OPEN_FILES_MAX),
            hard: hard.min(OPEN_FILES_MAX),
        }
    }

    fn is_lower_than(self, other: Self) -> bool {
        self.soft < other.soft || self.hard < other.hard
    }
}

/// Writes the limit as systemd's `LimitNOFILE=` takes it.
impl fmt::Display for OpenFiles {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.soft == self.hard {
            write!(out, "{}", self.soft)
        } else {
            write!(out, "{}:{}", self.soft, self.hard)
        }
    }
}

/// A server's name and its settings.
#[derive(Clone, Copy)]
pub(super) struct Server<'a> {
    pub name: &'a str,
    pub settings: &'a Settings,
}

/// One way in which a server differs from the reference, which is the server that callers are used to.
pub(super) struct Difference {
    /// Identifies exactly this difference. The register stores it once the operator has accepted it.
    pub key: String,
    /// A clause about the server that differs.
    pub what: String,
    /// A sentence that says what to do on that server.
    pub advice: String,
}

impl Server<'_> {
    /// Returns how this server would serve callers differently from `reference`.
    pub(super) fn differences(self, reference: Server<'_>) -> Vec<Difference> {
        let mut found = Vec::new();
        found.extend(self.other_zone(reference));
        found.extend(self.missing_networks(reference));
        found.extend(self.missing_routes(reference));
        found.extend(self.lower_limits(reference));
        found.extend(self.missing_paths(reference));
        found.extend(self.other_readers(reference));
        found.extend(self.missing_certbot(reference));
        found.extend(self.missing_jobs(reference));
        found.extend(self.unused_ssh_files());
        found.extend(self.other_hosts(reference));
        found.extend(self.worse_name_servers(reference));
        found.extend(self.closed_ports(reference));
        found
    }

    fn other_zone(self, reference: Server<'_>) -> Option<Difference> {
        let own = self.settings.zone.as_ref()?;
        let theirs = reference.settings.zone.as_ref()?;
        if own.is_same(theirs) {
            return None;
        }
        let advice = match theirs.names.first() {
            Some(name) => format!("Run `timedatectl set-timezone {name}` on {}.", self.name),
            None => "Give both servers the same zone with `timedatectl set-timezone`.".to_owned(),
        };
        let (own, theirs) = (own.name(), theirs.name());
        Some(Difference {
            // The key is the same in both directions, so that an accepted difference stays accepted after a move.
            key: format!("zone {} {}", own.min(theirs), own.max(theirs)),
            what: format!("its time zone is {own}, but that of {} is {theirs}", reference.name),
            advice,
        })
    }

    fn missing_networks(self, reference: Server<'_>) -> Vec<Difference> {
        let (Some(own), Some(theirs)) = (&self.settings.networks, &reference.settings.networks) else {
            return Vec::new();
        };
        let missing = theirs.difference(own).map(|network| Difference {
            key: format!("network {} {network}", self.name),
            what: format!("it has no address in {network}, as {} has", reference.name),
            advice: format!(
                "Connect {} to {network}. If a trunk knows the PBX by its address there, move that address into \
                 `vip.additional_addresses`.",
                self.name
            ),
        });
        missing.collect()
    }

    fn missing_routes(self, reference: Server<'_>) -> Option<Difference> {
        let own = self.settings.routes.as_ref()?;
        let theirs = reference.settings.routes.as_ref()?;
        // The server needs no route to a network in which it has an address.
        let is_attached = |network: &String| self.settings.networks.iter().flatten().any(|own| own == network);
        let missing: Vec<&String> = theirs.difference(own).filter(|network| !is_attached(network)).collect();
        if missing.is_empty() {
            return None;
        }
        let networks = words::list(&missing);
        Some(Difference {
            key: format!("routes {} {networks}", self.name),
            what: format!("it has no route to {networks}, as {} has", reference.name),
            advice: format!(
                "Add the routes that `ip route` shows on {} to the network settings of {}.",
                reference.name, self.name
            ),
        })
    }

    /// Reports limits on open files that are lower than on the reference. Units with the same two limits share one
    /// difference, because all containers usually have Docker's default.
    fn lower_limits(self, reference: Server<'_>) -> Vec<Difference> {
        let mut units_by_limits: BTreeMap<(OpenFiles, OpenFiles), Vec<String>> = BTreeMap::new();
        for (unit, own) in &self.settings.open_files {
            if let Some(theirs) = reference.settings.open_files.get(unit)
                && own.is_lower_than(*theirs)
            {
                units_by_limits.entry((*own, *theirs)).or_default().push(unit.clone());
            }
        }
        let mut found = Vec::new();
        for ((own, theirs), units) in units_by_limits {
            let is_container = units.iter().any(|unit| unit.contains('/'));
            let advice = if is_container {
                format!(
                    "Set `nofile` under `default-ulimits` in /etc/docker/daemon.json on {} to {theirs}, and restart Docker.",
                    self.name
                )
            } else {
                format!(
                    "Set `LimitNOFILE={theirs}` on {} with `systemctl edit`, for the unit's service or else for vip-agent.",
                    self.name
                )
            };
            let units = words::list(&units);
            found.push(Difference {
                key: format!("open-files {} {own} {theirs} {units}", self.name),
                what: format!(
                    "its limit on open files for {units} is {own}, but that of {} is {theirs}",
                    reference.name
                ),
                advice,
            });
        }
        found
    }

    fn missing_paths(self, reference: Server<'_>) -> Vec<Difference> {
        let is_there = |path: &String| reference.settings.has_path.get(path) == Some(&true);
        let missing = self
            .settings
            .has_path
            .iter()
            .filter(|(path, exists)| !**exists && is_there(path));
        let describe = |(path, _): (&String, _)| Difference {
            key: format!("path {} {path}", self.name),
            what: format!("it lacks {path}, which the PBX needs"),
            advice: format!(
                "Install {path} on {}, and set it up as on {}.",
                self.name, reference.name
            ),
        };
        missing.map(describe).collect()
    }

    /// Reports files that have the same contents as on the reference, but other owners or permissions. Files with other
    /// contents are left out, because the problem `software-differs` reports them.
    fn other_readers(self, reference: Server<'_>) -> Vec<Difference> {
        let mut found = Vec::new();
        for (path, own) in &self.settings.compared {
            let Some(theirs) = reference.settings.compared.get(path) else {
                continue;
            };
            if own.contents != theirs.contents || own.readers == theirs.readers {
                continue;
            }
            let mut pair = [own.readers.as_str(), theirs.readers.as_str()];
            pair.sort_unstable();
            found.push(Difference {
                key: format!("readers {} {path}", pair.join(" ")),
                what: format!(
                    "{path} has another owner or other permissions than on {}, so the PBX may be unable to use it",
                    reference.name
                ),
                advice: format!("Run `holdfast pbx sync` on {}.", reference.name),
            });
        }
        found
    }

    fn missing_certbot(self, reference: Server<'_>) -> Option<Difference> {
        let (here, there) = (self.name, reference.name);
        (reference.settings.runs_certbot && !self.settings.runs_certbot).then(|| Difference {
            key: format!("certbot {here}"),
            what: format!("it has no timer that renews certbot's certificates, as {there} has"),
            advice: format!("Install certbot with the same plugins on {here}, and enable its timer."),
        })
    }

    fn missing_jobs(self, reference: Server<'_>) -> Option<Difference> {
        let own = self.settings.jobs.as_ref()?;
        let missing: Vec<&JobPart> = reference.settings.jobs.as_ref()?.difference(own).collect();
        if missing.is_empty() {
            return None;
        }
        let names = words::list(&Vec::from_iter(missing.iter().map(|part| &part.name)));
        let digests = String::from_iter(missing.iter().map(|part| part.digest.as_str()));
        Some(Difference {
            key: format!("jobs {} {digests} {names}", self.name),
            what: format!(
                "it cannot run the site's jobs as {} does, because it lacks or has another version of {names}",
                reference.name
            ),
            advice: format!(
                "Give {} the same guarded jobs, with their users, files and programs; see \"Your own jobs\" in \
                 docs/migrate.md.",
                self.name
            ),
        })
    }

    /// The keys themselves are not compared, because each server may have its own.
    fn unused_ssh_files(self) -> Option<Difference> {
        let files = words::list(&self.settings.unused_ssh_files);
        (!files.is_empty()).then(|| Difference {
            key: format!("ssh {} {files}", self.name),
            what: format!("it may not reach the backups, because it uses its own SSH files instead of {files}"),
            advice: format!(
                "Rename the cluster's files on {} to replace its own, or repeat `holdfast backup setup`, which tests \
                 every node.",
                self.name
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(own: &Settings, theirs: &Settings) -> Vec<String> {
        let server = |name, settings| Server { name, settings };
        let found = server("n2", own).differences(server("n1", theirs));
        found.into_iter().map(|difference| difference.what).collect()
    }

    fn in_zone(names: &[&str], rule: &str) -> Settings {
        let zone = Zone {
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            rule: rule.to_owned(),
        };
        Settings {
            zone: Some(zone),
            ..Settings::default()
        }
    }

    #[test]
    fn zones_are_compared_by_their_names_and_a_copied_file_by_its_rule() {
        let kyiv = in_zone(&["Europe/Kyiv", "Europe/Kiev"], "EET-2");
        assert!(differences(&in_zone(&["Europe/Kiev"], "an older rule"), &kyiv).is_empty());
        assert!(differences(&in_zone(&[], "EET-2"), &kyiv).is_empty());
        assert!(differences(&Settings::default(), &kyiv).is_empty());
        assert_eq!(
            differences(&in_zone(&["Europe/Riga"], "EET-2"), &kyiv),
            ["its time zone is Europe/Riga, but that of n1 is Europe/Kyiv"]
        );
        assert_eq!(differences(&kyiv, &in_zone(&[], "UTC0")).len(), 1);
    }

    #[test]
    fn a_missing_route_and_other_readers_of_an_equal_file_count() {
        let settings = |routes: &[&str], contents: &str, readers: &str| {
            let file = ComparedPath {
                contents: contents.to_owned(),
                readers: readers.to_owned(),
            };
            Settings {
                routes: Some(routes.iter().map(|route| (*route).to_owned()).collect()),
                compared: [("/etc/key".to_owned(), file)].into(),
                ..Settings::default()
            }
        };
        let reference = settings(&["10.201.0.0/24"], "a", "pbx");
        let found = differences(&settings(&[], "a", "root"), &reference);
        assert_eq!(found[0], "it has no route to 10.201.0.0/24, as n1 has");
        assert!(found[1].starts_with("/etc/key has another owner"), "{found:?}");
        let further = settings(&["10.201.0.0/24", "10.202.0.0/24"], "b", "root");
        assert!(differences(&further, &reference).is_empty());
    }

    #[test]
    fn a_missing_or_changed_job_and_an_unused_key_count() {
        let settings = |digests: &[&str]| {
            let part = |digest: &&str| JobPart {
                name: "/opt/job".to_owned(),
                digest: (*digest).to_owned(),
            };
            Settings {
                jobs: Some(digests.iter().map(part).collect()),
                ..Settings::default()
            }
        };
        let reference = settings(&["a"]);
        for own in [settings(&[]), settings(&["b"])] {
            assert!(differences(&own, &reference)[0].ends_with("lacks or has another version of /opt/job"));
        }
        // Release 0.5.0 publishes no jobs.
        for own in [settings(&["a", "b"]), Settings::default()] {
            assert!(differences(&own, &reference).is_empty());
        }
        let joined = Settings {
            unused_ssh_files: vec!["/root/.ssh/id_rsa.holdfast-unused".to_owned()],
            ..reference.clone()
        };
        assert!(differences(&joined, &reference)[0].ends_with("instead of /root/.ssh/id_rsa.holdfast-unused"));
        assert!(differences(&reference, &joined).is_empty());
    }

    #[test]
    fn only_what_a_server_lacks_counts() {
        let settings = |networks: &[&str], soft, hard, runs_certbot| Settings {
            networks: Some(networks.iter().map(|network| (*network).to_owned()).collect()),
            open_files: ["pbx/calls", "pbx/media"]
                .map(|unit| (unit.to_owned(), OpenFiles::new(soft, hard)))
                .into(),
            has_path: [("/usr/bin/php".to_owned(), runs_certbot), ("/absent".to_owned(), false)].into(),
            runs_certbot,
            ..Settings::default()
        };
        let small = settings(&[], 1024, 524_288, false);
        let large = settings(&["10.9.0.0/30"], 65_536, u64::MAX, true);
        assert!(differences(&large, &small).is_empty());
        assert_eq!(
            differences(&small, &large),
            [
                "it has no address in 10.9.0.0/30, as n1 has",
                "its limit on open files for pbx/calls and pbx/media is 1024:524288, but that of n1 is 65536:1048576",
                "it lacks /usr/bin/php, which the PBX needs",
                "it has no timer that renews certbot's certificates, as n1 has",
            ]
        );
        assert!(differences(&settings(&["10.9.0.0/30"], 65_536, 1 << 20, true), &large).is_empty());
    }
}
