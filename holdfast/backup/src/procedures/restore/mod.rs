//! `holdfast backup restore`: downloads a backup, stops the PBX, and replaces the mount's files with the backup's. It
//! never waits for another procedure.
//!
//! The *marker* is a replicated extended attribute of the mount's root. It keeps the PBX stopped on every node, and has
//! all that another node needs to complete the restore. A node continues only while it is active and finds its own
//! marker. Some earlier releases also keep the PBX stopped with an *order*, as `holdfast pbx stop` does.

pub(crate) mod download;
mod job;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::procedure::restore_marker::Origin;
use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;
use holdfast_system::escape;
use holdfast_system::safe_path::RootedPath;

use self::download::{Download, work_directory};
pub use self::job::Job;
use crate::restic::choice::{choose, host_and_file_system};
use crate::restic::holds::Holds;
use crate::restic::{Backup, Repository, Site, check_room, checksums};
use crate::restore::marker::{Marker, active_here, lock, name_by_time};
use crate::restore::{Comparison, Options, Rules, Selection};
use holdfast_cluster::client::pbx;
use holdfast_cluster::procedure::runner::{Action, Check, Effect, Procedure, Step};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended};

pub const NAME: &str = holdfast_cluster::procedure::restore_marker::RESTORE;

/// Downloads the backup, shows what would change and asks the operator, all while the PBX still runs. Only then
/// does it begin the procedure that stops the PBX.
pub(crate) fn run(cx: &Context, repository: &Repository, options: &Options) -> Result<Ended> {
    let session = Session::open(cx, NAME)?;
    let status = cx.status()?;
    let node = active_here(&status)?;
    if let Some(why) = pbx::obstacle_to_start(&Cluster::of(&status)) {
        bail!("{why}. Correct that, or stop the PBX yourself with `holdfast pbx stop`. Nothing was changed");
    }
    let (mount, mount_lock) = lock(Path::new(&node.mount_path))?;
    let earlier = Marker::read(&mount)?;
    // A restore of an earlier release may have copied everything without having ended its order to stop.
    let owes_unmarked_start = session.earlier_record().ok().flatten().is_some_and(|record| {
        let starts_pbx = record.job().is_ok_and(|job: Job| job.marker.start_pbx);
        starts_pbx && record.progress.is_down && !record.procedure.marks_orders
    });
    if session.has_waited && earlier.is_none() && options.backup.is_none() {
        cx.say("The restore that was under way has ended; see `holdfast status`. No other was begun.");
        return Ok(Ended::Unchanged);
    }
    // Choose the backup. Without options, the marker of an unfinished restore supplies the choice.
    let host = options
        .host
        .clone()
        .or(earlier.as_ref().map(|marker| marker.host.clone()));
    let (host, file_system) = host_and_file_system(&status, host);
    let wanted = options
        .backup
        .as_deref()
        .or(earlier.as_ref().map(|marker| &*marker.backup));
    let listed = repository.complete(&host, file_system)?;
    let backup = choose(listed, wanted.unwrap_or("latest"), &host, !options.yes)?;
    let selection = selection(options, &mount, earlier.as_ref(), &backup)?;
    let resumed = earlier
        .as_ref()
        .filter(|marker| marker.backup == backup.id && marker.selection == selection);
    let verb = if resumed.is_some() {
        "Resuming the restore of"
    } else {
        "Restoring"
    };
    let mount_path = escape::path(&node.mount_path);
    let selected = selection.options();
    cx.say(&format!("{verb} backup {backup} into {mount_path}{selected}."));

    // Download the backup, show what would change, and check that the mount has room.
    let delete_newer_recordings =
        options.delete_newer_recordings || resumed.is_some_and(|marker| marker.delete_newer_recordings);
    let present_classes = cx.classes()?;
    let saved_classes = Site::classes(repository, &backup)?.selected(&selection, &mount);
    let classes = saved_classes.over(&present_classes);
    let rules = Rules::new(&classes, !delete_newer_recordings, selection);
    let work = work_directory(&options.work_dir, &status, &mount)?;
    ensure!(
        !cx.is_dry_run || earlier.is_none() || resumed.is_some() || work.find()?.is_none(),
        "this dry run would delete the download of the unfinished restore. Choose another --work-dir"
    );
    let download = Download {
        repository,
        backup: &backup,
        without_archive: options.without_archive,
        file_system: node.file_system_created_ns,
    };
    let comparison = Comparison {
        backup: &download.run(cx, &rules, &mount, &work)?,
        mount: &mount,
        rules: &rules,
        is_copying: resumed.is_some_and(|marker| marker.copying),
    };
    let preview = comparison.plan()?;
    cx.say(&preview.describe(options.verbose));
    saved_classes
        .describe(&present_classes)
        .iter()
        .for_each(|line| cx.say(line));
    let holds = Holds::of(repository, &backup)?;
    holds.describe(options.verbose).iter().for_each(|line| cx.say(line));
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
    if cx.is_dry_run {
        cx.say(&format!("The download stays in {shown} for the next attempt."));
    } else {
        let question = "This stops the PBX and ends all calls. Continue?";
        cx.confirm(question, &format!("the restore was not confirmed. {unchanged}"))?;
        checksums::ensure_unchanged(comparison.backup).context("nothing was changed. Run the command again")?;
        // Apply the legal holds before the marker is written. They then precede it in the log, so every node that
        // gets a restored file also has the holds.
        let is_foreign = backup.file_system() != Some(node.file_system_created_ns);
        let archive_unix_ms = is_foreign.then(|| {
            if options.without_archive {
                0
            } else {
                backup.made_unix_ms()
            }
        });
        let applied = holds.apply(&cx.socket, comparison.backup, archive_unix_ms);
        if applied.context("the backup's legal holds could not be applied, so no file was restored")? {
            cx.say(
                "WARNING: neither the backup nor the archive has the legal holds. No recording expires until you have \
                 set them again and run `holdfast recordings retention`.",
            );
        }
    }

    // The download and the question may have taken long, so the marker is based on a new status.
    let now = cx.status()?;
    let cluster = Cluster::of(&now);
    let id = session.identify();
    let has_healthy_units = pbx::has_healthy_units(&cluster);
    // During maintenance, Holdfast does not start what the operator has stopped by hand.
    let is_left_stopped =
        cluster.in_force(Key::Stop).is_some() || (cluster.in_force(Key::Maintenance).is_some() && !has_healthy_units);
    // If an earlier release has begun this restore, it has also given the order to stop, and that order has no
    // owner.
    let is_marked = !owes_unmarked_start && earlier.as_ref().is_none_or(|marker| marker.procedure.is_some());
    let marker = Marker {
        backup: backup.id.clone(),
        host,
        delete_newer_recordings,
        start_pbx: earlier
            .as_ref()
            .map_or(owes_unmarked_start || !is_left_stopped, |marker| marker.start_pbx),
        copying: comparison.is_copying,
        selection: rules.selection.clone(),
        set_aside: resumed.map_or_else(name_by_time, |marker| marker.set_aside.clone()),
        procedure: is_marked.then(|| Origin {
            node: now.asked.clone(),
            id,
        }),
        was_working: earlier
            .as_ref()
            .map_or(Some(has_healthy_units), |marker| marker.was_working),
        work_dir: Some(std::path::absolute(&options.work_dir)?.into()),
        without_archive: options.without_archive,
    };
    let begins = if earlier.is_some() {
        Begins::Resumed
    } else {
        Begins::Anew
    };
    let procedure = Procedure {
        id,
        ..procedure(&marker, begins)
    };
    let job = Job {
        marker,
        term: node.term,
        work: work.path().into(),
        files: comparison.backup.path().into(),
        backup_unix_ms: backup.made_unix_ms(),
        classes: saved_classes,
        is_verified: true,
        mount: Some((mount, mount_lock)),
    };
    session.begin(procedure, job, Duration::ZERO, Vec::new())
}

