//! The small files that go with a node's configuration, such as tokens, the backup's settings and a profile's scripts.
//! A new node gets them when it joins, and `holdfast migrate` and `holdfast config update` send those of a profile.
//!
//! Each travels as a `SharedFile`. Its path is relative to the configuration's directory, unless the file lies
//! elsewhere. It has a mode but no owner, so the copy belongs to the user who installs it.

pub(crate) mod private;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_config::monitoring::WEB_TOKEN;
use holdfast_config::{Config, ConfigError, assignments, defaults, edit, text};
use holdfast_proto::control::{Configuration, SharedFile};
use holdfast_system::directories::entries;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::server::SETTINGS_FILE;
use crate::server::file_copy::{Replaced, access_of_parents, is_public, own_access, prepare_parents, put};
use crate::server::profiles::RECORD_FILE;

/// The size limit for one file. All files must fit into one gRPC message, so a larger one, such as a big program, is
/// left out.
const FILE_BYTES_MAX: u64 = 512 << 10;
pub const SYSTEMD: &str = "/etc/systemd/system";

/// Reads what a new node gets: this node's configuration, and those of its files that exist. They are chosen by name,
/// because the configuration's directory also holds this node's key and possibly the CA's.
pub fn configuration(file: &Path) -> Result<Configuration> {
    let (config, monitoring) = holdfast_config::load_with_monitoring(file).map_err(ConfigError::without_secrets)?;
    let directory = config.file.parent().unwrap_or(Path::new("/"));
    let mut paths = BTreeSet::from([WEB_TOKEN, SETTINGS_FILE, RECORD_FILE].map(|name| directory.join(name)));
    // Add the credentials and certificates that the settings name, wherever they are.
    if let Some(web) = monitoring.web {
        paths.extend(web.token_file.into_iter().chain(web.password_file));
    }
    if let Some(webhook) = monitoring.alerts.webhook {
        paths.extend(webhook.token_file.into_iter().chain(webhook.ca));
    }
    if let Some(archive) = config.recordings.archive.clone() {
        paths.extend(archive.credentials_file.into_iter().chain(archive.ca));
    }
    let backup_settings = text::read(&directory.join(SETTINGS_FILE)).unwrap_or_default();
    paths.extend(named_by_backup(&backup_settings));
    // Add the scripts in the configuration's directory. Those elsewhere are installed with the PBX.
    let scripts = of_units(&config).chain(monitoring.alerts.command.iter().map(|words| PathBuf::from(&words[0])));
    paths.extend(scripts.filter(|path| path.starts_with(directory) && *path != config.tls.key));
    // Add the schedule of the backups. systemd's units concern only a node with the default configuration file.
    let systemd = (config.file == Path::new(defaults::CONFIG_FILE)).then_some(Path::new(SYSTEMD));
    for drop_ins in ["holdfast-backup.timer.d", "holdfast-backup.service.d"] {
        paths.extend(systemd.iter().flat_map(|systemd| entries(&systemd.join(drop_ins))));
    }
    // What is in the mount is replicated anyway.
    paths.retain(|path| !path.starts_with(&config.mount.path));
    Ok(Configuration {
        text: text::read(file).with_context(|| format!("reading {}", escape::path(file)))?,
        revision: config.cluster.revision,
        files: paths
            .iter()
            .filter_map(|path| read(directory, path).transpose())
            .collect::<Result<_>>()?,
        backup_timer: systemd.is_some_and(|systemd| systemd.join("timers.target.wants/holdfast-backup.timer").exists()),
    })
}

/// Returns the paths of the units' programs, and of the files that the units compare between the nodes.
fn of_units(config: &Config) -> impl Iterator<Item = PathBuf> {
    let commands = config.units.iter().flat_map(|unit| unit.commands());
    let compared = config
        .units
        .iter()
        .flat_map(|unit| unit.compared())
        .map(|(_, path)| path)
        .filter(|path| !path.starts_with(&config.mount.path));
    commands
        .map(|(_, words)| PathBuf::from(&words[0]))
        .chain(compared.flat_map(|path| entries(&path).chain([path])))
}

/// Returns the files that the text of the backup's settings names.
pub fn named_by_backup(settings: &str) -> impl Iterator<Item = PathBuf> {
    const NAMES: [&str; 3] = ["RESTIC_PASSWORD_FILE", "RESTIC_REPOSITORY_FILE", "RESTIC_CACERT"];
    let all = settings.lines().filter_map(assignments::variable);
    all.filter(|(name, _)| NAMES.contains(name))
        .map(|(_, value)| value.into())
}

