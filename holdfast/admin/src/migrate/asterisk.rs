//! Finds the directories in which a site changes its Asterisk, from Asterisk's own settings.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_config::preflight::files::resolve_parent;
use holdfast_host::migration::aside;
use holdfast_system::{Limit, Program};

use crate::escape;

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

/// Where packages and Asterisk's own installer put its files, apart from the profile's `binds`.
#[doc(hidden)]
pub const PLACES: [&str; 2] = ["/usr/local/share/asterisk", "/usr/share/asterisk"];

/// The expected parts of the data directory are included even if they do not exist yet.
pub fn directories() -> Result<Vec<PathBuf>> {
    find(read_settings()?)
}

/// Returns the directories that belong to the installed version.
#[doc(hidden)]
pub fn packaged() -> Vec<PathBuf> {
    let data = read_settings().ok().and_then(|mut it| it.remove(DATA));
    let all = data.into_iter().flat_map(|data| PACKAGED.map(|name| data.join(name)));
    all.filter(|it| it.is_dir() && !it.is_symlink()).collect()
}

fn read_settings() -> Result<BTreeMap<&'static str, PathBuf>> {
    let shown = Program::new("asterisk", Limit::Total(Duration::from_secs(10)))
        .args(["-rx", "core show settings"])
        .output();
    let file = match (fs::read(CONFIGURATION), &shown) {
        (Err(error), Err(_)) => {
            bail!(
                "Asterisk does not answer, and {CONFIGURATION} cannot be read: {error}. Start Asterisk, or repair that file"
            )
        }
        (file, _) => file.unwrap_or_default(),
    };
    Ok(settings(&String::from_utf8_lossy(&file), &shown.unwrap_or_default()))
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

fn find(mut settings: BTreeMap<&str, PathBuf>) -> Result<Vec<PathBuf>> {
    let data = settings.remove(DATA).with_context(|| {
        format!("Asterisk's data directory is not known. Start Asterisk, or set `{DATA}` in {CONFIGURATION}")
    })?;
    let parts = list(&data)?;
    let is_left_out =
        |path: &Path| PACKAGED.iter().any(|name| path.ends_with(name)) || parts.iter().any(|it| aside(it) == path);
    let mut found = Vec::from_iter(settings.values().map(|path| resolve_parent(path)));
    for part in parts.iter().filter(|path| path.is_dir() && !is_left_out(path)) {
        let links = list(part)?
            .into_iter()
            .chain([part.clone()])
            .filter(|it| it.is_symlink());
        let targets = links.filter_map(|link| link.canonicalize().ok());
        found.extend(targets.filter(|target| FOLLOWED.iter().any(|above| target.starts_with(above))));
        found.extend((!part.is_symlink()).then(|| part.clone()));
    }
    found.retain(|path| path.is_dir());
    found.extend(
        EXPECTED
            .iter()
            .map(|name| data.join(name))
            .filter(|it| !parts.contains(it)),
    );
    if let Some(path) = found
        .iter()
        .find(|path| path.to_str().is_none_or(|it| it.contains(char::is_control)))
    {
        bail!(
            "expected a UTF-8 path without control characters; got {}. Rename it",
            escape::path(path)
        );
    }
    Ok(found)
}

fn list(directory: &Path) -> Result<Vec<PathBuf>> {
    fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
        .with_context(|| format!("listing Asterisk's directory {}", escape::path(directory)))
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
        let mut found = find(settings(&file, &shown)).unwrap();
        found.sort();
        assert_eq!(
            found,
            ["data/agi-bin", "data/moh", "data/own", "data/sounds", "db", "spool"].map(path)
        );
        assert!(!path("data/moh").exists());
        assert!(find(settings("", &shown)).is_err());
        assert!(find(settings(&format!("astdatadir => {top}/absent"), &shown)).is_err());
    }
}
