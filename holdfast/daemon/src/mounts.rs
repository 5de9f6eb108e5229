//! Keeps the mount in line with the node's role. The active node mounts the replicated file system, and every other
//! node mounts a notice that names the active node.
//!
//! Each period as the active node is a *role epoch* and has its own FUSE connection. The period always ends by aborting
//! that connection, because the kernel's cached inodes could not be invalidated quickly enough.
//!
//! The replicator decides the role, and waits for two reports from [`follow`]: that the file system is mounted, before
//! the node becomes active, and that the node is *fenced*, before it becomes a standby again. Fenced means that the
//! mount is aborted and the PBX is dead.

use crate::agent::AgentLink;
use anyhow::bail;
use holdfast_cluster::node::local::LocalNode;
use holdfast_fuse_mount::{MountError, Mounted, Options, Reach};
use holdfast_monitoring::Monitor;
use holdfast_recordings::service::Sessions;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::node::view::View;
use holdfast_replicator::write::epoch::RoleEpoch;
use holdfast_system::clock::{boottime_ms, unix_ms};
use parking_lot::{Mutex, MutexGuard};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a node that has lost the active role waits for the agent to report that the PBX is dead.
const FENCE_TIMEOUT_MS: u64 = 5_000;
/// How often the daemon checks that the mount path still leads to its mount. The loop runs at least every
/// `RETRY_INTERVAL`, so a lost mount is noticed within a second.
const CHECK_PATH_EVERY_MS: u64 = 400;
/// The longest pause between two passes of the loop in `follow`.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// What is mounted, and the faults of the mount that status reports.
#[derive(Default)]
pub(crate) struct MountState {
    pub(crate) mount: Option<(MountKind, Arc<Mounted>)>,
    /// Why mounting fails, and since when, in milliseconds since the Unix epoch.
    pub(crate) mount_fault: Option<(String, u64)>,
    /// When another program last unmounted or covered the active mount, on `CLOCK_BOOTTIME`.
    pub(crate) mount_lost_ms: Option<u64>,
    /// The directories below the mount on which another file system is mounted.
    pub(crate) foreign_mounts: Vec<std::path::PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MountKind {
    /// The read-write mount of this role epoch, which is one period as the active node.
    Active(RoleEpoch),
    /// The mount that holds only the notice.
    Standby,
}

/// The current mount, and the parts of the daemon that mounting and fencing involve.
pub(crate) struct Mounts {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) agent: Arc<AgentLink>,
    pub(crate) recordings: Arc<Sessions>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) state: Mutex<MountState>,
}

impl Mounts {
    pub(crate) fn state(&self) -> MutexGuard<'_, MountState> {
        self.state.lock()
    }

    /// Returns the kind of the current mount, if that is alive.
    pub(crate) fn live_kind(&self) -> Option<MountKind> {
        let state = self.state();
        let (kind, mount) = state.mount.as_ref()?;
        mount.is_alive().then_some(*kind)
    }

    /// Aborts and detaches the current mount, if there is one.
    pub(crate) async fn end_mount(&self) {
        // End the work on recordings first, because it belongs to this mount.
        self.recordings.end();
        let mount = self.state().mount.take();
        if let Some((_, mount)) = mount {
            // Ending a mount blocks while it waits for the mount's threads.
            let _ = tokio::task::spawn_blocking(move || end_if_last_reference(mount)).await;
        }
    }
}

/// Ends the mount if this is the last reference to it.
fn end_if_last_reference(mount: Arc<Mounted>) {
    if let Some(mount) = Arc::into_inner(mount) {
        mount.end();
    }
}

/// Detaches the binds whose file system has ended, which makes the local directories visible again. A bind is a
/// replicated directory that is mounted over a local one. vip-agent detaches them too, but it may not be running.
pub(crate) fn detach_dead_binds() {
    if let Err(error) = holdfast_config::binds::detach_dead(&[]) {
        tracing::warn!(%error, "cannot detach the replicated directories");
    }
}

/// Checks that the daemon can mount: `/dev/fuse` must exist, and the daemon must run as root. Call this before anything
/// is started.
pub(crate) fn check_can_mount(path: &Path) -> anyhow::Result<()> {
    if !Path::new("/dev/fuse").exists() {
        bail!("/dev/fuse does not exist; run `modprobe fuse`, or give this container the device");
    }
    if !rustix::process::geteuid().is_root() {
        bail!("mounting {} needs root; start the daemon as root", path.display());
    }
    Ok(())
}

