//! Makes, lists, prunes and downloads backups with restic.
//!
//! A backup's host is the cluster's name, and its files are below `/backup`. `docs/formats.md` lists its tags.

pub(crate) mod deleted;
mod download;
mod job;
mod origin;
mod repository;
mod site;
mod standalone;

pub use download::{check_room, download};
pub use job::{Source, check_name, prune, release, save};
pub use origin::{Backup, Listed, Origin};
pub use repository::{Failed, Repository};
pub use site::SiteFiles;
pub use standalone::Standalone;

/// The name of the snapshot, and so of the directory at the top of each backup.
pub const SNAPSHOT: &str = holdfast_status::jobs::BACKUP;
