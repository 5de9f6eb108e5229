//! `holdfast backup restore`: the order of its steps, and the marker from which any node can resume it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use holdfast_admin::import;
use holdfast_admin::restore::Trees;
use holdfast_daemon::backup::RESTORE_MARKER;
use holdfast_proto::control::{ClusterStatus, ListClassesRequest, NodeStatus};
use rustix::fs::{FlockOperation, XattrFlags};
use serde::{Deserialize, Serialize};

use super::restic::{Repository, Saved, check_room};
use crate::local::{ANSWER_WITHIN, Daemon, Target, block_on};
use crate::operate::Pbx;
use crate::output::say;
use crate::{escape, orders, output};

#[derive(Args)]
pub struct Restore {
    /// An id from `holdfast backup list`, or `latest` [default: that of an unfinished restore, or else the latest]
    backup: Option<String>,
    /// Restore a backup of the cluster with this name [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    host: Option<String>,
    /// Also delete the recordings that are not in the backup
    #[arg(long)]
    delete_newer_recordings: bool,
    /// Download the backup and show the changes, but make none
    #[arg(long)]
    dry_run: bool,
    /// List every file that changes
    #[arg(long)]
    verbose: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// A local directory with room for the whole backup
    #[arg(long, value_name = "DIR", default_value = "/var/cache")]
    work_dir: PathBuf,
    #[command(flatten)]
    target: Target,
}

/// The value of [`RESTORE_MARKER`].
#[derive(Serialize, Deserialize)]
struct Marker {
    backup: String,
    host: String,
    delete_newer_recordings: bool,
    start_pbx: bool,
    copying: bool,
}

impl Marker {
    fn read(root: &File) -> Result<Option<Self>> {
        let mut value = [0; 4096];
        match rustix::fs::fgetxattr(root, RESTORE_MARKER, &mut value[..]) {
            Err(rustix::io::Errno::NODATA) => Ok(None),
            len => Ok(Some(serde_json::from_slice(&value[..len?])?)),
        }
    }

    fn write(&self, root: &File) -> Result<()> {
        rustix::fs::fsetxattr(root, RESTORE_MARKER, &serde_json::to_vec(self)?, XattrFlags::empty())?;
        Ok(root.sync_all()?)
    }
}

impl Restore {
    pub(super) fn run(mut self) -> Result<()> {
        let repository = Repository::of(&self.target)?;
        self.target.socket = Some(std::path::absolute(self.target.resolve()?)?);
        let cluster = super::cluster(&self.target)?;
        let node = active_here(&cluster)?;
        let root = lock(Path::new(&node.mount_path))?;
        let earlier = Marker::read(&root).with_context(|| format!("reading the mount's attribute {RESTORE_MARKER}"))?;
        let host = self
            .host
            .as_ref()
            .or(earlier.as_ref().map(|it| &it.host))
            .unwrap_or(&cluster.cluster);
        let wanted = self.backup.as_ref().or(earlier.as_ref().map(|it| &it.backup));
        let backup = choose(repository.backups(host)?, wanted.map_or("latest", String::as_str), host)?;
        let resumed = earlier.as_ref().filter(|it| it.backup == backup.id);
        let verb = if resumed.is_some() {
            "Resuming the restore of"
        } else {
            "Restoring"
        };
        say(&format!(
            "{verb} backup {backup} into {}.",
            escape::path(&node.mount_path)
        ))?;

        let work = self.work_directory(&cluster, node)?;
        let source = repository
            .download(&backup, &work)
            .with_context(|| format!("downloading to {}", escape::path(&work)))?;
        let delete_newer_recordings =
            self.delete_newer_recordings || resumed.is_some_and(|it| it.delete_newer_recordings);
        // Relative paths stay in this mount, which ends with the active role. Absolute ones could reach a later mount,
        // in which another node may have finished the restore and started the PBX.
        rustix::process::fchdir(&root).context("entering the mount; check that this node is still active")?;
        let trees = Trees {
            backup: &source,
            mount: Path::new("."),
            recordings: &if delete_newer_recordings {
                BTreeMap::new()
            } else {
                self.recording_directories()?
            },
            is_copying: resumed.is_some_and(|it| it.copying),
        };
        let preview = trees.plan()?;
        say(&preview.describe(self.verbose))?;
        check_room(trees.mount, preview.bytes_needed()).context("the mount has no room for the backup")?;
        let unchanged = format!(
            "Nothing was changed. The download stays in {} for the next attempt",
            escape::path(&work)
        );
        if self.dry_run {
            return Ok(say(&format!("{unchanged}."))?);
        }
        ensure!(
            self.yes || is_confirmed()?,
            "the restore was not confirmed. {unchanged}"
        );

        let was_running = !self.is_pbx_stopped()?;
        let mut marker = Marker {
            backup: backup.id,
            host: host.clone(),
            delete_newer_recordings,
            start_pbx: earlier.as_ref().map_or(was_running, |it| it.start_pbx),
            copying: trees.is_copying,
        };
        self.apply(&root, &trees, &mut marker).map_err(|error| {
            anyhow::anyhow!(
                "{error:#}\nThe restore is unfinished, and no node starts the PBX. To resume, run `holdfast backup \
                 restore {:.8}` on the active node. If that is another node, delete {} here.",
                marker.backup,
                escape::path(&work)
            )
        })?;
        say("The restore is complete and on two disks.")?;
        let started = match marker.start_pbx {
            true => Pbx::Start(self.target).run(),
            false => say("The PBX was stopped before the restore. Start it with `holdfast pbx start`."),
        };
        if let Err(error) = fs::remove_dir_all(&work) {
            output::complain(&format!("holdfast: cannot delete {}: {error}", escape::path(&work)));
        }
        started.context("starting the PBX")
    }