/// Mounts and unmounts as the node's role changes, until the replicator stops.
pub(crate) async fn follow(mounts: Arc<Mounts>) {
    let mut views = mounts.local.handle.view();
    let mut lost_since_ms = None;
    let mut path_checked_ms = 0;
    let mut sent_settings = None;
    loop {
        send_changed_settings(&mounts.local, &mut sent_settings);
        // Check the mount path before acting on the role, so that this pass already handles a mount that was lost.
        if boottime_ms() >= path_checked_ms + CHECK_PATH_EVERY_MS {
            path_checked_ms = boottime_ms();
            end_mount_if_lost(&mounts).await;
        }
        let view = views.take();
        // Begin or end the work on recordings before the mount changes below, because that work belongs to the mount.
        update_recordings(&mounts, &view);
        // Each role epoch has its own mount, even if two of them follow each other within one term.
        let active = MountKind::Active(view.role_epoch);
        match view.role {
            // The node has been elected, and becomes active only after this report. If mounting fails, the next pass
            // tries again.
            Role::Promoting { term } => {
                lost_since_ms = None;
                if ensure_mounted(&mounts, active).await {
                    mounts.local.handle.mounted(view.role_epoch, term);
                }
            }
            // Another program has unmounted, aborted or covered the mount, so the node must give up the role.
            Role::Active { term } | Role::HandOver { term } if mounts.live_kind() != Some(active) => {
                mounts.local.handle.mount_ended(term);
            }
            Role::Active { .. } | Role::Suspended { .. } | Role::HandOver { .. } => {}
            // The role is over. The node stays in this state until it reports that it is fenced.
            Role::Lost { term } => {
                let since_ms = *lost_since_ms.get_or_insert_with(boottime_ms);
                // Abort the mount before waiting for the PBX to die. That releases the processes that are blocked on
                // it.
                if matches!(mounts.live_kind(), Some(MountKind::Active(_))) {
                    mounts.end_mount().await;
                }
                // The wait is limited, because an agent that is not running never reports. By now the PBX has lost its
                // files in any case.
                if is_fenced(&mounts, term) || boottime_ms() >= since_ms + FENCE_TIMEOUT_MS {
                    mounts.local.handle.fenced(term);
                }
            }
            Role::None => {
                lost_since_ms = None;
                ensure_mounted(&mounts, MountKind::Standby).await;
            }
        }
        // The loop also runs without a change of the view, so that a failed mount is retried.
        if let Ok(false) = tokio::time::timeout(RETRY_INTERVAL, views.changed()).await {
            return;
        }
    }
}

/// The settings of `[recordings]` that the replicator applies to writes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct WriteSettings {
    write_behind: bool,
    keep_ctime: bool,
}

/// Passes the settings to the replicator unless they equal those that were sent last. A reload of the configuration can
/// change them.
fn send_changed_settings(local: &LocalNode, last_sent: &mut Option<WriteSettings>) {
    let current = local.live.current();
    let settings = WriteSettings {
        write_behind: current.config.recordings.write_behind,
        keep_ctime: current.config.recordings.keep_ctime,
    };
    if *last_sent != Some(settings) {
        *last_sent = Some(settings);
        local.handle.set_write_behind(settings.write_behind);
        local.handle.set_keep_ctime(settings.keep_ctime);
    }
}

/// Begins or ends the work on recordings according to the role. The closures are called only when that work begins.
fn update_recordings(mounts: &Mounts, view: &View) {
    let files = || {
        let (kind, mount) = mounts.state().mount.clone()?;
        let is_of_this_epoch = kind == MountKind::Active(view.role_epoch);
        mount.recordings().filter(|_| is_of_this_epoch).cloned()
    };
    let failover = || {
        let config = mounts.local.running();
        Some(mounts.monitor.roles.describe(&config, view.failover.as_ref()?))
    };
    mounts.recordings.follow(view, files, failover);
}

/// Ends the mount if the mount path no longer leads to it. On the active node that ends the role, because the PBX would
/// otherwise fail to open files, or write to a file system that is not replicated.
async fn end_mount_if_lost(mounts: &Mounts) {
    let Some((kind, mount)) = mounts.state().mount.clone() else {
        return;
    };
    let reach = if mount.is_alive() {
        mount.reach()
    } else {
        Ok(Reach::Lost)
    };
    // `end_mount` can end the mount only if no other reference to it exists.
    drop(mount);
    match reach {
        Ok(Reach::Reached { foreign }) => mounts.state().foreign_mounts = foreign,
        Ok(Reach::Lost) => {
            mounts.state().foreign_mounts.clear();
            if matches!(kind, MountKind::Active(_)) {
                mounts.state().mount_lost_ms = Some(boottime_ms());
            }
            mounts.end_mount().await;
        }
        Err(error) => tracing::warn!(%error, "cannot check the mount path"),
    }
}

