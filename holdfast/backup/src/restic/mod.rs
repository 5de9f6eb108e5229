//! Makes, lists, checks, prunes and downloads backups with restic.
//!
//! A *backup* is what restic calls a snapshot. A *snapshot* here is always Holdfast's read-only view of its file
//! system, from which a backup is made. A backup's host is the cluster's name, and its files are below `/backup`.
//! `docs/internals/formats.md` lists its tags.

pub(crate) mod checksums;
pub(crate) mod choice;
pub(crate) mod deleted;
pub(crate) mod download;
pub(crate) mod history;
pub(crate) mod holds;
mod housekeeping;
mod inventory;
pub(crate) mod job;
mod locks;
mod origin;
pub(crate) mod prune;
mod repository;
mod site;
mod standalone;
mod state;

pub(crate) use download::check_room;
pub(crate) use download::download;
pub(crate) use history::check_current;
pub(crate) use housekeeping::{Housekeeping, Occasion};
pub(crate) use job::check_releasable;
pub(crate) use job::{Job, check_name, release};
pub(crate) use origin::{Backup, Listed, Origin};
pub(crate) use repository::names_repository;
pub(crate) use repository::{Failed, Repository};
pub(crate) use site::Site;
pub(crate) use site::SiteFiles;
pub(crate) use standalone::Standalone;
pub(crate) use state::settings_file;

/// The name of the snapshot, and so of the directory at the top of each backup.
pub(crate) const SNAPSHOT: &str = holdfast_health::status::jobs::BACKUP;
