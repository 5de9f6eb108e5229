//! The arguments of `holdfast backup restore`.

use std::path::PathBuf;

use clap::Args;
use holdfast_cluster::terminal::target::Target;

/// The default of `--work-dir`.
pub(crate) const WORK_DIR: &str = "/var/cache";

#[derive(Args, Default)]
pub struct Options {
    /// An id from `holdfast backup list`, a kept backup's name, or `latest` [default: that of an unfinished restore, or else the latest]
    pub(crate) backup: Option<String>,
    /// Restore a backup of the cluster with this name [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    pub(crate) host: Option<String>,
    /// Restore into this empty directory instead, on a server that needs no cluster. The recordings come last
    #[arg(long, value_name = "DIR", conflicts_with_all = ["only", "delete_newer_recordings", "work_dir"])]
    pub(crate) to: Option<PathBuf>,
    /// The repository, as restic names it [default: $RESTIC_REPOSITORY, then that of /etc/holdfast/backup.env]
    #[arg(long, value_name = "REPOSITORY", requires = "password_file")]
    pub(crate) repository: Option<String>,
    /// The file with that repository's password
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub(crate) password_file: Option<String>,
    /// Do not ask the archive which recordings were deleted since the backup. They may then come back
    #[arg(long)]
    pub(crate) without_archive: bool,
    /// Take the archive over from the cluster that this one replaces, without a question. --yes alone does not
    #[arg(long, conflicts_with_all = ["to", "without_archive"])]
    pub(crate) take_over_archive: bool,
    /// Restore only this file or directory, which is absolute or relative to the mount. It can be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) only: Vec<PathBuf>,
    /// Leave this file or directory as it is. It can be repeated
    #[arg(long, value_name = "PATH")]
    pub(crate) except: Vec<PathBuf>,
    /// Also set aside the recordings and voicemail that are newer than the backup
    #[arg(long)]
    pub(crate) delete_newer_recordings: bool,
    /// Download the backup and show the changes, but make none
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// List every file that changes
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// A local directory with room for the selected files
    #[arg(long, value_name = "DIR", default_value = WORK_DIR)]
    pub(crate) work_dir: PathBuf,
    #[command(flatten)]
    pub(crate) target: Target,
}
