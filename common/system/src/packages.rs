//! Reads dpkg's database: which package has a file, and whether somebody has changed that file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::escape;
use crate::safe_path::unless_missing;

/// apt holds the first for a whole update, and dpkg the second for each of its runs.
const LOCKS: [&str; 2] = ["/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock"];
/// dpkg replaces this file whenever a package changes.
const STATUS: &str = "var/lib/dpkg/status";
/// Until then, and after an interruption, each change is a numbered file here.
const JOURNAL: &str = "var/lib/dpkg/updates";

/// Returns true if apt or dpkg holds one of its locks.
pub fn is_updating() -> bool {
    let is_held = |file: File| matches!(fcntl_getlk(file, &Flock::from(FlockType::WriteLock)), Ok(Some(_)));
    LOCKS.iter().any(|path| File::open(path).is_ok_and(is_held))
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Package {
    pub name: String,
    pub version: String,
}

/// The installed packages at one moment. A server without dpkg has none.
#[derive(Default)]
pub struct Packages {
    root: PathBuf,
    stamps: [Option<(u64, i64, i64)>; 2],
    installed: Vec<Package>,
    /// The hash of each packaged path, with its package's position in `installed`. It is sorted.
    files: Vec<(u64, usize)>,
    hasher: RandomState,
    /// The file of each package that has the MD5 digests of its other files.
    digests: Vec<(usize, PathBuf)>,
    /// The MD5 digest with which each configuration file was installed.
    configuration: HashMap<PathBuf, String>,
}

fn stamps(root: &Path) -> [Option<(u64, i64, i64)>; 2] {
    [STATUS, JOURNAL].map(|name| {
        let found = root.join(name).metadata().ok()?;
        Some((found.ino(), found.ctime(), found.ctime_nsec()))
    })
}

/// Returns the default value for a path that does not exist, and names the path in any other error.
fn read_with<T: Default>(path: &Path, read: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let name_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", escape::path(path)));
    Ok(unless_missing(read(path)).map_err(name_path)?.unwrap_or_default())
}

fn read_text(file: &Path) -> io::Result<String> {
    read_with(file, |file| Ok(String::from_utf8_lossy(&fs::read(file)?).into_owned()))
}

fn list(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    read_with(directory, |directory| {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    })
}

/// Returns a package's name without the numbers that differ between its versions, as in libicu72 and php8.2-mysql.
/// A number after a single letter is part of a name, as in g729.
fn family(name: &str) -> Vec<&str> {
    let words = name.trim_end_matches("t64").split('-').map(|word| {
        let stem = word.trim_end_matches(|character: char| character.is_ascii_digit() || character == '.');
        if stem.len() == 1 { word } else { stem }
    });
    words.filter(|word| !word.is_empty()).collect()
}

impl Packages {
    /// `root` is the root directory.
    pub fn read(root: &Path) -> io::Result<Self> {
        let mut packages = Self {
            root: root.to_owned(),
            stamps: stamps(root),
            ..Self::default()
        };
        let changes = list(&root.join(JOURNAL))?
            .into_iter()
            .filter(|file| file.extension().is_none());
        for file in [root.join(STATUS)].into_iter().chain(changes) {
            read_text(&file)?
                .split("\n\n")
                .for_each(|paragraph| packages.add_status(paragraph));
        }
        let names = packages.installed.iter().map(|package| package.name.clone());
        let positions: BTreeMap<String, usize> = names.zip(0..).collect();
        let infos = list(&root.join("var/lib/dpkg/info"))?;
        for list in infos.iter().filter(|file| file.extension() == Some("list".as_ref())) {
            let stem = list.file_stem().unwrap_or_default().to_string_lossy();
            // The architecture may follow the name.
            if let Some(position) = stem.split(':').next().and_then(|name| positions.get(name)) {
                packages.digests.push((*position, list.with_extension("md5sums")));
                for path in read_with(list, |list| fs::read(list))?.split(|byte| *byte == b'\n') {
                    packages.files.push((packages.hash(path), *position));
                }
            }
        }
        // ucf manages the configuration files that packages generate, such as PHP's.
        for line in read_text(&root.join("var/lib/ucf/registry"))?.lines() {
            if let Some((name, path)) = line.split_once(char::is_whitespace)
                && let Some(position) = positions.get(name)
            {
                packages.files.push((packages.hash(path.trim().as_bytes()), *position));
            }
        }
        for line in read_text(&root.join("var/lib/ucf/hashfile"))?.lines() {
            if let Some((digest, path)) = line.split_once(' ') {
                packages.configuration.insert(path.trim().into(), digest.to_owned());
            }
        }
        packages.files.sort_unstable();
        Ok(packages)
    }

    fn add_status(&mut self, paragraph: &str) {
        let field = |name: &str| paragraph.lines().find_map(|line| line.strip_prefix(name));
        let (Some(name), Some(version), Some(status)) = (field("Package: "), field("Version: "), field("Status: "))
        else {
            return;
        };
        // A removed package leaves its configuration files behind, which are then nobody's.
        if status.ends_with("config-files") || status.ends_with("not-installed") {
            return;
        }
        self.installed.push(Package {
            name: name.to_owned(),
            version: version.to_owned(),
        });
        let below_heading = paragraph.lines().skip_while(|line| *line != "Conffiles:").skip(1);
        for line in below_heading.map_while(|line| line.strip_prefix(' ')) {
            if let Some((path, digest)) = line.trim_end_matches(" obsolete").rsplit_once(' ') {
                self.configuration.insert(path.into(), digest.to_owned());
            }
        }
    }

    /// dpkg may know a file of /usr/bin by its name in /bin, so both have the same hash.
    fn hash(&self, path: &[u8]) -> u64 {
        let merged = |rest: &&[u8]| {
            [&b"/bin"[..], b"/lib", b"/sbin"]
                .iter()
                .any(|top| rest.starts_with(top))
        };
        self.hasher
            .hash_one(path.strip_prefix(b"/usr").filter(merged).unwrap_or(path))
    }

    /// Returns true if a package has changed since the database was read.
    pub fn is_outdated(&self) -> bool {
        self.stamps != stamps(&self.root)
    }

    /// Returns the package that has installed this path. Of the packages that share a directory, it returns one.
    pub fn owner(&self, path: &Path) -> Option<&Package> {
        let hash = self.hash(path.as_os_str().as_bytes());
        let (found, position) = self.files.get(self.files.partition_point(|(other, _)| *other < hash))?;
        (*found == hash).then(|| &self.installed[*position])
    }

    /// Returns true if the package means this file to be edited.
    pub fn is_configuration(&self, path: &Path) -> bool {
        self.configuration.contains_key(path)
    }

    /// Returns true if these are the contents with which a configuration file was installed.
    pub fn is_unedited(&self, path: &Path, contents: &[u8]) -> bool {
        let installed = self.configuration.get(path);
        installed.is_some_and(|digest| *digest == format!("{:x}", md5::compute(contents)))
    }

    /// Returns true if a packaged file that is no configuration file has other contents than its package lists.
    pub fn is_edited_program(&self, path: &Path, contents: &[u8]) -> io::Result<bool> {
        let hash = self.hash(path.as_os_str().as_bytes());
        let is_of_owner = |(position, _): &&(usize, PathBuf)| self.owner(path) == Some(&self.installed[*position]);
        for (_, file) in self.digests.iter().filter(is_of_owner) {
            for (digest, name) in read_text(file)?.lines().filter_map(|line| line.split_once("  ")) {
                if self.hash(format!("/{name}").as_bytes()) == hash {
                    return Ok(digest != format!("{:x}", md5::compute(contents)));
                }
            }
        }
        Ok(false)
    }

    /// Returns the installed package with this name, or else one whose name differs only in its version.
    pub fn any_version_of(&self, name: &str) -> Option<&Package> {
        let wanted = family(name);
        let exact = self.installed.iter().rfind(|package| package.name == name);
        exact.or_else(|| self.installed.iter().find(|package| family(&package.name) == wanted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_lead_to_their_packages_and_edits_are_seen() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let file = root.path().join("var/lib").join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        };
        let empty = "d41d8cd98f00b204e9800998ecf8427e";
        let status = format!(
            "Package: libssl3t64\nStatus: install ok installed\nVersion: 3.5\nConffiles:\n /etc/my ssl.cnf {empty}\n\
             Description: x\n /etc/other {empty}\n\nPackage: gone\nStatus: deinstall ok config-files\nVersion: 1\n"
        );
        write("dpkg/status", &status);
        write("dpkg/info/libssl3t64:amd64.list", "/lib/libssl.so.3\n/etc/my ssl.cnf\n");
        write("dpkg/info/gone.list", "/etc/gone.conf\n");
        write(
            "dpkg/info/libssl3t64:amd64.md5sums",
            &format!("{empty}  lib/libssl.so.3\n"),
        );
        write(
            "dpkg/updates/0000",
            "Package: new\nStatus: install reinstreq half-installed\nVersion: 2\n",
        );
        write("dpkg/info/new.list", "/usr/bin/new\n");
        write("ucf/registry", "libssl3t64 \t /etc/generated.ini\n");
        write("ucf/hashfile", &format!("{empty}  /etc/generated.ini\n"));
        let packages = Packages::read(root.path()).unwrap();

        let has_owner = |path: &str| packages.owner(path.as_ref()).is_some();
        assert_eq!(["/usr/lib/libssl.so.3", "/etc/generated.ini"].map(has_owner), [true; 2]);
        assert_eq!(["/etc/gone.conf", "/usr/etc/my ssl.cnf"].map(has_owner), [false; 2]);
        for path in ["/etc/my ssl.cnf", "/etc/generated.ini"].map(Path::new) {
            assert!(packages.is_unedited(path, b"") && !packages.is_unedited(path, b"edit"));
        }
        assert_eq!(packages.owner("/usr/bin/new".as_ref()).unwrap().version, "2");
        let is_edited = |path: &str, contents| packages.is_edited_program(path.as_ref(), contents).unwrap();
        assert!(is_edited("/usr/lib/libssl.so.3", b"edit") && !is_edited("/usr/lib/libssl.so.3", b""));
        assert!(!is_edited("/usr/bin/new", b"edit"));
        assert!(!packages.is_configuration("/etc/other".as_ref()));
        assert_eq!(packages.any_version_of("libssl1.1").unwrap().version, "3.5");
        assert_eq!(packages.any_version_of("gone"), None);

        assert!(!packages.is_outdated());
        write("dpkg/status.new", "");
        fs::rename(root.path().join("var/lib/dpkg/status.new"), root.path().join(STATUS)).unwrap();
        assert!(packages.is_outdated());
    }

    #[test]
    fn only_a_missing_database_is_empty() {
        let root = tempfile::tempdir().unwrap();
        assert!(Packages::read(root.path()).unwrap().installed.is_empty());
        fs::create_dir_all(root.path().join(STATUS)).unwrap();
        let error = Packages::read(root.path()).err().unwrap();
        assert!(error.to_string().contains(STATUS), "{error}");
    }

    #[test]
    fn versions_of_a_package_are_one_family_and_codecs_are_not() {
        assert_eq!(family("php7.4-mysql"), family("php8.2-mysql"));
        assert_eq!(family("postgresql-15-cron"), family("postgresql-17-cron"));
        assert_eq!(family("libldap-2.5-0"), family("libldap2"));
        assert_ne!(family("freeswitch-mod-g723-1"), family("freeswitch-mod-g729"));
        assert_ne!(family("asterisk-moh-opsound-g722"), family("asterisk-moh-opsound-g729"));
    }
}