    /// All changes form one log, so a node that has any of these steps also has those before it.
    fn apply(&self, root: &File, trees: &Trees<'_>, marker: &mut Marker) -> Result<()> {
        marker.write(root)?;
        Pbx::Stop(self.target.clone()).run()?;
        // The PBX has gone on writing since the preview.
        let keep = trees.clear_way(&trees.plan()?)?;
        marker.copying = true;
        marker.write(root)?;
        import::mirror(trees.backup, trees.mount, &keep, &output::Terminal)?;
        rustix::fs::fremovexattr(root, RESTORE_MARKER)?;
        Ok(root.sync_all()?)
    }

    fn is_pbx_stopped(&self) -> Result<bool> {
        let cluster = super::cluster(&self.target)?;
        let given = active_here(&cluster)?.orders.as_ref();
        Ok(given.is_some_and(|given| orders::in_force(given, orders::STOP).is_some()))
    }

    fn work_directory(&self, cluster: &ClusterStatus, node: &NodeStatus) -> Result<PathBuf> {
        let parent =
            fs::canonicalize(&self.work_dir).with_context(|| format!("--work-dir {}", escape::path(&self.work_dir)))?;
        ensure!(
            !parent.starts_with(fs::canonicalize(&node.mount_path)?),
            "--work-dir must be outside the mount"
        );
        Ok(parent.join(format!("holdfast-restore-{:.8}-{}", cluster.cluster_id, node.name)))
    }

    /// A directory that was renamed to a configured path keeps its old class, so the configuration counts too.
    fn recording_directories(&self) -> Result<BTreeMap<String, bool>> {
        let classes = block_on(async {
            let daemon = Daemon::connect(self.target.resolve()?).await?;
            daemon
                .answer(ANSWER_WITHIN, daemon.client().list_classes(ListClassesRequest {}))
                .await
        })?;
        let configured = classes.configured.into_iter().map(|it| (it.path, it.class));
        let mut directories = BTreeMap::new();
        for (path, class) in configured.chain(classes.given.into_iter().map(|it| (it.path, it.class))) {
            *directories.entry(path).or_default() |= class == "recordings";
        }
        Ok(directories)
    }
}

/// Returns this node's status if a restore can run here.
fn active_here(cluster: &ClusterStatus) -> Result<&NodeStatus> {
    let heard = cluster
        .nodes
        .iter()
        .filter(|it| !it.removed && it.last_heard_unix_ms > 0);
    let mut nodes = heard.filter_map(|it| it.status.as_ref());
    // A node that is being resynced reports little else.
    if let Some(older) = nodes.clone().find(|it| !it.guards_restores && it.copy.is_none()) {
        bail!(
            "{} runs an older release, which could start the PBX during a restore; upgrade it first",
            older.name
        );
    }
    let own = nodes.find(|it| it.name == cluster.asked && it.writable);
    own.with_context(|| match cluster.active.as_str() {
        "" => "a restore needs an active node, and there is none; see `holdfast status`".into(),
        active => format!("a restore must run on the active node; run it on {active}"),
    })
}

fn lock(mount: &Path) -> Result<File> {
    let root = File::open(mount).with_context(|| format!("opening {}", escape::path(mount)))?;
    rustix::fs::fgetxattr(&root, "holdfast.class", &mut [0; 64][..])
        .with_context(|| format!("{} is not the active mount; see `holdfast status`", escape::path(mount)))?;
    rustix::fs::flock(&root, FlockOperation::NonBlockingLockExclusive)
        .context("another restore or import is running; wait until it ends")?;
    Ok(root)
}

fn choose(mut backups: Vec<Saved>, wanted: &str, host: &str) -> Result<Saved> {
    if wanted != "latest" {
        backups.retain(|backup| !wanted.is_empty() && backup.id.starts_with(wanted));
        ensure!(
            backups.len() < 2,
            "several backups begin with {wanted:?}; give more of the id"
        );
    }
    backups.pop().with_context(|| {
        format!("{wanted:?} is not a complete backup of the cluster {host:?}; see `holdfast backup list`")
    })
}

fn is_confirmed() -> Result<bool> {
    output::print("This stops the PBX, ends all calls and cannot be undone. Type yes to continue: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "yes" | "y"))
}
