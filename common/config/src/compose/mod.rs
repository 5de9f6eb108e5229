//! Finds the files of a Docker Compose project, and the settings in it that an operator should be warned about.
//! vip-agent and `holdfast config validate` share this module.

mod aliases;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use yaml_rust2::{Yaml, YamlLoader};

use crate::assignments;
use crate::preflight::files::{Lookup, look_up};
use crate::{Compose, Unit, UnitControl};

/// Without `--file`, Compose reads one of these files, and merges the first of `OVERRIDES` that exists in the same
/// directory.
const DEFAULT_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// These directories hold no persistent data, so they need not be replicated.
const VOLATILE: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/run"];

impl Compose {
    /// Returns the directory in which an operator would run `docker compose`.
    pub fn directory(&self) -> &Path {
        self.file.parent().unwrap_or(&self.file)
    }

    /// Returns the files that `docker compose` would merge in the file's directory. This reads that directory.
    pub fn files(&self) -> Vec<PathBuf> {
        let variables = std::fs::read_to_string(self.file.with_file_name(".env")).unwrap_or_default();
        let list = assignments::values(&variables, "COMPOSE_FILE").last();
        let names = list.unwrap_or_default().split(':');
        let listed = Vec::from_iter(names.map(|name| self.file.with_file_name("").join(name).components().collect()));
        if listed.contains(&self.file) {
            return listed;
        }
        let merged = self.overrides().find(|file| file.exists());
        [self.file.clone()].into_iter().chain(merged).collect()
    }

    /// Fails if Compose must not be run on the project, because the aliases in one of its `files` expand too far. Compose
    /// itself reports a file that cannot be read.
    pub fn check_aliases(&self) -> Result<(), String> {
        let is_refused = |file: &PathBuf| {
            crate::text::read_bytes(file).is_ok_and(|bytes| aliases::expand_too_far(&crate::text::decode(&bytes)))
        };
        match self.files().into_iter().filter(|file| file.is_file()).find(is_refused) {
            Some(file) => Err(format!(
                "the YAML aliases in {file:?} expand to more than {} MiB, which is the limit; nest them less",
                crate::limits::FILE_BYTES_MAX >> 20
            )),
            None => Ok(()),
        }
    }

    fn overrides(&self) -> impl Iterator<Item = PathBuf> {
        let is_default = DEFAULT_NAMES.iter().any(|name| self.file.ends_with(name));
        let names = OVERRIDES.into_iter().filter(move |_| is_default);
        names.map(|name| self.file.with_file_name(name))
    }
}

impl Unit {
    /// Returns true if the operator has accepted that the unit writes to this path, although it is not replicated.
    pub fn accepts_local(&self, path: &Path) -> bool {
        let accepted = self.local_data.iter().filter(|it| !it.is_empty()).map(Path::new);
        (accepted.chain(self.keep_local.iter().map(PathBuf::as_path))).any(|above| path.starts_with(above))
    }

