//! The *site directory*, `/holdfast-site`, which each backup has next to the data. With it, the PBX can be set up on a
//! server that knows nothing of the cluster.
//!
//! It has a description of the server ([`Site`]), a node's configuration, the units' files, and the lists that
//! `deleted` and `holds` write.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::{ANSWER_WITHIN, Daemon, block_on};
use holdfast_cluster::server::file_copy::tree::put_entry;
use holdfast_cluster::server::file_copy::{own_access, put};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::terminal::output::note;
use holdfast_config::recordings::Archive;
use holdfast_config::{Config, UnitControl, link_target, text};
use holdfast_health::status::Record;
use holdfast_health::status::view::Cluster;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use serde::{Deserialize, Serialize};

use super::{Backup, Repository};
use crate::restore::{SavedClasses, paths_and_classes};

/// The name of the site directory, at the top of the backup.
pub(super) const DIRECTORY: &str = "holdfast-site";
/// The file in it that has the [`Site`].
const FACTS: &str = "site.json";

/// The description of the server in a backup.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Site {
    /// The path of a node's configuration.
    config_file: PathBuf,
    /// The text of that configuration.
    configuration: String,
    /// The directories of the class `recordings`, escaped and relative to the mount.
    pub(super) recordings: Vec<String>,
    /// The classes that were set by hand. Release 0.5.0 and earlier ones did not save them.
    classes: SavedClasses,
    /// Lines that tell the operator what the PBX needs: the address, the software and the accounts.
    pub(super) needs: Vec<String>,
}

/// Returns the restic command that prints a file of the backup's site directory, or `None` if there is no such file.
pub(super) fn dump(repository: &Repository, backup: &Backup, name: &str) -> Result<Option<holdfast_system::Program>> {
    let path = format!("/{DIRECTORY}/{name}");
    let mut exists = false;
    repository.walk(backup, Some(&format!("/{DIRECTORY}")), |entry| {
        exists |= entry.path == path;
    })?;
    Ok(exists.then(|| repository.reader(&["dump", &backup.id, &path])))
}

impl Site {
    /// Reads the description from a backup. Returns `None` for the backup of an earlier release, which has none.
    pub(crate) fn of(repository: &Repository, backup: &Backup) -> Result<Option<Self>> {
        dump(repository, backup, FACTS)?
            .map(|mut command| repository.query(&mut command))
            .transpose()
    }

    /// Returns the classes that a backup has. A restore must not go on without them, because they decide which
    /// recordings it keeps, and what it treats as a database.
    pub(crate) fn classes(repository: &Repository, backup: &Backup) -> Result<SavedClasses> {
        let site = Self::of(repository, backup).context(
            "the backup's classes cannot be read. Try again, use another backup, or get its files with `holdfast backup \
             restore --to DIRECTORY`",
        )?;
        Ok(site.map(|site| site.classes).unwrap_or_default())
    }

    /// Returns the archive of recordings that the backup's configuration names, if any.
    pub(super) fn archive(repository: &Repository, backup: &Backup) -> Result<Option<Archive>> {
        Self::of(repository, backup)?.map_or(Ok(None), |site| Ok(site.config()?.recordings.archive))
    }

    pub(super) fn config(&self) -> Result<Config> {
        holdfast_config::parse_without_keys(&self.config_file, &self.configuration)
            .context("reading the configuration in the backup")
    }

