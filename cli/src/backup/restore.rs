//! `holdfast backup restore`: the order of its steps, and the marker from which any node can resume it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use holdfast_admin::backup::{self, Backup, Listed, check_room};
use holdfast_admin::restore::{Comparison, Rules, Selection};
use holdfast_beneath::RootedPath;
use holdfast_daemon::backup::{RESTORE_MARKER, SET_ASIDE};
use holdfast_proto::control::{Classes, ClusterStatus, ListClassesRequest, NodeStatus};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::clock::Clock;
use crate::local::{ANSWER_WITHIN, Daemon, Target, block_on};
use crate::operate::Pbx;
use crate::output::say;
use crate::{escape, orders, output, question};

#[derive(Args)]
pub struct Restore {
    /// An id from `holdfast backup list`, a kept backup's name, or `latest` [default: that of an unfinished restore, or else the latest]
    backup: Option<String>,
    /// Restore a backup of the cluster with this name [default: this cluster]
    #[arg(long, value_name = "CLUSTER")]
    host: Option<String>,
    /// Restore only this file or directory, which is absolute or relative to the mount. It can be repeated
    #[arg(long, value_name = "PATH")]
    only: Vec<PathBuf>,
    /// Leave this file or directory as it is. It can be repeated
    #[arg(long, value_name = "PATH")]
    except: Vec<PathBuf>,
    /// Also set aside the recordings and voicemail that are newer than the backup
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
    /// A local directory with room for the selected files
    #[arg(long, value_name = "DIR", default_value = "/var/cache")]
    work_dir: PathBuf,
    #[command(flatten)]
    target: Target,
}

/// The value of [`RESTORE_MARKER`].
#[derive(Serialize, Deserialize)]
pub(super) struct Marker {
    /// Earlier releases wrote `backup`. They must fail to read this marker, because they would delete what is set aside.
    #[serde(rename = "backup_id", alias = "backup")]
    backup: String,
    host: String,
    delete_newer_recordings: bool,
    start_pbx: bool,
    copying: bool,
    #[serde(default)]
    selection: Selection,
    /// The name of this restore's directory in [`SET_ASIDE`].
    #[serde(default = "name_by_time")]
    set_aside: String,
}

fn name_by_time() -> String {
    let now = jiff::Timestamp::from_millisecond(Clock::read().now_unix_ms.cast_signed());
    now.unwrap_or_default().strftime("%Y%m%dT%H%M%SZ").to_string()
}

impl Marker {
    pub(super) fn read(mount: &RootedPath) -> Result<Option<Self>> {
        let parse = || {
            Ok(mount
                .node()?
                .attribute(RESTORE_MARKER)?
                .map(|it| serde_json::from_slice(&it))
                .transpose()?)
        };
        parse().map_err(|error: anyhow::Error| error.context(format!("reading the mount's attribute {RESTORE_MARKER}")))
    }

    fn write(&self, mount: &RootedPath) -> Result<()> {
        mount
            .node()?
            .set_attribute(RESTORE_MARKER, &serde_json::to_vec(self)?)?;
        Ok(mount.open_directory()?.sync_all()?)
    }
}