    /// Returns the paths whose contents must be equal on all nodes, each with a key that is the same on all nodes. If
    /// the unit's `compare` lists the compose file, that file's override files and `.env` are included.
    pub fn compared(&self) -> Vec<(String, PathBuf)> {
        let overrides = match &self.control {
            UnitControl::Compose(compose) if self.compare.contains(&compose.file) => {
                compose.overrides().chain([compose.directory().join(".env")]).collect()
            }
            _ => Vec::new(),
        };
        let keyed = |kind: &str, paths: &[PathBuf]| {
            let key = |(index, path): (usize, &PathBuf)| (format!("{}/{kind}/{index}", self.name), path.clone());
            Vec::from_iter(paths.iter().enumerate().map(key))
        };
        [keyed("path", &self.compare), keyed("override", &overrides)].concat()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remarks {
    /// The files, directories and volumes that a container can write to, and that are neither replicated nor listed in
    /// the unit's `local_data`.
    pub local_data: BTreeSet<String>,
    /// The settings that Holdfast treats differently from `docker compose`, each as a clause for a message.
    pub differences: Vec<String>,
    /// The services that publish a UDP port.
    pub udp_publishers: Vec<String>,
}

/// Reviews the output of `docker compose config`. `replicated` lists the paths outside `mount` that lead into it: the
/// `binds` of all units.
pub fn review(text: &str, unit: &Unit, mount: &Path, replicated: &[PathBuf]) -> Remarks {
    let documents = YamlLoader::load_from_str(text).unwrap_or_default();
    let root = documents.first().unwrap_or(&Yaml::Null);
    let is_setting = |file: &Path| file.starts_with("/etc") || unit.compare.iter().any(|it| file.starts_with(it));
    let is_local = |source: &String| {
        let path = Path::new(source);
        let exempt = VOLATILE
            .iter()
            .map(Path::new)
            .chain(unit.local_data.iter().map(Path::new));
        let mut exempt = exempt.chain(replicated.iter().map(PathBuf::as_path));
        !exempt.any(|above| path.starts_with(above) && above != Path::new(""))
            && match path.is_absolute().then(|| look_up(path, &[mount.to_owned()])) {
                Some(Lookup::Found(found)) => found.is_dir() || (found.is_file() && !is_setting(path)),
                Some(Lookup::Unknown) => false,
                // Docker creates a missing path as a directory. A missing path below /etc is exempt, because it
                // probably names a settings file, such as /etc/localtime, that this server lacks.
                Some(Lookup::Missing) => !path.starts_with("/etc"),
                None => true,
            }
    };
    let mut remarks = Remarks::default();
    for (name, service) in root["services"].as_hash().into_iter().flatten() {
        let name = name.as_str().unwrap_or_default();
        let volumes = service["volumes"].as_vec().into_iter().flatten();
        let sources = volumes.filter_map(|volume| writable_source(root, name, volume));
        remarks.local_data.extend(sources.filter(is_local));
        let differences = differences(service, unit).map(|what| format!("service {name} {what}"));
        remarks.differences.extend(differences);
        if service["ports"].as_vec().into_iter().flatten().any(is_udp) {
            remarks.udp_publishers.push(name.to_owned());
        }
    }
    remarks
}

/// Compose 1 prints a published port in the short syntax, and later versions in the long one.
fn is_udp(port: &Yaml) -> bool {
    port.as_str().is_some_and(|short| short.ends_with("/udp")) || port["protocol"].as_str() == Some("udp")
}

/// Returns the source of a volume to which the service can write: a path on the host, the name of a volume on this
/// server, or `SERVICE:PATH` for an anonymous volume.
fn writable_source(root: &Yaml, service: &str, volume: &Yaml) -> Option<String> {
    let (source, target) = match volume.as_str().map(|short| Vec::from_iter(short.split(':'))).as_deref() {
        // Compose 1 prints the short syntax.
        Some([_, _, options]) if options.split(',').any(|option| option == "ro") => return None,
        Some([source, target, ..]) => (Some(*source), *target),
        Some(anonymous) => (None, *anonymous.first()?),
        None if volume["read_only"].as_bool() == Some(true) => return None,
        None if !matches!(volume["type"].as_str()?, "bind" | "volume") => return None,
        None => (volume["source"].as_str(), volume["target"].as_str()?),
    };
    let Some(source) = source else {
        return Some(format!("{service}:{target}"));
    };
    let (named, options) = (&root["volumes"][source], &root["volumes"][source]["driver_opts"]);
    let is_bind = options["o"]
        .as_str()
        .is_some_and(|it| it.split(',').any(|it| it.ends_with("bind")));
    match (named["driver"].as_str(), options["type"].as_str()) {
        _ if is_bind => options["device"].as_str().map(str::to_owned),
        (None | Some("local"), Some("tmpfs" | "nfs" | "nfs4" | "cifs")) => None,
        _ => Some(source.to_owned()),
    }
}

fn differences(service: &Yaml, unit: &Unit) -> impl Iterator<Item = &'static str> {
    let has = |key: &str| !service[key].is_badvalue();
    let exceeds = |value: &Yaml, limit| value.as_str().and_then(|it| humantime::parse_duration(it).ok()) > Some(limit);
    let all = [
        (has("pre_stop"), "has a pre_stop hook, which Holdfast does not run"),
        (has("pre_start"), "has a pre_start hook, which Holdfast does not run"),
        (
            has("provider") || has("models"),
            "has a provider or a model, which Holdfast does not start",
        ),
        (
            has("build") && !has("image"),
            "has no image, so each node builds its own",
        ),
        (
            // The agent keeps a tenth of the stop timeout for killing what remains.
            exceeds(&service["stop_grace_period"], unit.stop_timeout * 9 / 10),
            "has a stop_grace_period that stop_timeout_ms cuts short",
        ),
        (
            exceeds(&service["healthcheck"]["start_period"], unit.start_timeout),
            "has a start_period that start_timeout_ms cuts short",
        ),
    ];
    all.into_iter().filter_map(|(applies, what)| applies.then_some(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(file: PathBuf) -> (Unit, Compose) {
        let compose = Compose {
            file,
            project: None,
            non_critical: Vec::new(),
            critical_services: Vec::new(),
            docker_socket: None,
        };
        (Unit::new("pbx", UnitControl::Compose(compose.clone())), compose)
    }

    #[test]
    fn the_files_are_those_that_compose_would_merge() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let files = |name| unit(path(name)).1.files();
        assert_eq!(files("compose.yaml"), [path("compose.yaml")]);
        std::fs::write(path("compose.override.yaml"), "").unwrap();
        assert_eq!(
            files("compose.yaml"),
            ["compose.yaml", "compose.override.yaml"].map(path)
        );
        assert_eq!(files("vendor.yml"), [path("vendor.yml")]);
        std::fs::write(path(".env"), "COMPOSE_FILE=\"./vendor.yml:site.yml\"\n").unwrap();
        assert_eq!(files("vendor.yml"), ["vendor.yml", "site.yml"].map(path));
    }

    #[test]
    fn published_udp_ports_are_found_in_both_syntaxes() {
        let text = "
services:
  long: {ports: [{target: 5060, published: '5060', protocol: udp}]}
  short: {ports: ['5061:5061/tcp', '5060:5060/udp']}
  tcp: {ports: [{target: 80, published: 80}]}
  host: {network_mode: host}
";
        let remarks = review(text, &unit("/opt/pbx/a.yml".into()).0, Path::new("/srv/mount"), &[]);
        assert_eq!(remarks.udp_publishers, ["long", "short"]);
    }

    #[test]
    fn writable_data_outside_the_mount_is_named_until_it_is_accepted() {
        let text = "
volumes:
  data: {driver_opts: {type: none, o: bind, device: /srv/mount/pbx}}
  disk: {driver_opts: {type: none, o: bind, device: /srv/second-disk}}
  nas: {driver_opts: {type: nfs, device: ':/pbx'}}
  plain: {}
services:
  a:
    stop_grace_period: 1m30s
    volumes:
      - {type: volume, source: data, target: /a}
      - {type: volume, source: disk, target: /b}
      - {type: volume, source: nas, target: /c}
      - {type: volume, source: plain, target: /d}
      - {type: volume, target: /e}
      - {type: bind, source: /etc/localtime, target: /etc/localtime}
      - {type: bind, source: /srv/prompts, target: /f, read_only: true}
      - {type: bind, source: /var/lib/bound/db, target: /g}
      - {type: tmpfs, target: /h}
      - /srv/short:/i:rw
      - /srv/other:/j:ro
";
        let mut unit = unit("/opt/pbx/a.yml".into()).0;
        let review = |unit: &Unit| review(text, unit, Path::new("/srv/mount"), &["/var/lib/bound".into()]);
        let found = review(&unit);
        assert_eq!(
            Vec::from_iter(&found.local_data),
            ["/srv/second-disk", "/srv/short", "a:/e", "plain"]
        );
        assert!(matches!(found.differences.as_slice(), [one] if one.contains("stop_grace_period")));
        unit.local_data = found.local_data.into_iter().collect();
        assert!(review(&unit).local_data.is_empty());
        unit.stop_timeout = std::time::Duration::from_secs(100);
        assert!(review(&unit).differences.is_empty());
    }
}