    /// Describes this server from the daemon's status and the configuration.
    async fn gather(socket: &Path) -> Result<Self> {
        let daemon = Daemon::connect(socket.to_owned()).await?;
        let status = daemon.cluster().await?;
        let classes = daemon.classes(ANSWER_WITHIN).await?;
        let cluster = Cluster::of(&status);
        let own = &cluster.asked().context("the daemon does not describe itself")?.status;
        let mut site = Self {
            configuration: text::read(own.config_file.as_ref())?,
            config_file: own.config_file.clone().into(),
            recordings: paths_and_classes(&classes)
                .filter(|(_, class)| *class == "recordings")
                .map(|(path, _)| path.clone())
                .collect(),
            classes: SavedClasses::of(&classes),
            needs: Vec::new(),
        };

        // List what the PBX needs: its addresses, its directories, the software of each unit, and its accounts.
        let config = site.config()?;
        let needs = &mut site.needs;
        needs.extend(
            config
                .vip
                .iter()
                .flat_map(|vip| vip.addresses())
                .map(|address| format!("Address: {address}")),
        );
        let directories = Vec::from_iter(binds(&config.units).iter().map(escape::path));
        if directories.is_empty() {
            needs.push(format!("Directory: the data at {}", escape::path(&config.mount.path)));
        }
        needs.extend(
            directories
                .iter()
                .map(|directory| format!("Directory: .{directory} of the data at {directory}")),
        );
        for unit in &config.units {
            let kind = match &unit.control {
                UnitControl::Systemd { unit } => unit.clone(),
                UnitControl::Compose(compose) => escape::path(&compose.file),
                UnitControl::Command { start, .. } => start[0].clone(),
                UnitControl::Ocf(ocf) => format!("ocf:{}:{}", ocf.provider, ocf.agent),
            };
            let version = cluster.order(&Record::Version(&unit.name).key());
            needs.push(format!(
                "Unit {}: {kind}{}",
                unit.name,
                version
                    .map(|order| format!(", version {}", order.value))
                    .unwrap_or_default()
            ));
            let record = cluster.order(&Record::Images(&unit.name).key());
            let record: serde_json::Value = record
                .and_then(|order| serde_json::from_str(&order.value).ok())
                .unwrap_or_default();
            let image = |pin: &serde_json::Value| {
                let field = |key: &str| {
                    pin[key]
                        .as_str()
                        .filter(|value| !value.is_empty())
                        .unwrap_or("unknown")
                        .to_owned()
                };
                format!("Image: {}, version {}", field("name"), field("version"))
            };
            needs.extend(std::collections::BTreeSet::from_iter(
                record["services"]
                    .as_object()
                    .into_iter()
                    .flat_map(|services| services.values())
                    .map(image),
            ));
        }
        for account in cluster.active().iter().flat_map(|node| &node.status.accounts) {
            needs.push(format!(
                "{} {}: id {}",
                if account.group { "Group" } else { "User" },
                account.name,
                account.id
            ));
        }
        Ok(site)
    }
}

/// The site directory on the local disk, which restic backs up together with the snapshot. Dropping this removes it.
pub(crate) struct SiteFiles {
    directory: RootedPath,
    /// What could not be gathered, and why.
    pub(super) lacks: Option<String>,
}

impl SiteFiles {
    /// Returns the directory's path for restic's command line. It is always the same, because restic builds on the
    /// previous backup only if that had the same paths.
    pub(crate) fn argument(&self) -> String {
        format!("../{DIRECTORY}")
    }

    /// Creates and fills the directory. A failure to fill it is only a warning, so that the data is backed up anyway.
    pub(crate) fn write(snapshot: &Path, socket: &Path) -> Result<Self> {
        let parent = RootedPath::open_root(snapshot.ancestors().nth(2).context("the snapshot has no parent")?)?;
        let mut this = Self {
            directory: parent.join(DIRECTORY),
            lacks: None,
        };
        unless_missing(this.directory.remove_tree())?;
        this.directory.create_directory()?;
        if let Err(error) = this.fill(snapshot, socket) {
            note(&format!(
                "Warning: this backup has all data, but not all of the server's settings: {error:#}"
            ));
            this.lacks = Some(format!("some of the server's settings or lists: {error:#}"));
        }
        Ok(this)
    }

    fn fill(&self, snapshot: &Path, socket: &Path) -> Result<()> {
        let place = |path: &Path| self.directory.join(link_target("".as_ref(), path));
        let write = |path: &Path, contents: &[u8]| put(&place(path), own_access(0o600), contents);
        let site = block_on(Site::gather(socket))?;
        write(FACTS.as_ref(), &serde_json::to_vec(&site)?)?;
        write(&site.config_file, site.configuration.as_bytes())?;
        let config = holdfast_config::load(&site.config_file)?;
        // A failure of the lists is returned last, so that the backup still gets the units' files.
        let lists = super::deleted::write_lists(&self.directory, snapshot, &config)
            .and(super::holds::write(&self.directory, &config));

        // Copy the units' files from the active node.
        let nodes = Nodes(&config);
        for tree in block_on(async { nodes.prerequisites(nodes.active().await?).await })?.trees {
            for entry in tree
                .entries
                .iter()
                .filter(|entry| entry.mode & libc::S_IFMT == libc::S_IFREG)
            {
                let path = Path::new(&tree.path).join(std::ffi::OsStr::from_bytes(&entry.path));
                put_entry(&place(&path), entry)?;
            }
        }
        lists.context("listing the recordings, their holds and their deletions")
    }
}

impl Drop for SiteFiles {
    fn drop(&mut self) {
        // An error is ignored, because the next backup removes what is left.
        let _ = self.directory.remove_tree();
    }
}