impl Restore {
    pub(super) fn run(mut self) -> Result<()> {
        let repository = super::repository(&self.target)?;
        self.target.socket = Some(std::path::absolute(self.target.resolve()?)?);
        let cluster = super::cluster(&self.target)?;
        let node = active_here(&cluster)?;
        // This root stays in the mount of this period as the active node. A path could reach a later mount, in which
        // another node may have finished the restore and started the PBX.
        let (mount, _held_until_the_end) = lock(Path::new(&node.mount_path))?;
        let earlier = Marker::read(&mount)?;
        let host = self.host.clone().or(earlier.as_ref().map(|it| it.host.clone()));
        let (host, own) = super::whose(&cluster, host);
        let wanted = self.backup.as_ref().or(earlier.as_ref().map(|it| &it.backup));
        let backup = self.choose(
            repository.complete(&host, own)?,
            wanted.map_or("latest", String::as_str),
            &host,
        )?;
        let selection = self.selection(&mount, earlier.as_ref(), &backup)?;
        let resumed = earlier
            .as_ref()
            .filter(|it| it.backup == backup.id && it.selection == selection);
        let verb = if resumed.is_some() {
            "Resuming the restore of"
        } else {
            "Restoring"
        };
        say(&format!(
            "{verb} backup {backup} into {}{}.",
            escape::path(&node.mount_path),
            selection.options()
        ))?;

        let delete_newer_recordings =
            self.delete_newer_recordings || resumed.is_some_and(|it| it.delete_newer_recordings);
        let classes = self.classes()?;
        let rules = Rules::new(&classes, !delete_newer_recordings, selection);
        let work = self.work_directory(&cluster, node, &mount)?;
        let comparison = Comparison {
            backup: &backup::download(&repository, &backup, &rules, &mount, &work, &output::Terminal)?,
            mount: &mount,
            rules: &rules,
            is_copying: resumed.is_some_and(|it| it.copying),
        };
        let preview = comparison.plan()?;
        say(&preview.describe(self.verbose))?;
        let shown = escape::path(work.path());
        let unchanged = format!("Nothing was changed. The download stays in {shown} for the next attempt");
        let (floor, and_floor) = match preview.writes_above_floor(&classes) {
            true => (node.logs_floor_bytes, " and the floor for logs and recordings"),
            false => (0, ""),
        };
        check_room(&mount, preview.bytes_needed() + floor).with_context(|| {
            format!(
                "the mount has no room for the backup next to the files that it replaces{and_floor}. Run `holdfast backup \
                 discard`, delete what you no longer need, or restore less with --only or --except. {unchanged}"
            )
        })?;
        if self.dry_run {
            return Ok(say(&format!("{unchanged}."))?);
        }
        ensure!(
            self.yes || is_confirmed()?,
            "the restore was not confirmed. {unchanged}"
        );

        let was_running = !self.is_pbx_stopped()?;
        let mut marker = Marker {
            backup: backup.id.clone(),
            host,
            delete_newer_recordings,
            start_pbx: earlier.as_ref().map_or(was_running, |it| it.start_pbx),
            copying: comparison.is_copying,
            selection: rules.selection.clone(),
            // Unfinished copies must not get mixed with the files from before the restore.
            set_aside: resumed
                .filter(|it| !it.copying)
                .map_or_else(name_by_time, |it| it.set_aside.clone()),
        };
        let command = format!("backup restore {:.8}{}", backup.id, rules.selection.options());
        super::record_beginning(&self.target, command.clone());
        let outcome = self.apply(&comparison, &mut marker);
        super::record_command(&self.target, command, &outcome);
        outcome.map_err(|error| {
            anyhow::anyhow!(
                "{error:#}\nThe restore is unfinished, and no node starts the PBX. To resume, run `holdfast backup \
                 restore {:.8}` on the active node. If that is another node, delete {shown} here.",
                backup.id
            )
        })?;
        say("The restore is complete and on two disks.")?;
        if let aside = mount.join(SET_ASIDE)
            && aside.metadata().is_ok()
        {
            let aside = escape::path(aside.path());
            say(&format!(
                "The previous files are in {aside}. `holdfast backup discard` deletes them."
            ))?;
        }
        let started = match marker.start_pbx {
            true => Pbx::Start(self.target).run(),
            false => say("The PBX was stopped before the restore. Start it with `holdfast pbx start`."),
        };
        if let Err(error) = work.remove_tree() {
            output::complain(&format!("holdfast: cannot delete {shown}: {error}"));
        }
        started.context("starting the PBX")
    }

    /// All changes form one log, so a node that has any of these steps also has those before it.
    fn apply(&self, comparison: &Comparison<'_>, marker: &mut Marker) -> Result<()> {
        let mount = comparison.mount;
        marker.write(mount)?;
        Pbx::Stop(self.target.clone()).run()?;
        // The PBX has gone on writing since the preview.
        let plan = comparison.plan()?;
        let spared = comparison.clear_way(&plan, &marker.set_aside)?;
        marker.copying = true;
        marker.write(mount)?;
        comparison.copy(&plan, spared, &marker.set_aside, &output::Terminal)?;
        mount.node()?.remove_attribute(RESTORE_MARKER)?;
        Ok(mount.open_directory()?.sync_all()?)
    }