/// Returns `None` if the file does not exist or is too large.
fn read(directory: &Path, path: &Path) -> Result<Option<SharedFile>> {
    let Some(found) = fs::metadata(path)
        .ok()
        .filter(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)
    else {
        return Ok(None);
    };
    // A file that a private directory protects becomes private itself, because the copy's directory may be more open.
    let parents = RootedPath::anywhere(path).and_then(|it| access_of_parents(&it));
    let is_reachable = parents.is_ok_and(|parents| is_public(&parents));
    let mode = found.mode() & if is_reachable { 0o777 } else { 0o700 };
    let contents = fs::read(path).with_context(|| format!("reading {}", escape::path(path)))?;
    Ok(Some(file(path.strip_prefix(directory).unwrap_or(path), mode, contents)))
}

pub fn file(path: impl AsRef<Path>, mode: u32, contents: impl Into<Vec<u8>>) -> SharedFile {
    SharedFile {
        path: path.as_ref().to_string_lossy().into_owned(),
        mode,
        contents: contents.into(),
    }
}

/// Writes those of the files that do not exist yet, in their order, and returns their paths. After a failure, it
/// removes them again.
pub fn install(directory: &Path, files: &[SharedFile]) -> Result<Vec<PathBuf>> {
    let mut written = Vec::new();
    for file in files {
        let path = directory.join(&file.path);
        if !path.exists() {
            create(&path, file).inspect_err(|_| drop(remove(directory, &written)))?;
            written.push(path);
        }
    }
    Ok(written)
}

fn create(path: &Path, file: &SharedFile) -> Result<()> {
    let created = RootedPath::entry(path).and_then(|target| {
        prepare_parents(&target, &[])?;
        put(&target, own_access(file.mode & 0o755), &file.contents[..])
    });
    created.with_context(|| format!("writing {}", escape::path(path)))
}

/// Undoes `install`. It also removes the directories below `directory` that become empty.
pub fn remove(directory: &Path, written: &[impl AsRef<Path>]) -> Result<()> {
    for path in written.iter().rev().map(AsRef::as_ref).filter(|path| path.exists()) {
        let removed = RootedPath::entry(path).and_then(|file| file.remove_file());
        removed.with_context(|| format!("removing {}", escape::path(path)))?;
        if let Some(parent) = path
            .parent()
            .filter(|parent| *parent != directory && parent.starts_with(directory))
        {
            // This fails harmlessly while the directory has other files.
            let _ = RootedPath::entry(parent)?.remove_directory();
        }
    }
    Ok(())
}

/// Fails if `replace` would lose an edit, because this node has one of these files in a version that is not among them.
/// A path may come several times.
pub fn ensure_known(config: &Config, versions: &[SharedFile]) -> Result<()> {
    for version in versions {
        let path = below_configuration(config, version)?;
        if !path.exists() {
            continue;
        }
        let present = fs::read(&path).with_context(|| format!("reading {}", escape::path(&path)))?;
        let is_present = |known: &SharedFile| known.path == version.path && known.contents == present;
        ensure!(
            versions.iter().any(is_present),
            "{} has an edit that the active node lacks. Give all nodes the version that you want, and repeat the command",
            escape::path(&path)
        );
    }
    Ok(())
}

fn below_configuration(config: &Config, file: &SharedFile) -> Result<PathBuf> {
    let is_below = Path::new(&file.path)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    ensure!(is_below, "expected a relative path; got {:?}", file.path);
    Ok(config.file.with_file_name(&file.path))
}

/// Writes the files below the configuration's directory, also over existing ones. Returns the directory that keeps those,
/// if any had other contents.
pub fn replace(config: &Config, files: &[SharedFile]) -> Result<Option<String>> {
    let replaced = Replaced::new(config)?;
    for file in files {
        let path = below_configuration(config, file)?;
        let writing = || format!("writing {}", escape::path(&path));
        if !path.exists() {
            create(&path, file)?;
        } else if let present = fs::read(&path).with_context(writing)?
            && present != file.contents
        {
            put(&replaced.place(&path), own_access(0o600), &present[..]).with_context(writing)?;
            // This keeps the file's owner and mode.
            edit::replace(&path, str::from_utf8(&file.contents)?).with_context(writing)?;
        }
    }
    Ok(replaced.shown()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_undo_leaves_the_directories_of_others() {
        let own = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        let files = [file("tls/key", 0o600, ""), file(other.path().join("key"), 0o600, "")];
        remove(own.path(), &install(own.path(), &files).unwrap()).unwrap();
        for directory in [own, other] {
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
        }
    }
}
