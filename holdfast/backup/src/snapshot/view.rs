//! A mounted snapshot, and the conditions under which it has to end. A snapshot ends rather than take space or time
//! that the live file system needs.

use super::directories;
use super::registry::Entry;
use holdfast_cluster::node::local::LocalNode;
use holdfast_config::Config;
use holdfast_fuse_mount::{MountError, Mounted, Reach};
use holdfast_health::status::words;
use holdfast_replicator::Corrupt;
use holdfast_replicator::node::role::Role;
use holdfast_replicator::write::space::headroom;
use holdfast_storage::disk::Space;
use holdfast_storage::error::chain;
use holdfast_storage::snapshot::{End, RealSnapshot};
use holdfast_storage::types::LogIndex;
use holdfast_system::clock::{boottime_ms, unix_ms};
use holdfast_system::escape;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tonic::Status;

const POLL_EVERY: Duration = Duration::from_millis(100);
/// How often the snapshot checks that it is still mounted. Reading the mount table is slow on a machine with many
/// containers.
const REACH_EVERY_MS: u64 = 1000;
/// The smallest margin of free space above the store's reserve. A snapshot ends when less than the margin is left, so
/// that it does not take space that the PBX needs.
const MARGIN_BYTES_MIN: u64 = 64 << 20;
/// The limit on unapplied changes while a snapshot delays the apply thread. It is half of the amount at which the
/// active node makes writes wait.
const PENDING_BYTES_MAX: u64 = 32 << 20;
/// A delay of the apply thread that is shorter than this never ends a snapshot.
const DELAY_MS_MIN: u64 = 1000;

/// The directory of a snapshot's preserved data. It must exist before the snapshot does.
pub(super) struct Preserved(PathBuf);

impl Preserved {
    pub(super) async fn create(local: &Arc<LocalNode>, id: u64) -> Result<Self, Status> {
        let local = local.clone();
        blocking(move || {
            let space = local.handle.store().space().map_err(|error| chain(&error))?;
            let kept = kept_free(&local).max(local.handle.log_bytes() + floor(&local.config, space));
            if space.above(kept) == 0 || is_below_floor(&local.config, local.handle.log_bytes(), space) {
                return Err(format!(
                    "the store's volume has {} and {} free, and a snapshot needs more than {} and spare inodes; free \
                     some space, or use another node",
                    words::bytes(space.free),
                    words::count(space.free_files, "inode"),
                    words::bytes(kept)
                ));
            }
            directories::create_preserved(&local.config, id).map(Self)
        })
        .await
    }