    /// A restore must cover all that an unfinished one has begun to change.
    fn selection(&self, mount: &RootedPath, earlier: Option<&Marker>, backup: &Backup) -> Result<Selection> {
        let given = Selection::new(&mount.path(), &self.only, &self.except)?;
        match earlier {
            Some(earlier) if given.is_everything() && earlier.backup == backup.id => Ok(earlier.selection.clone()),
            Some(earlier) if !given.is_everything() && given != earlier.selection => bail!(
                "a restore of other paths is unfinished; finish it first with `holdfast backup restore{}`",
                earlier.selection.options()
            ),
            _ => Ok(given),
        }
    }

    fn choose(&self, mut listed: Vec<Listed>, wanted: &str, host: &str) -> Result<Backup> {
        if wanted == "latest" {
            let newest = BTreeMap::from_iter(listed.iter().map(|it| (it.origin, it)));
            if newest.len() > 1 {
                let choices = format!(
                    "the repository has backups of several file systems named {host:?}. The latest of each is:\n{}\n",
                    super::describe(newest.values().copied())
                );
                ensure!(
                    !self.yes && std::io::stdin().is_terminal(),
                    "{choices}Repeat the command with the id of one. Nothing was changed"
                );
                let id = question::require(&format!("Note: {choices}Which id do you want to restore?"), "BACKUP")?;
                return self.choose(listed, &id, host);
            }
        } else if listed.iter().any(|it| it.backup.kept_as() == Some(wanted)) {
            listed.retain(|it| it.backup.kept_as() == Some(wanted));
        } else {
            listed.retain(|it| !wanted.is_empty() && it.backup.id.starts_with(wanted));
            ensure!(
                listed.len() < 2,
                "several backups begin with {wanted:?}; give more of the id"
            );
        }
        listed.pop().map(|it| it.backup).with_context(|| {
            format!("{wanted:?} is not a complete backup of the cluster {host:?}; see `holdfast backup list`")
        })
    }

    fn is_pbx_stopped(&self) -> Result<bool> {
        let cluster = super::cluster(&self.target)?;
        let given = active_here(&cluster)?.orders.as_ref();
        Ok(given.is_some_and(|given| orders::in_force(given, orders::STOP).is_some()))
    }

    fn work_directory(&self, cluster: &ClusterStatus, node: &NodeStatus, mount: &RootedPath) -> Result<RootedPath> {
        let parent = RootedPath::open_root(&self.work_dir);
        let parent = parent.with_context(|| format!("--work-dir {}", escape::path(&self.work_dir)))?;
        ensure!(
            !parent.path().starts_with(mount.path()),
            "--work-dir must be outside the mount"
        );
        Ok(parent.join(format!("holdfast-restore-{:.8}-{}", cluster.cluster_id, node.name)))
    }

    fn classes(&self) -> Result<Classes> {
        Ok(block_on(async {
            let daemon = Daemon::connect(self.target.resolve()?).await?;
            daemon
                .answer(ANSWER_WITHIN, daemon.client().list_classes(ListClassesRequest {}))
                .await
        })?)
    }
}

/// Returns this node's status if a restore can run here.
pub(super) fn active_here(cluster: &ClusterStatus) -> Result<&NodeStatus> {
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
        "" => "this command needs an active node, and there is none; see `holdfast status`".into(),
        active => format!("this command must run on the active node; run it on {active}"),
    })
}

/// Opens the active mount. The returned file keeps other restores and imports away.
pub(super) fn lock(path: &Path) -> Result<(RootedPath, File)> {
    let opened = RootedPath::open_root(path).and_then(|mount| Ok((mount.open_directory()?, mount)));
    let (root, mount) = opened.with_context(|| format!("opening {}", escape::path(path)))?;
    rustix::fs::fgetxattr(&root, "holdfast.class", &mut [0; 64][..])
        .with_context(|| format!("{} is not the active mount; see `holdfast status`", escape::path(path)))?;
    rustix::fs::flock(&root, FlockOperation::NonBlockingLockExclusive)
        .context("another restore or import is running; wait until it ends")?;
    Ok((mount, root))
}

fn is_confirmed() -> Result<bool> {
    output::print("This stops the PBX and ends all calls. Type yes to continue: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "yes" | "y"))
}
