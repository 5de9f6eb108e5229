//! What the agent needs to know from a compose file, read from the output of `docker compose config`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use yaml_rust2::{Yaml, YamlLoader};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Project {
    pub name: String,
    pub services: BTreeMap<String, Service>,
    /// Docker's name and the directory of each volume that binds one, by its key in the file.
    #[serde(default)]
    pub devices: BTreeMap<String, (String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Service {
    pub image: Option<String>,
    pub container_name: Option<String>,
    /// A hash of everything in the file that its container is created from.
    pub definition: String,
    /// Its named volumes that Docker mounts from a device or another directory.
    pub device_volumes: Vec<Volume>,
    /// The paths on the host without which Docker cannot create its container.
    #[serde(default)]
    pub opened_at_creation: Vec<String>,
    /// The networks that it uses and Compose does not create.
    #[serde(default)]
    pub external_networks: Vec<String>,
    pub critical: bool,
    /// If true, the service has completed when it exits with 0. Any other service is dead when it exits.
    pub one_shot: bool,
    /// True if the service has hooks, secrets or configs, which Compose applies when it starts a container.
    pub started_by_compose: bool,
    /// The services that this one depends on. Every name is a service of the project.
    pub depends_on: BTreeMap<String, Dependency>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Volume {
    pub source: String,
    pub target: String,
    pub read_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Dependency {
    pub condition: Condition,
    /// If false, the dependent service starts even though the condition has failed.
    pub required: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Condition {
    Started,
    Healthy,
    Completed,
}

impl Project {
    /// Parses the output of `docker compose config`. Compose 1 does not print the project's name, so `default_name` is
    /// used for its output. All services are critical until `set_critical` is called.
    pub(super) fn parse(text: &str, default_name: &str) -> Result<Self, String> {
        let documents = YamlLoader::load_from_str(text).map_err(|error| error.to_string())?;
        let root = documents.first().unwrap_or(&Yaml::Null);
        let name = root["name"].as_str();
        let is_enabled = |service: &Yaml| {
            // Later versions of Compose leave out the services of inactive profiles themselves.
            let is_inactive = name.is_none() && !service["profiles"].is_badvalue();
            let replicas = service["scale"].as_i64().or(service["deploy"]["replicas"].as_i64());
            !is_inactive && replicas != Some(0)
        };
        let enabled: BTreeMap<String, &Yaml> = entries(&root["services"])
            .filter(|(_, yaml)| is_enabled(yaml))
            .collect();
        if enabled.is_empty() {
            return Err("it has no services".to_owned());
        }
        // A service is one-shot if another waits for its completion, or if it restarts only on failure. It also is if
        // it does not always restart although another service does.
        let awaited: BTreeSet<String> = enabled
            .values()
            .flat_map(|yaml| dependencies(yaml))
            .filter_map(|(name, dependency)| (dependency.condition == Condition::Completed).then_some(name))
            .collect();
        let always_restarts = |yaml: &Yaml| matches!(restart_policy(yaml), "always" | "unless-stopped" | "any");
        let has_policies = enabled.values().any(|yaml| always_restarts(yaml));
        let service = |(name, yaml): (&String, &&Yaml)| {
            let on_failure = restart_policy(yaml).starts_with("on-failure");
            let mut depends_on = dependencies(yaml);
            depends_on.retain(|name, _| enabled.contains_key(name));
            let shared = ["volumes", "networks", "configs", "secrets"].map(|key| &root[key]);
            let service = Service {
                definition: blake3::hash(format!("{yaml:?}{shared:?}").as_bytes()).to_hex()[..16].to_owned(),
                device_volumes: device_volumes(root, yaml),
                opened_at_creation: opened_at_creation(root, yaml),
                external_networks: external_networks(root, yaml),
                image: yaml["image"].as_str().map(str::to_owned),
                container_name: yaml["container_name"].as_str().map(str::to_owned),
                critical: true,
                one_shot: awaited.contains(name) || on_failure || (has_policies && !always_restarts(yaml)),
                started_by_compose: ["post_start", "secrets", "configs"]
                    .into_iter()
                    .any(|key| !yaml[key].is_badvalue()),
                depends_on,
            };
            (name.clone(), service)
        };
        let device = |(key, volume): (String, &Yaml)| {
            let device = volume["driver_opts"]["device"]
                .as_str()
                .filter(|path| path.starts_with('/'))?;
            let name = volume["name"]
                .as_str()
                .map_or_else(|| format!("{default_name}_{key}"), str::to_owned);
            Some((key, (name, device.to_owned())))
        };
        Ok(Self {
            devices: entries(&root["volumes"]).filter_map(device).collect(),
            name: name.unwrap_or(default_name).to_owned(),
            services: enabled.iter().map(service).collect(),
        })
    }

    /// Marks the services as the unit's settings say. A project that others share is copied only if that changes it.
    pub(super) fn set_critical(self: &mut Arc<Self>, is_critical: impl Fn(&str) -> bool) {
        if self
            .services
            .iter()
            .any(|(name, service)| service.critical != is_critical(name))
        {
            for (name, service) in &mut Arc::make_mut(self).services {
                service.critical = is_critical(name);
            }
        }
    }

    /// Returns a faulty service and the others that restart with it. A critical service takes along those of its
    /// dependents that are critical or wait for its health.
    pub(super) fn restarted_with(&self, name: &str) -> BTreeSet<String> {
        self.with_dependents([name.to_owned()].into(), |dependent, other| {
            self.services[other].critical
                && (dependent.critical || dependent.depends_on[other].condition == Condition::Healthy)
        })
    }

    /// Returns the critical services that a service waits for, directly or through others.
    pub(super) fn critical_dependencies(&self, name: &str) -> BTreeSet<&String> {
        let required = self.awaited_by(name).filter(|(_, dependency)| dependency.required);
        let all = required.flat_map(|(other, _)| self.critical_dependencies(other).into_iter().chain([other]));
        all.filter(|other| self.services[*other].critical).collect()
    }

    /// Returns what the dependents of a service wait for, if that is more than its start.
    pub(super) fn condition_on(&self, name: &str) -> Option<Condition> {
        let mut conditions = self
            .services
            .values()
            .filter_map(|other| Some(other.depends_on.get(name)?.condition));
        conditions.find(|condition| *condition != Condition::Started)
    }

    /// Returns the names of the critical services, or those of the others.
    pub(super) fn names(&self, critical: bool) -> Vec<&str> {
        self.services
            .iter()
            .filter(|(_, service)| service.critical == critical)
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Returns these services and all that depend on them through dependencies that `counts` accepts.
    fn with_dependents(
        &self,
        mut names: BTreeSet<String>,
        counts: impl Fn(&Service, &str) -> bool,
    ) -> BTreeSet<String> {
        while let Some((name, _)) = self.services.iter().find(|(name, service)| {
            !names.contains(*name)
                && service
                    .depends_on
                    .keys()
                    .any(|other| names.contains(other) && counts(service, other))
        }) {
            names.insert(name.clone());
        }
        names
    }

    /// The dependencies that a service waits for. A critical service never waits for a non-critical one.
    pub(super) fn awaited_by<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a String, &'a Dependency)> + use<'a> {
        let service = &self.services[name];
        let is_awaited = move |(other, _): &(&String, _)| !service.critical || self.services[*other].critical;
        service.depends_on.iter().filter(is_awaited)
    }

    /// Splits services into groups that Compose can create one after the other. Compose 1 waits for a one-shot service
    /// to complete even when it only creates containers, so the services that wait for one go into a later group.
    pub(super) fn creation_groups<'a>(&self, mut names: Vec<&'a str>) -> Vec<Vec<&'a str>> {
        let mut groups = Vec::new();
        while !names.is_empty() {
            let is_awaited = |(other, dependency): (&String, &Dependency)| {
                dependency.condition == Condition::Completed && names.contains(&other.as_str())
            };
            let waiting = names
                .iter()
                .filter(|name| self.services[**name].depends_on.iter().any(is_awaited));
            let later = self.with_dependents(waiting.map(|name| (*name).to_owned()).collect(), |_, _| true);
            groups.push(names.extract_if(.., |name| !later.contains(*name)).collect());
        }
        groups
    }

    /// The length of the longest chain of dependencies below a service. Compose refuses a file that has a cycle.
    pub(super) fn level(&self, name: &str) -> usize {
        let below = self.services[name].depends_on.keys();
        below.map(|other| self.level(other) + 1).max().unwrap_or(0)
    }
}

/// The name that Compose gives a project by default: that of the file's directory, reduced to the allowed characters.
pub(super) fn directory_name(file: &Path) -> String {
    let directory = file.parent().and_then(Path::file_name).unwrap_or_default();
    let mut name = directory.to_string_lossy().to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    name
}

/// `deploy.restart_policy` takes precedence over `restart`.
fn restart_policy(service: &Yaml) -> &str {
    let deployed = service["deploy"]["restart_policy"]["condition"].as_str();
    deployed.or(service["restart"].as_str()).unwrap_or_default()
}

fn entries(map: &Yaml) -> impl Iterator<Item = (String, &Yaml)> {
    let pairs = map.as_hash().into_iter().flatten();
    pairs.filter_map(|(key, value)| Some((key.as_str()?.to_owned(), value)))
}

/// Returns the service's named volumes that have a `device`, except those for which it sets volume options.
fn device_volumes(root: &Yaml, service: &Yaml) -> Vec<Volume> {
    let volume = |yaml: &Yaml| {
        let source = yaml["source"]
            .as_str()
            .filter(|_| entries(&yaml["volume"]).next().is_none())?;
        root["volumes"][source]["driver_opts"]["device"].as_str()?;
        Some(Volume {
            source: source.to_owned(),
            target: yaml["target"].as_str()?.to_owned(),
            read_only: yaml["read_only"].as_bool().unwrap_or(false),
        })
    };
    service["volumes"]
        .as_vec()
        .into_iter()
        .flatten()
        .filter_map(volume)
        .collect()
}

fn external_networks(root: &Yaml, service: &Yaml) -> Vec<String> {
    let external = entries(&service["networks"]).filter_map(|(key, _)| {
        let network = &root["networks"][key.as_str()];
        network["external"]
            .as_bool()?
            .then(|| network["name"].as_str().unwrap_or(&key).to_owned())
    });
    external.collect()
}

/// Returns the services whose volumes or namespaces this one uses. Their containers must exist first.
fn shared_with(service: &Yaml) -> impl Iterator<Item = &str> {
    let namespaces = ["network_mode", "ipc", "pid"]
        .into_iter()
        .filter_map(|key| service[key].as_str()?.strip_prefix("service:"));
    let volumes = service["volumes_from"].as_vec().into_iter().flatten();
    namespaces.chain(volumes.filter_map(|entry| entry.as_str()?.trim_start_matches("service:").split(':').next()))
}

/// Returns the paths on the host that Docker opens when it creates the service's container.
///
/// Docker checks the source of a bind that it may not create. It also mounts a volume to fill it from the image, which
/// a standby can prevent only for `device_volumes`.
fn opened_at_creation(root: &Yaml, service: &Yaml) -> Vec<String> {
    let spared = device_volumes(root, service);
    let path = |yaml: &Yaml| {
        // Compose 1 prints the short syntax.
        let source = yaml["source"].as_str().or_else(|| yaml.as_str()?.split(':').next())?;
        let may_create = yaml["bind"]["create_host_path"]
            .as_bool()
            .unwrap_or(yaml["bind"].as_hash().is_some_and(|options| options.is_empty()));
        match yaml["type"].as_str() {
            Some("bind") => (!may_create).then(|| source.to_owned()),
            _ if spared
                .iter()
                .any(|volume| Some(&*volume.target) == yaml["target"].as_str()) =>
            {
                None
            }
            _ => root["volumes"][source]["driver_opts"]["device"]
                .as_str()
                .map(str::to_owned),
        }
    };
    let files = ["secrets", "configs"].into_iter().flat_map(|key| {
        let used = service[key].as_vec().into_iter().flatten();
        used.filter_map(move |entry| {
            root[key][entry["source"].as_str().or(entry.as_str())?]["file"]
                .as_str()
                .map(str::to_owned)
        })
    });
    service["volumes"]
        .as_vec()
        .into_iter()
        .flatten()
        .filter_map(path)
        .chain(files)
        // A network share is no path.
        .filter(|path| path.starts_with('/') && !path.starts_with("//"))
        .chain(shared_with(service).flat_map(|other| opened_at_creation(root, &root["services"][other])))
        .collect()
}

/// Reads both forms of `depends_on`: a list of names, or a map with conditions.
fn dependencies(service: &Yaml) -> BTreeMap<String, Dependency> {
    let listed = service["depends_on"].as_vec().into_iter().flatten();
    let listed = listed.filter_map(|name| Some((name.as_str()?.to_owned(), &Yaml::Null)));
    let dependency = |yaml: &Yaml| Dependency {
        condition: match yaml["condition"].as_str() {
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            _ => Condition::Started,
        },
        required: yaml["required"].as_bool().unwrap_or(true),
    };
    let all = listed.chain(entries(&service["depends_on"]));
    all.map(|(name, yaml)| (name, dependency(yaml))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_needs_its_external_networks_and_the_paths_of_those_that_it_shares_with() {
        let text = "
networks: {lan: {external: true, name: office}, own: {}}
secrets: {key: {file: /key}, unused: {file: /unused}}
services:
  a: {networks: {lan: null, own: null}, secrets: [{source: key}], volumes: [{type: bind, source: /data}]}
  b: {network_mode: 'service:a'}
  c: {volumes_from: ['b:ro']}
";
        let services = Project::parse(text, "pbx").unwrap().services;
        assert_eq!(services["a"].external_networks, ["office"]);
        assert_eq!(services["c"].opened_at_creation, ["/data", "/key"]);
    }

    /// Three levels of services, of which `board` is not critical.
    fn pbx() -> Project {
        let text = "
name: pbx
services:
  database: {image: db, restart: unless-stopped}
  schema: {image: pbx, depends_on: {database: {condition: service_healthy}}}
  calls: {image: pbx, restart: always, depends_on: {database: {condition: service_healthy}}}
  board: {image: pbx, restart: always, depends_on: [calls]}
  queue: {image: pbx, restart: always, depends_on: [calls, board]}
";
        let mut project = Arc::new(Project::parse(text, "other").unwrap());
        project.set_critical(|name| name != "board");
        Arc::unwrap_or_clone(project)
    }

    fn one_shots(text: &str) -> Vec<String> {
        let services = Project::parse(text, "pbx").unwrap().services.into_iter();
        services
            .filter(|(_, service)| service.one_shot)
            .map(|(name, _)| name)
            .collect()
    }

    #[test]
    fn a_missing_restart_policy_marks_a_one_shot_service_only_if_others_have_one() {
        assert_eq!(one_shots("services: {a: {restart: always}, b: {image: b}}"), ["b"]);
        assert!(one_shots("services: {a: {restart: 'no'}, b: {image: b}}").is_empty());
        assert_eq!(
            one_shots("services: {a: {restart: 'on-failure:3'}, b: {image: b}}"),
            ["a"]
        );
        let awaited = "services: {a: {image: a}, b: {depends_on: {a: {condition: service_completed_successfully}}}}";
        assert_eq!(one_shots(awaited), ["a"]);
    }

    #[test]
    fn a_critical_service_restarts_with_the_dependents_that_cannot_outlast_it() {
        let dependents = |name: &str| Vec::from_iter(pbx().restarted_with(name));
        assert_eq!(dependents("database"), ["calls", "database", "queue", "schema"]);
        assert_eq!(dependents("calls"), ["calls", "queue"]);
        assert_eq!(dependents("board"), ["board"]);
        assert_eq!(
            Vec::from_iter(pbx().critical_dependencies("queue")),
            ["calls", "database"]
        );
        assert_eq!(dependents("queue"), ["queue"]);
        assert_eq!(["database", "calls", "queue"].map(|name| pbx().level(name)), [0, 1, 3]);
    }

    #[test]
    fn a_critical_service_does_not_wait_for_a_non_critical_one() {
        let project = pbx();
        let awaited = |name| Vec::from_iter(project.awaited_by(name).map(|(other, _)| other.clone()));
        assert_eq!(awaited("queue"), ["calls"]);
        assert_eq!(awaited("board"), ["calls"]);
    }

    #[test]
    fn services_that_compose_would_not_start_are_left_out() {
        let text = "services: {a: {depends_on: [b]}, b: {scale: 0}, c: {profiles: [debug]}}";
        let project = Project::parse(text, &directory_name(Path::new("/opt/My PBX-2/a.yml"))).unwrap();
        assert_eq!(project.name, "mypbx-2");
        assert_eq!(Vec::from_iter(project.services.keys()), ["a"]);
        assert!(project.services["a"].depends_on.is_empty());
    }

    #[test]
    fn a_one_shot_service_is_created_before_those_that_wait_for_it() {
        let text = "services: {a: {image: a}, b: {depends_on: {a: {condition: service_completed_successfully}}}, \
                    c: {depends_on: [b]}, d: {depends_on: [a]}}";
        let project = Project::parse(text, "pbx").unwrap();
        assert_eq!(
            project.creation_groups(vec!["a", "b", "c", "d"]),
            [["a", "d"], ["b", "c"]]
        );
        assert_eq!(project.creation_groups(vec!["b", "c"]), [["b", "c"]]);
    }

    #[test]
    fn output_without_services_is_refused() {
        for text in ["", "services: {}", "services: [", "a line of text"] {
            assert!(Project::parse(text, "pbx").is_err(), "{text}");
        }
    }
}
