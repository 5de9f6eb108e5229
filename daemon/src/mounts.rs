//! The mount point follows the role: the real file system where this node is active, a notice elsewhere.
//! A role always ends by aborting its FUSE connection and begins on a new one.

use super::shared::{MountKind, Shared, end};
use anyhow::bail;
use holdfast_fuse_mount::{MountError, Mounted, Options, Reach};
use holdfast_replicator::clock::{boottime_ms, unix_ms};
use holdfast_replicator::roles::Role;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a lost role waits for the agent to say that the PBX is dead.
const FENCE_MS: u64 = 5_000;
/// How often the mount path is checked. The loop turns at least every `RETRY`, so a loss is noticed within a second.
const REACH_EVERY_MS: u64 = 400;
const RETRY: Duration = Duration::from_millis(500);

/// Before anything is started: the path must be absolute, and the device there.
pub(crate) fn check_path(path: &Path) -> anyhow::Result<()> {
    if !Path::new("/dev/fuse").exists() {
        bail!("/dev/fuse does not exist; run `modprobe fuse`, or give this container the device");
    }
    if !rustix::process::geteuid().is_root() {
        bail!("mounting {} needs root; start the daemon as root", path.display());
    }
    Ok(())
}

pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut view = shared.handle.view();
    let mut lost_since = None;
    let mut checked_ms = 0;
    loop {
        if boottime_ms() >= checked_ms + REACH_EVERY_MS {
            checked_ms = boottime_ms();
            check_reach(&shared).await;
        }
        let now = view.take();
        let files = || {
            let (kind, mount) = shared.mount_state().mount.clone()?;
            mount
                .recordings()
                .filter(|_| kind == MountKind::Active(now.reign))
                .cloned()
        };
        let failover = || Some(crate::status::failover_of(&shared, now.failover.as_ref()?));
        shared.recordings.follow(&now, files, failover);
        // Each role has a mount of its own, also where two follow each other in one term.
        let (role, active) = (now.role, MountKind::Active(now.reign));
        match role {
            Role::Promoting { term } => {
                lost_since = None;
                if ensure(&shared, active).await {
                    shared.handle.mounted(now.reign, term);
                }
            }
            Role::Active { term } | Role::HandOver { term } if !has(&shared, active) => {
                shared.handle.mount_ended(term);
            }
            Role::Active { .. } | Role::Suspended { .. } | Role::HandOver { .. } => {}
            Role::Lost { term } => {
                let since = *lost_since.get_or_insert_with(boottime_ms);
                if has_active(&shared) {
                    shared.end_mount().await;
                }
                if fenced(&shared, term) || boottime_ms() >= since + FENCE_MS {
                    shared.handle.fenced(term);
                }
            }
            Role::None => {
                lost_since = None;
                ensure(&shared, MountKind::Standby).await;
            }
        }
        // Also without a change: a mount that failed is tried again.
        if let Ok(false) = tokio::time::timeout(RETRY, view.changed()).await {
            return;
        }
    }
}

/// Ends a mount to which the path no longer leads. On the active node that ends the role, because the PBX would otherwise
/// fail to open files, or write to a file system that is not replicated.
async fn check_reach(shared: &Shared) {
    let Some((kind, mount)) = shared.mount_state().mount.clone() else {
        return;
    };
    let reach = if mount.is_alive() {
        mount.reach()
    } else {
        Ok(Reach::Lost)
    };
    drop(mount);
    match reach {
        Ok(Reach::Reached { foreign }) => shared.mount_state().foreign_mounts = foreign,
        Ok(Reach::Lost) => {
            shared.mount_state().foreign_mounts.clear();
            if matches!(kind, MountKind::Active(_)) {
                shared.mount_state().mount_lost_ms = Some(boottime_ms());
            }
            shared.end_mount().await;
        }
        Err(error) => tracing::warn!(%error, "cannot check the mount path"),
    }
}

/// The PBX of the role's term is dead, or there is none.
fn fenced(shared: &Shared, term: u64) -> bool {
    !shared.needs_agent()
        || shared
            .agent_state()
            .agent
            .as_ref()
            .is_some_and(|report| report.released_term >= term)
}

/// Of whichever role.
fn has_active(shared: &Shared) -> bool {
    let state = shared.mount_state();
    let mut mount = state.mount.iter();
    mount.any(|(is, mount)| matches!(is, MountKind::Active(_)) && mount.is_alive())
}

fn has(shared: &Shared, kind: MountKind) -> bool {
    shared
        .mount_state()
        .mount
        .as_ref()
        .is_some_and(|(is, mount)| *is == kind && mount.is_alive())
}

/// Brings up the mount of this kind in place of another; false: it failed, and status says why.
async fn ensure(shared: &Arc<Shared>, kind: MountKind) -> bool {
    if has(shared, kind) {
        return true;
    }
    let begin = shared.clone();
    let begun = tokio::task::spawn_blocking(move || {
        let old = begin.mount_state().mount.take();
        if let Some((_, old)) = old {
            end(old);
        }
        mount(&begin, kind)
    });
    let outcome = match begun.await {
        Ok(outcome) => outcome,
        Err(panic) => {
            tracing::error!(%panic, "mounting panicked");
            return false;
        }
    };
    let mut state = shared.mount_state();
    let fault = match outcome {
        Ok(mounted) => {
            state.mount = Some((kind, Arc::new(mounted)));
            None
        }
        Err(error) => {
            let error = holdfast_storage::error::chain(&error);
            if state.mount_fault.as_ref().is_none_or(|(known, _)| *known != error) {
                tracing::error!(
                    error,
                    "mounting failed; this node cannot become active until it succeeds"
                );
            }
            let since = state.mount_fault.as_ref().map_or_else(unix_ms, |(_, since)| *since);
            Some((error, since))
        }
    };
    let mounted = fault.is_none();
    state.mount_fault = fault;
    drop(state);
    shared.tell_agent_facts();
    mounted
}

fn mount(shared: &Arc<Shared>, kind: MountKind) -> Result<Mounted, MountError> {
    let path = &shared.config.mount.path;
    match kind {
        MountKind::Active(reign) => {
            let options = Options {
                deadline: shared.config.mount.request_deadline,
                classes: super::classes::rules(&shared.config),
                recordings: super::recordings::rules(&shared.live.now().config.recordings),
                ..Options::default()
            };
            Mounted::active(path, Arc::new(shared.handle.of(reign)), options)
        }
        MountKind::Standby => {
            let asked = Arc::downgrade(shared);
            Mounted::standby(
                path,
                Arc::new(move || asked.upgrade().map_or_else(String::new, |shared| notice(&shared))),
            )
        }
    }
}

/// What the mount of a standby says.
fn notice(shared: &Shared) -> String {
    let here = &shared.node().name;
    match shared.active().filter(|active| active != here) {
        Some(active) => format!(
            "not active here ({here}); active is {active}: use the files there, or through the virtual address\n"
        ),
        None => format!("not active here ({here}); no active node is known: `holdfast status` says why\n"),
    }
}
