//! Decides what the servers must share so that each has a file that the PBX's settings name, such as a certificate.
//!
//! A unit has three lists for files that are not replicated. Those in `compare` must be equal on all servers, those in
//! `requires` must only exist, and those in `local_data` are accepted as local.
//!
//! 1. A file needs nothing if it is replicated, compared or accepted as local.
//! 2. A file that a package has installed, and that nobody has changed, must only exist on each server.
//! 3. For any other file, its directory can be replicated, unless that is a shared system directory. For a certificate
//!    from certbot, certbot's whole directory is replicated, which also has the account and the settings for the
//!    renewal.
//! 4. A file whose directory is not replicated is compared. So is a link that leads into a replicated directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::{output, run};
use holdfast_config::Unit;
use holdfast_system::links;

use crate::profile::Directories;

/// Many programs keep files directly in these directories.
const SHARED: [&str; 22] = [
    "/",
    "/etc",
    "/etc/default",
    "/home",
    "/media",
    "/mnt",
    "/opt",
    "/root",
    "/srv",
    "/usr",
    "/usr/local",
    "/usr/local/bin",
    "/usr/local/etc",
    "/usr/local/lib",
    "/usr/local/sbin",
    "/usr/local/share",
    "/usr/share",
    "/var",
    "/var/lib",
    "/var/local",
    "/var/opt",
    "/var/spool",
];
/// These, and all directories in them, belong to the server.
const SHARED_TREES: [&str; 11] = [
    "/etc/holdfast",
    "/etc/pki",
    "/etc/ssh",
    "/etc/ssl",
    "/etc/systemd",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/libexec",
    "/usr/local/share/ca-certificates",
    "/usr/sbin",
];
/// Files here need nothing. They do not survive a reboot, or are the lists of certificate authorities that a package
/// generates.
const IGNORED: [&str; 7] = [
    "/dev",
    "/etc/pki/ca-trust/extracted",
    "/etc/ssl/certs/ca-certificates.crt",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
];

/// Returns true for a directory that the PBX shares with the rest of the server, and that must therefore not be
/// replicated.
pub(crate) fn is_shared(directory: &Path) -> bool {
    let is_home = directory.parent() == Some(Path::new("/home"));
    is_home
        || SHARED.iter().any(|shared| directory == Path::new(shared))
        || SHARED_TREES.iter().any(|tree| directory.starts_with(tree))
}

/// What all servers have in common already: the replicated directories, and the paths that the units list.
pub(crate) struct Common<'a> {
    pub replicated: &'a [PathBuf],
    pub units: &'a [Unit],
}

/// How the servers can come to share a file.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Need {
    /// The directory to replicate, if rule 3 allows one.
    pub directory: Option<PathBuf>,
    /// The paths to add to `compare` if no directory is replicated.
    pub compared: Vec<PathBuf>,
    /// The path to add to `requires`, by rule 2.
    pub required: Option<PathBuf>,
}

impl Common<'_> {
    /// Returns what must be done so that every server has this file, or `None` if it needs nothing. `file` may also be
    /// a directory that the PBX reads.
    pub(crate) fn need_of(&self, file: &Path) -> Option<Need> {
        let steps = links::trace(file, &[]);
        let target = &steps.last()?.entry;
        if !target.exists() || IGNORED.iter().any(|tree| target.starts_with(tree)) {
            return None;
        }
        let need = self.need_along_links(&steps)?;
        if self.is_replicated_or_local(target) || !is_as_packaged(target) {
            return Some(need);
        }
        let path = need.compared.into_iter().find(|path| !self.requires(path))?;
        Some(Need {
            required: Some(path),
            ..Need::default()
        })
    }

    /// Returns the paths that must exist on each server, and that no unit's `requires` has yet.
    pub(crate) fn required(&self, named: &Directories) -> BTreeSet<PathBuf> {
        let mut paths: BTreeSet<PathBuf> = named.required.iter().cloned().collect();
        paths.retain(|path| path.exists() && !self.is_replicated_or_local(path) && !self.requires(path));
        paths.extend(named.files.iter().filter_map(|file| self.need_of(file)?.required));
        paths
    }

    fn requires(&self, path: &Path) -> bool {
        self.units
            .iter()
            .any(|unit| unit.requires.iter().any(|known| known == path))
    }

    /// Applies rules 1, 3 and 4. `steps` has each symbolic link that leads to the file, followed by the file itself.
    fn need_along_links(&self, steps: &[links::Step]) -> Option<Need> {
        let target = &steps.last()?.entry;
        let mut outside = steps.iter().filter(|step| !self.is_replicated_or_local(&step.entry));
        if self.is_replicated_or_local(target) {
            let links = outside.map(|step| step.entry.clone());
            let compared: Vec<PathBuf> = links.filter(|link| !self.compares(link)).collect();
            return (!compared.is_empty()).then_some(Need {
                compared,
                ..Need::default()
            });
        }
        // A comparison follows links, so it is enough to compare the first path outside the replicated directories.
        let first = outside.next()?;
        if self.compares(&first.whole) || self.compares(target) {
            return None;
        }
        let directory = directory_of(target);
        let has_replicated_part = self.replicated.iter().any(|part| part.starts_with(directory));
        Some(Need {
            directory: (!is_shared(directory) && !has_replicated_part).then(|| directory.to_owned()),
            compared: vec![first.whole.clone()],
            required: None,
        })
    }

    /// Returns true if the path is replicated, or if the operator has accepted that it is local.
    fn is_replicated_or_local(&self, path: &Path) -> bool {
        self.replicated.iter().any(|directory| path.starts_with(directory))
            || self.units.iter().any(|unit| unit.accepts_local(path))
    }

    fn compares(&self, path: &Path) -> bool {
        let mut compared = self.units.iter().flat_map(|unit| &unit.compare);
        compared.any(|above| path.starts_with(above))
    }
}