/// Returns the paths to restore. They must cover all that an unfinished restore, whose marker is `earlier`, has
/// begun to change.
fn selection(options: &Options, mount: &RootedPath, earlier: Option<&Marker>, backup: &Backup) -> Result<Selection> {
    let given = Selection::new(&mount.path(), &options.only, &options.except)?;
    match earlier {
        Some(earlier) if given.is_everything() && earlier.backup == backup.id => Ok(earlier.selection.clone()),
        Some(earlier) if !given.is_everything() && given != earlier.selection => bail!(
            "a restore of other paths is unfinished; finish it first with `holdfast backup restore{}`",
            earlier.selection.options()
        ),
        _ => Ok(given),
    }
}

/// Completes a restore whose marker this active node has found, although it has no record of that procedure, as after a
/// failover. Returns false if there is no such restore to complete.
pub fn complete_inherited(cx: &Context) -> Result<bool> {
    let status = cx.status().unwrap_or_default();
    let has_record = || cx.files(NAME).record().exists();
    let Some(node) = active_here(&status).ok().filter(|_| !has_record()) else {
        return Ok(false);
    };
    // Read the marker without locking the mount, because the lock would disturb a restore that is still asking its
    // operator.
    let path = Path::new(&node.mount_path);
    let origin = Marker::read(&RootedPath::open_root(path)?)?.and_then(|marker| marker.procedure);
    if origin.is_none_or(|origin| origin.is_forgotten(&Cluster::of(&status).orders, &status.asked, &cx.config_file)) {
        return Ok(false);
    }
    let session = Session::acquire(cx, NAME, true)?;
    let (mount, mount_lock) = lock(path)?;
    // Another process may have gone on with the restore while this one waited for the locks, so check again.
    let Some(marker) = Marker::read(&mount)?.filter(|_| !has_record()) else {
        return Ok(false);
    };
    let id = session.identify();
    let node_name = status.asked.clone();
    let job = Job {
        marker: Marker {
            procedure: Some(Origin { node: node_name, id }),
            ..marker
        },
        term: node.term,
        mount: Some((mount, mount_lock)),
        work: Default::default(),
        files: Default::default(),
        backup_unix_ms: 0,
        classes: Default::default(),
        is_verified: false,
    };
    let procedure = Procedure {
        id,
        ..procedure(&job.marker, Begins::Inherited)
    };
    session.begin(procedure, job, Duration::ZERO, Vec::new())?;
    Ok(true)
}

