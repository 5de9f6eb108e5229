//! Finds the directories in which a site changes its Asterisk, from Asterisk's own settings.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_beneath::RootedPath;
use holdfast_host::migration::aside;
use holdfast_host::output;

const CONFIGURATION: &str = "/etc/asterisk/asterisk.conf";
const DATA: &str = "astdatadir";
/// Each directory's key in asterisk.conf, and its label in `core show settings`.
const SETTINGS: [(&str, &str); 8] = [
    (DATA, "Data directory"),
    ("astagidir", "AGI Scripts directory"),
    ("astdbdir", "ASTDB"),
    ("astetcdir", "Configuration directory"),
    ("astkeydir", "IAX2 Keys directory"),
    ("astlogdir", "Log directory"),
    ("astspooldir", "Spool directory"),
    ("astvarlibdir", "VarLib directory"),
];
/// These parts of the data directory must match the installed modules, so each node keeps its own.
const PACKAGED: [&str; 3] = ["conf", "documentation", "rest-api"];
/// A site may first use these parts of the data directory after the migration.
const EXPECTED: [&str; 3] = ["agi-bin", "moh", "sounds"];
/// A link in the data directory is followed into these. Elsewhere it may lead to shared storage.
const FOLLOWED: [&str; 2] = ["/usr/local", "/var/lib"];

/// With `may_create`, the expected directories are created if they are missing.
pub fn directories(may_create: bool) -> Vec<PathBuf> {
    let shown = output(&["timeout", "10", "asterisk", "-rx", "core show settings"]).unwrap_or_default();
    find(
        settings(&fs::read_to_string(CONFIGURATION).unwrap_or_default(), &shown),
        may_create,
    )
}

/// What the running Asterisk shows takes precedence over its file.
fn settings(file: &str, shown: &str) -> BTreeMap<&'static str, PathBuf> {
    let value = |text: &str, name: &str, separator: char| {
        let mut pairs = text
            .lines()
            .filter_map(|line| line.split(';').next()?.split_once(separator));
        let value = pairs
            .find(|(key, _)| key.trim() == name)?
            .1
            .trim_start_matches('>')
            .trim();
        value.starts_with('/').then(|| PathBuf::from(value))
    };
    let setting = |(key, label): (&'static str, &str)| {
        // The label of the database is followed by the path of its file.
        let shown = value(shown, label, ':').map(|path| {
            if key == "astdbdir" {
                path.with_file_name("")
            } else {
                path
            }
        });
        Some((key, shown.or_else(|| value(file, key, '='))?))
    };
    SETTINGS.into_iter().filter_map(setting).collect()
}

fn find(mut settings: BTreeMap<&str, PathBuf>, may_create: bool) -> Vec<PathBuf> {
    let mut found = Vec::new();
    if let Some(data) = settings.remove(DATA) {
        for name in EXPECTED.iter().filter(|_| may_create) {
            // One that cannot be created is left out like any other that does not exist.
            let _ = RootedPath::open_root(&data).and_then(|root| {
                root.join(name)
                    .create_directories(&mut |new| new.set_directory_access((0, 0), 0o755))
            });
        }
        let is_left_out = |path: &PathBuf| {
            PACKAGED.iter().any(|name| path.ends_with(name)) || entries(&data).any(|it| aside(&it) == *path)
        };
        for part in entries(&data).filter(|path| !is_left_out(path)) {
            let links = entries(&part).chain([part.clone()]).filter(|it| it.is_symlink());
            let targets = links.filter_map(|link| link.canonicalize().ok());
            found.extend(targets.filter(|target| FOLLOWED.iter().any(|above| target.starts_with(above))));
            found.extend((!part.is_symlink()).then_some(part));
        }
    }
    found.extend(
        settings
            .into_values()
            .map(|path| holdfast_config::preflight::files::resolve_parent(&path)),
    );
    found.retain(|path| path.is_dir() && path.to_str().is_some_and(|it| !it.contains(char::is_control)));
    found
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_name_the_directories_without_the_packages_own() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        for name in ["data/documentation", "data/sounds", "data/own", "db", "spool"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        let top = top.path().display();
        let file = format!(
            "[directories]\nastdatadir => {top}/data ; comment\nastspooldir => /outdated\n;astlogdir => /tmp\n"
        );
        let shown = format!("  Spool directory:    {top}/spool\n  ASTDB:   {top}/db/astdb\n");
        let mut found = find(settings(&file, &shown), true);
        found.sort();
        assert_eq!(
            found,
            ["data/agi-bin", "data/moh", "data/own", "data/sounds", "db", "spool"].map(path)
        );
    }
}