/// Returns the directory to replicate for this file. That is usually its parent, but for a certificate from certbot it
/// is certbot's whole directory. certbot keeps each version of a certificate as `archive/NAME/FILE`, and links to the
/// latest in `live/NAME`.
fn directory_of(target: &Path) -> &Path {
    let archive = target.ancestors().nth(2).filter(|above| above.ends_with("archive"));
    match archive.and_then(Path::parent) {
        Some(certbot) if certbot.join("live").is_dir() => certbot,
        _ if target.is_dir() => target,
        _ => target.parent().unwrap_or(target),
    }
}

/// Returns true for a file that a package has installed, so that each server gets it with its own updates. Outside
/// /usr, the file must also be unchanged.
fn is_as_packaged(target: &Path) -> bool {
    let name = target.to_string_lossy();
    let owner = |name: &str| output(&["dpkg-query", "--search", name]).ok();
    if target.is_dir() {
        return false;
    }
    if let Some(below_usr) = name.strip_prefix("/usr").filter(|_| target.starts_with("/usr")) {
        // dpkg may know a file of /usr/bin by its name in /bin.
        return owner(&name).or_else(|| owner(below_usr)).is_some()
            || run(&["rpm", "--query", "--file", &name]).is_ok();
    }
    // A site may have edited a package's settings, such as OpenSSL's.
    let package = owner(&name).and_then(|line| Some(line.split_once(": ")?.0.to_owned()));
    let changes = package.and_then(|package| output(&["dpkg", "--verify", &package]).ok());
    changes.is_some_and(|changes| !changes.lines().any(|line| line.ends_with(&format!(" {name}"))))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use holdfast_config::UnitControl;

    use super::*;

    #[test]
    fn a_certificate_needs_certbots_directory_and_then_only_the_links_to_it() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().canonicalize().unwrap().join(name);
        for directory in ["acme/archive/pbx", "acme/live/pbx", "pbx", "ssl"] {
            fs::create_dir_all(path(directory)).unwrap();
        }
        fs::write(path("acme/archive/pbx/key1.pem"), "").unwrap();
        symlink("../../archive/pbx/key1.pem", path("acme/live/pbx/key.pem")).unwrap();
        symlink(path("acme/live/pbx/key.pem"), path("ssl/pbx.key")).unwrap();
        symlink(path("ssl"), path("pbx/keys")).unwrap();
        let need = |replicated: &[&str], compared: &[&str]| {
            let mut unit = Unit::new("pbx", UnitControl::Systemd { unit: "pbx".into() });
            unit.compare = compared.iter().map(|name| path(name)).collect();
            let replicated: Vec<PathBuf> = replicated.iter().map(|name| path(name)).collect();
            let common = Common {
                replicated: &replicated,
                units: &[unit],
            };
            common.need_along_links(&links::trace(&path("pbx/keys/pbx.key"), &[]))
        };
        let expected = |directory: Option<&str>| Need {
            directory: directory.map(path),
            compared: vec![path("ssl/pbx.key")],
            required: None,
        };
        assert_eq!(need(&["pbx"], &[]), Some(expected(Some("acme"))));
        assert_eq!(need(&["pbx", "acme/live/other"], &[]), Some(expected(None)));
        assert_eq!(need(&["pbx", "acme"], &[]), Some(expected(None)));
        assert_eq!(need(&["pbx", "acme"], &["ssl/pbx.key"]), None);
        assert_eq!(need(&["pbx"], &["ssl"]), None);
    }

    #[test]
    fn system_directories_are_shared_and_programs_of_packages_must_only_exist() {
        for directory in [
            "/etc",
            "/etc/ssl/private",
            "/usr/local/bin",
            "/home/asterisk",
            "/usr/lib/odbc",
        ] {
            assert!(is_shared(directory.as_ref()), "{directory}");
        }
        for directory in [
            "/etc/letsencrypt",
            "/opt/scripts",
            "/usr/share/asterisk/moh",
            "/home/asterisk/bin",
        ] {
            assert!(!is_shared(directory.as_ref()), "{directory}");
        }
        let common = Common {
            replicated: &[],
            units: &[],
        };
        for packaged in ["/usr/bin/env", "/etc/debian_version"] {
            let need = common.need_of(packaged.as_ref()).unwrap();
            assert_eq!((need.required, need.compared), (Some(packaged.into()), Vec::new()));
        }
        assert_eq!(common.need_of("/etc/no-such-key.pem".as_ref()), None);
        let need = common.need_of("/etc/passwd".as_ref()).unwrap();
        assert_eq!(need.directory, None);
        assert_eq!(need.compared, [Path::new("/etc/passwd")]);
    }
}