/// How a restore begins.
#[derive(Clone, Copy, PartialEq)]
pub enum Begins {
    Anew,
    /// An operator repeats the command for an unfinished restore. The data may be half restored, so there is no way
    /// back.
    Resumed,
    /// An unfinished restore is continued without an operator, so the backup has not been downloaded here yet.
    Inherited,
}

pub fn procedure(marker: &Marker, begins: Begins) -> Procedure {
    let stop = vec![Key::Stop.to_string()];
    let marks_orders = marker.procedure.is_some();
    let start = Action::Release(if marker.start_pbx { stop.clone() } else { Vec::new() });
    // The marker alone keeps the PBX stopped, so no order is left behind if this node is lost. A request without any
    // order makes the daemon look for the marker. A restore that an earlier release has begun also gives the order to
    // stop.
    let announce = Action::Give(if marks_orders { Vec::new() } else { stop });
    let mut steps = vec![Step {
        evidence: Some(Check::PbxStopped),
        undo: vec![Action::UnmarkRestore, start.clone()],
        undo_evidence: Some(Check::Serving),
        effect: Effect::Stops,
        commits: (begins != Begins::Anew).then_some(Check::Always),
        ..Step::new("Stopping the PBX", [Action::MarkRestore, announce])
    }];
    if begins == Begins::Inherited {
        steps.push(Step::new("Downloading the backup", [Action::Download]));
    }
    let title = match marker.start_pbx {
        true => "Starting the PBX",
        false => "Leaving the PBX stopped",
    };
    steps.extend([
        Step {
            commits: Some(Check::Always),
            ..Step::new("Restoring the files", [Action::CopyBackup])
        },
        Step {
            effect: Effect::Starts,
            retries: 2,
            ..Step::new(title, [start])
        },
        Step::new("Deleting the download", [Action::DeleteDownload]),
        match marker.start_pbx {
            true => Step::check_service(),
            // The PBX stays stopped, so there is no start to wait for.
            false => Step {
                patience_s: 3,
                ..Step::check_service()
            },
        },
    ]);
    let command = format!("backup restore {:.8}{}", marker.backup, marker.selection.options());
    Procedure {
        marks_orders,
        was_working: marker.was_working,
        ..Procedure::new(command, &[], steps)
    }
}
