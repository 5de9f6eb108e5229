//! The two directories of a snapshot: its mount point, near the socket, and a directory in the store that preserves the
//! old content of data that changes after the snapshot.

use holdfast_cluster::node::background;
use holdfast_cluster::node::local::LocalNode;
use holdfast_config::{Config, defaults};
use holdfast_system::escape;
use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PRESERVED: &str = "preserved";
const SEARCH_BY_OTHERS: u32 = 0o001;

/// Returns the directory of a snapshot's preserved data, relative to the store.
pub(super) fn preserved(id: u64) -> String {
    format!("{PRESERVED}/{id:016x}")
}

/// Returns the directory of the mount points. Daemons whose sockets share a directory each get their own.
fn mount_points(socket: &Path) -> PathBuf {
    if socket.file_name() == Path::new(defaults::SOCKET).file_name() {
        return socket.with_file_name("snapshots");
    }
    let mut path = socket.as_os_str().to_owned();
    path.push(".snapshots");
    path.into()
}

/// Returns the mode for the directory of the mount points. If a directory above the live mount keeps other users out,
/// the snapshots must keep them out too.
fn mode_of_mount_points(config: &Config) -> u32 {
    let is_open =
        |path: &Path| fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & SEARCH_BY_OTHERS != 0);
    let parent = config.mount.path.parent().and_then(|parent| parent.canonicalize().ok());
    match parent.is_some_and(|parent| parent.ancestors().all(is_open)) {
        true => 0o755,
        false => 0o700,
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> String {
    move |error| format!("cannot create {}: {error}", escape::path(path))
}

/// Creates the mount point, and returns its path without symbolic links.
#[expect(clippy::disallowed_methods, reason = "it is in root's store or runtime directory")]
pub(super) fn create_mount_point(config: &Config, name: &str) -> Result<PathBuf, String> {
    let parent = mount_points(&config.socket);
    let create_parent = || {
        fs::create_dir_all(&parent)?;
        fs::set_permissions(&parent, Permissions::from_mode(mode_of_mount_points(config)))?;
        parent.canonicalize()
    };
    let path = create_parent().map_err(failed(&parent))?.join(name);
    remove_mount_point(&path);
    DirBuilder::new().mode(0o000).create(&path).map_err(failed(&path))?;
    Ok(path)
}

#[expect(clippy::disallowed_methods, reason = "it is in root's store or runtime directory")]
pub(super) fn create_preserved(config: &Config, id: u64) -> Result<PathBuf, String> {
    let path = config.store.path.join(preserved(id));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
    created.map_err(failed(&path))?;
    Ok(path)
}

/// Unmounts and removes a mount point. A reader must get an error, and not an empty directory that it would mistake for
/// the file system.
#[expect(clippy::disallowed_methods, reason = "it is in root's store or runtime directory")]
pub(super) fn remove_mount_point(path: &Path) {
    let unmounted = holdfast_fuse_mount::snapshot::unmount_stale(path).map_err(io::Error::other);
    report(path, unmounted.and_then(|()| fs::remove_dir(path)));
}

#[expect(clippy::disallowed_methods, reason = "it is in root's store or runtime directory")]
pub(super) fn remove_preserved(path: &Path) {
    let mut removed = fs::remove_dir_all(path);
    // The apply thread may have created one more file before it noticed that the snapshot had ended.
    if removed.is_err() {
        removed = fs::remove_dir_all(path);
    }
    report(path, removed);
}

fn report(path: &Path, removed: io::Result<()>) {
    if let Some(error) = removed.err().filter(|error| error.kind() != ErrorKind::NotFound) {
        tracing::warn!(path = escape::path(path), %error, "cannot remove a directory of a snapshot");
    }
}

/// Removes the snapshot directories that a crashed daemon has left behind. Call this before the first snapshot is
/// taken.
pub async fn remove_leftovers(local: &Arc<LocalNode>) {
    let config = local.config.clone();
    let remove = move || {
        let entries = |parent: PathBuf| -> Vec<PathBuf> {
            let entries = parent.canonicalize().and_then(fs::read_dir).into_iter().flatten();
            entries.flatten().map(|entry| entry.path()).collect()
        };
        for path in entries(mount_points(&config.socket)) {
            remove_mount_point(&path);
        }
        let data = entries(config.store.path.join(PRESERVED));
        if !data.is_empty() {
            // There may be a million files, and the start of the node must not wait for their removal.
            let _ = background::spawn("hf-snapshots", move || {
                data.iter().for_each(|path| remove_preserved(path));
            });
        }
    };
    let _ = tokio::task::spawn_blocking(remove).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_sockets_in_one_directory_have_different_mount_points() {
        let of = |socket| mount_points(Path::new(socket));
        assert_eq!(of(defaults::SOCKET), Path::new("/run/holdfast/snapshots"));
        assert_eq!(of("/run/n1.sock"), Path::new("/run/n1.sock.snapshots"));
    }
}