    pub(super) async fn remove(self) {
        let _ = spawn_blocking(move || directories::remove_preserved(&self.0)).await;
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, Status> {
    holdfast_cluster::node::sync::blocking(work)
        .await?
        .map_err(Status::failed_precondition)
}

fn kept_free(local: &LocalNode) -> u64 {
    let reserve = local.handle.log_bytes();
    reserve + (reserve / 4).max(MARGIN_BYTES_MIN)
}

fn floor(config: &Config, space: Space) -> u64 {
    holdfast_cluster::node::local::floors(config)
        .fitted(space.total)
        .snapshots_bytes
}

/// Returns true if the free space is below the floor for snapshots. A snapshot takes space only on its own node, so the
/// other nodes' space does not matter.
fn is_below_floor(config: &Config, reserve: u64, space: Space) -> bool {
    headroom(space, reserve) < floor(config, space)
}

pub(super) struct View {
    snapshot: Arc<RealSnapshot>,
    mount: Mounted,
    path: PathBuf,
}

impl View {
    /// Mounts the snapshot and publishes it in `entry`.
    pub(super) async fn mount(local: &LocalNode, entry: &Entry, snapshot: Arc<RealSnapshot>) -> Result<Self, Status> {
        snapshot.keep_free(kept_free(local));
        let (config, handle, name) = (local.config.clone(), local.handle.clone(), entry.name.clone());
        let repair = Box::new(move |ino, offset, len| {
            let (done, repaired) = std::sync::mpsc::channel::<()>();
            let then = Box::new(move || drop(done));
            if handle.repair_read(Corrupt { ino, offset, len, then }).is_ok() {
                let _ = repaired.recv();
            }
        });
        let view = blocking(move || {
            let path = directories::create_mount_point(&config, &name)?;
            let mount = holdfast_fuse_mount::snapshot::mount(&path, snapshot.clone(), repair);
            let mount = mount.inspect_err(|_| directories::remove_mount_point(&path));
            let mount = mount.map_err(|error| chain(&error))?;
            Ok(Self { snapshot, mount, path })
        });
        let view = view.await?;
        let index = view.snapshot.index().0;
        entry.state.send_modify(|state| {
            (state.index, state.created_unix_ms) = (index, unix_ms());
            state.path = view.path.display().to_string();
        });
        tracing::info!(name = entry.name, index, "took a snapshot");
        Ok(view)
    }

    /// Waits until the snapshot has ended, and returns the reason. The future may be cancelled.
    pub(super) async fn watch(&self, local: &LocalNode, snapshots: &super::Registry, entry: &Entry) -> String {
        let (mut delay, mut next_reach_ms) = (Delay::default(), 0);
        loop {
            self.check_space(local).await;
            let now_ms = boottime_ms();
            if now_ms >= next_reach_ms {
                next_reach_ms = now_ms + REACH_EVERY_MS;
                // A check that fails does not end the snapshot, because the next one may succeed.
                let _ = self.check_mount();
            }
            let held_bytes = self.snapshot.held_bytes();
            entry.state.send_modify(|state| state.held_bytes = held_bytes);
            let held_by_all = snapshots.list().iter().map(|snapshot| snapshot.held_bytes).sum();
            if is_harmful(
                local,
                delay.observe(now_ms, local.handle.store().applied(), held_by_all),
            ) {
                let why = "copying the old content of a large file would have delayed the PBX or the replication";
                self.snapshot.end(End::Requested(why.into()));
            }
            if let Some(why) = self.ended() {
                return why;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    fn check_mount(&self) -> Result<(), MountError> {
        if !self.mount.is_alive() || matches!(self.mount.reach()?, Reach::Lost) {
            self.snapshot.end(End::Requested("another program unmounted it".into()));
        }
        Ok(())
    }

    async fn check_space(&self, local: &LocalNode) {
        let (snapshot, config, handle) = (self.snapshot.clone(), local.config.clone(), local.handle.clone());
        let check = move || {
            snapshot.check_space();
            let space = handle.store().space();
            if space.is_ok_and(|space| is_below_floor(&config, handle.log_bytes(), space)) {
                snapshot.end(End::NoSpace);
            }
        };
        let _ = spawn_blocking(check).await;
    }

    /// Returns why the snapshot has ended, or `None` if it is intact now. This is the last check, so a mount that
    /// cannot be checked does not count as intact.
    pub(super) fn check(&self) -> Option<String> {
        if let Err(error) = self.check_mount() {
            let why = format!("its mount could not be checked ({})", chain(&error));
            self.snapshot.end(End::Requested(why));
        }
        self.ended()
    }

    fn ended(&self) -> Option<String> {
        self.snapshot.ended().map(|why| escape::printable(&why.to_string()))
    }

    /// Fails all readers, including those with open files, and removes the mount point.
    pub(super) async fn unmount(self) {
        self.snapshot.end(End::Requested("it was deleted".into()));
        let unmount = move || {
            drop(self.mount);
            directories::remove_mount_point(&self.path);
        };
        let _ = spawn_blocking(unmount).await;
    }
}

/// Measures how long one batch of the apply thread has been copying data for snapshots.
#[derive(Default)]
struct Delay {
    applied: LogIndex,
    held_bytes: u64,
    since_ms: Option<u64>,
}

impl Delay {
    /// Returns how many milliseconds the current batch has been copying, or 0 if it has copied nothing since the
    /// previous call.
    fn observe(&mut self, now_ms: u64, applied: LogIndex, held_bytes: u64) -> u64 {
        let has_copied = held_bytes > std::mem::replace(&mut self.held_bytes, held_bytes);
        if applied != std::mem::replace(&mut self.applied, applied) {
            self.since_ms = None;
        } else if has_copied {
            return now_ms - *self.since_ms.get_or_insert(now_ms);
        }
        0
    }
}

fn is_harmful(local: &LocalNode, delay_ms: u64) -> bool {
    if delay_ms < DELAY_MS_MIN {
        return false;
    }
    let view = local.view();
    // A node whose log is full of unapplied entries no longer counts for the quorum.
    let fills_the_log = view.unapplied.bytes > local.handle.log_bytes() / 4;
    match view.role {
        Role::None if view.leader != Some(local.id().0) => fills_the_log,
        Role::Active { .. } => {
            // At three times `disk_stall`, the node would report a stalled disk and hand the role over.
            let looks_stalled = Duration::from_millis(delay_ms) > 2 * local.config.timers.disk_stall;
            fills_the_log || looks_stalled || local.handle.store().overlay.pending_bytes() > PENDING_BYTES_MAX
        }
        // The active role is changing, and that change waits for the apply thread.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copying_within_one_batch_counts_as_a_delay() {
        let mut delay = Delay::default();
        let mut at = |now_ms, applied, held_bytes| delay.observe(now_ms, LogIndex(applied), held_bytes);
        assert_eq!([at(0, 5, 0), at(5000, 5, 0)], [0, 0], "the node is idle");
        assert_eq!([at(5100, 5, 10), at(5200, 5, 20), at(7000, 5, 30)], [0, 100, 1900]);
        assert_eq!([at(7100, 6, 40), at(7200, 7, 50), at(7300, 7, 60)], [0, 0, 0]);
    }
}
