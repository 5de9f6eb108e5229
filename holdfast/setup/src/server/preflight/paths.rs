//! Checks the socket, the store, the mount point and the watchdog device.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use holdfast_config::Config;
use holdfast_config::binds::resolve_parent;
use holdfast_config::preflight::files::{can_be_directory, existing_ancestor, kind};
use holdfast_health::status::words;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::open::UNFORMATTED_ENTRIES;
use holdfast_storage::store::identity::Identity;
use rustix::fs::{StatVfsMountFlags, statfs, statvfs};

use super::Machine;

const EXT4: i64 = 0xef53;

impl Machine<'_> {
    pub(super) fn socket(&mut self) {
        let socket = &self.config.socket;
        let outcome = match fs::symlink_metadata(socket) {
            Ok(found) if found.file_type().is_socket() => Ok(()),
            Ok(found) => Err(format!(
                "expected a free path for a socket; got {socket:?}, which is {}",
                kind(&found)
            )),
            Err(_) => socket.parent().map_or(Ok(()), can_be_directory),
        };
        self.report("socket", outcome);
    }

    pub(super) fn store(&mut self) {
        let config = self.config;
        let path = &config.store.path;
        if path.starts_with(&config.mount.path) {
            return;
        }
        if let Err(message) = can_be_directory(path) {
            let is_device = fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device());
            let advice =
                "; unlike DRBD, Holdfast needs a file system, so format the device, mount it and name that directory";
            return self.report("store.path", Err(message + if is_device { advice } else { "" }));
        }
        let volume = existing_ancestor(path);
        let space = statvfs(volume).ok();
        if space
            .as_ref()
            .is_some_and(|space| space.f_flag.contains(StatVfsMountFlags::RDONLY))
        {
            let message = format!("expected a writable file system; got {volume:?}, which is mounted read-only");
            self.report("store.path", Err(message));
        }
        if !matches!(path.join("identity").try_exists(), Ok(false)) {
            if self.review.is_valid("cluster") && self.review.is_valid("node") {
                self.report("store.path", owner(config));
            }
            return;
        }
        self.report("store.path", store_file_system(volume).map(drop));
        if let Some(name) = entries(path).find(|name| !UNFORMATTED_ENTRIES.contains(&name.as_str())) {
            let message =
                format!("expected an empty directory or a Holdfast store; got {path:?}, which contains {name:?}");
            self.report("store.path", Err(message));
        }
        let needed = 2 * config.store.log_bytes;
        let free = space.map(|space| space.f_bavail * space.f_frsize);
        if let Some(free) = free.filter(|free| *free < needed && !path.join("log").exists()) {
            let (needed, free) = (words::bytes(needed), words::bytes(free));
            let message = format!("expected {needed} of free space in {volume:?}, which is twice the log; got {free}");
            self.report("store.log_mib", Err(message));
        }
    }

    pub(super) fn mount_point(&mut self) {
        if !Path::new("/dev/fuse").exists() {
            let message = "/dev/fuse does not exist; run `modprobe fuse`, or give the container that device";
            self.report("mount.path", Err(message.to_owned()));
        }
        self.report("mount.path", mount_point(&self.config.mount.path));
    }

    pub(super) fn watchdog(&mut self) {
        let Some(watchdog) = &self.config.watchdog else { return };
        let device = &watchdog.device;
        let fault = match fs::metadata(device) {
            Ok(found) if found.file_type().is_char_device() => return,
            Ok(found) => format!("is {}", kind(&found)),
            Err(_) => "does not exist; without watchdog hardware, run `modprobe softdog`".to_owned(),
        };
        self.report(
            "watchdog.device",
            Err(format!("expected a watchdog device; got {device:?}, which {fault}")),
        );
    }
}

/// Names the file system of a directory, or says why a store cannot be created on it.
pub(crate) fn store_file_system(directory: &Path) -> Result<&'static str, String> {
    let found = statfs(directory).map_err(|error| format!("cannot examine {directory:?}: {error}"))?;
    let got = match (holdfast_storage::disk::fit::unsuitable_kind(found.f_type), found.f_type) {
        (Some(name), _) => name,
        (None, EXT4) if found.f_bsize < 4096 => "ext4 with smaller blocks (use `mkfs.ext4 -b 4096`)",
        (None, EXT4) => return Ok("ext4"),
        (None, 0x5846_5342) => return Ok("XFS"),
        (None, 0x9123_683e) => return Ok("Btrfs"),
        (None, 0x2fc1_2fc1) => return Ok("ZFS"),
        (None, 0x794c_7630) => return Ok("overlayfs"),
        (None, _) => return Ok("an unknown file system"),
    };
    Err(format!(
        "expected a local XFS, or ext4 with 4 KiB blocks, at {directory:?}; got {got}"
    ))
}

/// Checks that an existing store is this node's.
fn owner(config: &Config) -> Result<(), String> {
    let path = &config.store.path;
    if fs::File::open(path.join("identity")).is_err() {
        return Ok(());
    }
    let Ok(disk) = RealDisk::open(path) else { return Ok(()) };
    let identity = Identity::read(&disk).map_err(|error| holdfast_storage::error::chain(&error))?;
    let (node, cluster) = (&config.cluster.nodes[config.this].name, &config.cluster.id);
    match identity.filter(|found| found.node != *node || found.cluster != *cluster) {
        None => Ok(()),
        Some(found) => Err(format!(
            "expected the store of node {node} in cluster {cluster}; got {path:?}, which belongs to node {} in cluster {}",
            found.node, found.cluster
        )),
    }
}

fn mount_point(path: &Path) -> Result<(), String> {
    let fault = match holdfast_fuse_mount::occupant(&resolve_parent(path)) {
        Some(holdfast_fuse_mount::Occupant::Holdfast) => return Ok(()),
        Some(holdfast_fuse_mount::Occupant::Other { source, kind }) => {
            format!("has {source} ({kind}) mounted on it; unmount that")
        }
        None => match fs::symlink_metadata(path) {
            Err(_) => return can_be_directory(path),
            Ok(found) if !found.is_dir() => format!("is {}", kind(&found)),
            Ok(_) => match entries(path).next() {
                None => return Ok(()),
                Some(name) => {
                    format!("is not empty (it contains {name:?}); move its contents away, or see docs/migrate.md")
                }
            },
        },
    };
    Err(format!(
        "expected an empty directory as the mount point; got {path:?}, which {fault}"
    ))
}

fn entries(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}
