//! The files that a new node gets with its configuration. They are chosen by name, because the configuration's
//! directory also holds this node's key and possibly the CA's.

pub mod private;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_config::monitoring::WEB_TOKEN;
use holdfast_config::{Config, ConfigError, assignments, atomic_file, defaults, edit, text};
use holdfast_proto::control::{Configuration, SharedFile};
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use crate::server::SETTINGS_FILE;
use crate::server::profiles::RECORD_FILE;
use crate::server::{access, compared};

/// The size limit for one file. All files must fit into one gRPC message, so a larger one, such as a big program, is
/// left out.
const FILE_BYTES_MAX: u64 = 512 << 10;
pub const SYSTEMD: &str = "/etc/systemd/system";

/// Reads a node's configuration and the shared files that exist.
pub fn configuration(file: &Path) -> Result<Configuration> {
    let (config, monitoring) = holdfast_config::load_with_monitoring(file).map_err(ConfigError::without_secrets)?;
    let directory = config.file.parent().unwrap_or(Path::new("/"));
    let mut paths = BTreeSet::from([WEB_TOKEN, SETTINGS_FILE, RECORD_FILE].map(|name| directory.join(name)));
    let named = [
        monitoring.web.map(|web| [web.token_file, web.password_file]),
        monitoring
            .alerts
            .webhook
            .map(|webhook| [webhook.token_file, webhook.ca]),
        config
            .recordings
            .archive
            .clone()
            .map(|archive| [archive.credentials_file, archive.ca]),
    ];
    paths.extend(named.into_iter().flatten().flatten().flatten());
    paths.extend(named_by_backup(
        &text::read(&directory.join(SETTINGS_FILE)).unwrap_or_default(),
    ));
    let scripts = of_units(&config).chain(monitoring.alerts.command.iter().map(|words| PathBuf::from(&words[0])));
    paths.extend(scripts.filter(|path| path.starts_with(directory) && *path != config.tls.key));
    let systemd = (config.file == Path::new(defaults::CONFIG_FILE)).then_some(Path::new(SYSTEMD));
    for drop_ins in ["holdfast-backup.timer.d", "holdfast-backup.service.d"] {
        paths.extend(systemd.iter().flat_map(|systemd| entries(&systemd.join(drop_ins))));
    }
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

pub fn named_by_backup(settings: &str) -> impl Iterator<Item = PathBuf> {
    const NAMES: [&str; 3] = ["RESTIC_PASSWORD_FILE", "RESTIC_REPOSITORY_FILE", "RESTIC_CACERT"];
    let all = settings.lines().filter_map(assignments::variable);
    all.filter(|(name, _)| NAMES.contains(name))
        .map(|(_, value)| value.into())
}

/// Returns the paths of a directory's entries, or nothing if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

fn read(directory: &Path, path: &Path) -> Result<Option<SharedFile>> {
    let Some(found) = fs::metadata(path)
        .ok()
        .filter(|found| found.is_file() && found.len() <= FILE_BYTES_MAX)
    else {
        return Ok(None);
    };
    // The copy may arrive in a more open directory.
    let parents = RootedPath::anywhere(path).and_then(|it| access::of_parents(&it));
    let is_public = parents.is_ok_and(|it| access::is_public(&it));
    Ok(Some(SharedFile {
        path: path
            .strip_prefix(directory)
            .unwrap_or(path)
            .to_string_lossy()
            .into_owned(),
        mode: found.mode() & if is_public { 0o777 } else { 0o700 },
        contents: fs::read(path).with_context(|| format!("reading {}", escape::path(path)))?,
    }))
}

/// Writes the files in their order, and adds each to `written`. A file that exists is left as it is.
pub fn install(directory: &Path, files: &[SharedFile], written: &mut Vec<PathBuf>) -> Result<()> {
    for file in files {
        let path = directory.join(&file.path);
        if !path.exists() {
            RootedPath::entry(&path)
                .and_then(|it| access::prepare_parents(&it, &[]))
                .and_then(|()| atomic_file::write(&path, &file.contents, file.mode))
                .with_context(|| format!("writing {}", escape::path(&path)))?;
            written.push(path);
        }
    }
    Ok(())
}

/// Fails if this node has one of these files in a version that is not among them. A path may come several times.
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
pub fn replace(config: &Config, files: &[SharedFile]) -> Result<Option<PathBuf>> {
    let kept = compared::place_for_replaced(config)?;
    let mut has_kept = false;
    for file in files {
        let path = below_configuration(config, file)?;
        let writing = || format!("writing {}", escape::path(&path));
        if !path.exists() {
            install(
                &config.file.with_file_name(""),
                std::slice::from_ref(file),
                &mut Vec::new(),
            )?;
            continue;
        }
        let present = fs::read(&path).with_context(writing)?;
        if present == file.contents {
            continue;
        }
        let copy = kept.join(path.strip_prefix("/")?);
        if let Some(parent) = copy.parent() {
            parent.create_directories(&mut |_| Ok(())).with_context(writing)?;
        }
        atomic_file::write(&copy.path(), &present, 0o600).with_context(writing)?;
        has_kept = true;
        // This keeps the file's owner and mode.
        edit::replace(&path, str::from_utf8(&file.contents)?).with_context(writing)?;
    }
    Ok(has_kept.then(|| kept.path()))
}