/// Returns true if vip-agent has stopped the PBX that ran in this term and removed the VIP, or if this node needs no
/// agent.
fn is_fenced(mounts: &Mounts, term: u64) -> bool {
    if !mounts.local.needs_agent() {
        return true;
    }
    let state = mounts.agent.state();
    state.report.as_ref().is_some_and(|report| report.released_term >= term)
}

/// Replaces the current mount with one of this kind, unless that is mounted already. Returns false if mounting failed,
/// in which case the status reports the reason.
async fn ensure_mounted(mounts: &Arc<Mounts>, kind: MountKind) -> bool {
    if mounts.live_kind() == Some(kind) {
        return true;
    }
    let owned_mounts = mounts.clone();
    let mounting = tokio::task::spawn_blocking(move || {
        // Both mounts use the same path, so the old one must end first. Its binds are dead from then on, and can be
        // detached.
        let old = owned_mounts.state().mount.take();
        if let Some((_, old)) = old {
            end_if_last_reference(old);
        }
        detach_dead_binds();
        mount(&owned_mounts.local, kind)
    });
    let outcome = match mounting.await {
        Ok(outcome) => outcome,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => return false,
    };
    let mut state = mounts.state();
    let fault = match outcome {
        Ok(mounted) => {
            state.mount = Some((kind, Arc::new(mounted)));
            None
        }
        Err(error) => {
            let error = holdfast_storage::error::chain(&error);
            // Mounting is retried in every pass, so log an error only when it changes, and keep the time of the first
            // failure.
            if state.mount_fault.as_ref().is_none_or(|(logged, _)| *logged != error) {
                tracing::error!(
                    error,
                    "mounting failed; this node cannot become active until it succeeds"
                );
            }
            let since_unix_ms = state.mount_fault.as_ref().map_or_else(unix_ms, |(_, since)| *since);
            Some((error, since_unix_ms))
        }
    };
    let mounted = fault.is_none();
    state.mount_fault = fault;
    drop(state);
    // A node that cannot mount must not be chosen to run the PBX, so the replicator learns of the result.
    mounts.agent.set_mountable(mounted);
    mounted
}

/// Returns how long a request to the mount may wait before it fails.
///
/// An operator sets a long election timeout so that the cluster outlasts a pause of a machine, and a request must then
/// outlast that pause too. `holdfast config timers` cannot raise `mount.request_deadline_ms` for that, because each
/// node has its own value.
fn request_deadline(config: &holdfast_config::Config) -> Duration {
    let election_timeout = config.timers.election_timeout();
    if election_timeout < holdfast_config::Timers::FOR_RESTORED_CALLS {
        return config.mount.request_deadline;
    }
    config.mount.request_deadline.max(5 * election_timeout)
}

/// Mounts the replicated file system or the standby's notice at the mount path. This function blocks.
fn mount(local: &Arc<LocalNode>, kind: MountKind) -> Result<Mounted, MountError> {
    let path = &local.config.mount.path;
    match kind {
        MountKind::Active(epoch) => {
            let options = Options {
                deadline: request_deadline(&local.config),
                classes: local.live.classes.clone(),
                recordings: holdfast_recordings::service::rules(&local.live.current().config.recordings),
                ..Options::default()
            };
            Mounted::active(path, Arc::new(local.handle.of(epoch)), options)
        }
        MountKind::Standby => {
            let weak_local = Arc::downgrade(local);
            let notice = move || {
                weak_local
                    .upgrade()
                    .map_or_else(String::new, |local| standby_notice(&local))
            };
            Mounted::standby(path, &local.config.store.path, Arc::new(notice))
        }
    }
}

/// Returns the text of the notice in a standby's mount.
fn standby_notice(local: &LocalNode) -> String {
    let own_name = &local.node().name;
    match local.active().filter(|active| active != own_name) {
        Some(active) => format!(
            "not active here ({own_name}); active is {active}: use the files there, or through the virtual address\n"
        ),
        None => format!("not active here ({own_name}); no active node is known: `holdfast status` says why\n"),
    }
}
