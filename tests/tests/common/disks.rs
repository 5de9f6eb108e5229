//! A separate disk for each node. The disks are loop devices over image files, so a test can freeze them, copy them at
//! any moment or fill them.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use holdfast_tests::clock::{Deadline, pause};
use holdfast_tests::lab::LabOptions;
use holdfast_tests::lab::names::NODES;
use holdfast_tests::process::{self, is_orphaned, run_ok};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);

/// Runs a command and returns its output. Panics if the command fails.
pub(crate) fn command(words: &[&str]) -> String {
    run_ok(Command::new(words[0]).args(&words[1..]), LIMIT).unwrap_or_else(|error| panic!("{error:#}"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path that a test has chosen")
}

/// A mounted file system in a sparse image file. Dropping it unmounts it. Declare it before the lab, because it must
/// outlive the lab.
pub(crate) struct Disk {
    image: PathBuf,
    point: PathBuf,
    sector_bytes: u32,
}

impl Disk {
    pub(crate) fn make(image: PathBuf, point: PathBuf, mib: u64, mkfs: &[&str]) -> Self {
        fs::File::create(&image)
            .and_then(|file| file.set_len(mib << 20))
            .unwrap();
        fs::create_dir_all(&point).unwrap();
        command(&[mkfs, &[text(&image)]].concat());
        let disk = Self {
            image,
            point,
            sector_bytes: 512,
        };
        disk.mount();
        disk
    }

    pub(crate) fn point(&self) -> &Path {
        &self.point
    }

    pub(crate) fn image(&self) -> &Path {
        &self.image
    }

    pub(crate) fn mount(&self) {
        let sector = format!("--sector-size={}", self.sector_bytes);
        let device = command(&["losetup", "--find", "--show", &sector, text(&self.image)]);
        let mounted = run_ok(Command::new("mount").arg(device.trim()).arg(&self.point), LIMIT);
        // The kernel defers this until the file system is unmounted.
        command(&["losetup", "--detach", device.trim()]);
        mounted.unwrap();
    }

    /// Mounts the disk again as a device with sectors of this size.
    pub(crate) fn set_sector_bytes(&mut self, sector_bytes: u32) {
        self.sector_bytes = sector_bytes;
        self.swap(self.image.clone());
    }

    /// Unmounts the disk and returns whether that succeeded. Retries for ten seconds, because a killed daemon may keep
    /// the disk busy for a moment.
    pub(crate) fn unmount(&self) -> bool {
        let deadline = Deadline::after(Duration::from_secs(10));
        loop {
            if run_ok(Command::new("umount").arg(&self.point), LIMIT).is_ok() {
                return true;
            }
            if deadline.passed() {
                return false;
            }
            pause(Duration::from_millis(100));
        }
    }

    /// Unmounts the current image and mounts `image` instead.
    pub(crate) fn swap(&mut self, image: PathBuf) {
        assert!(self.unmount(), "{} is still in use", self.point.display());
        self.image = image;
        self.mount();
    }

    /// Blocks all writes and syncs on this disk until the returned guard is dropped.
    pub(crate) fn freeze(&self) -> Frozen {
        self.freezer().freeze()
    }

    pub(crate) fn freezer(&self) -> Freezer {
        Freezer(self.point.clone())
    }

    /// Makes every access to this disk fail with an I/O error until the disk is mounted again.
    pub(crate) fn fail(&self) {
        /// EXT4_IOC_SHUTDOWN. With `NO_FLUSH`, it stops the file system at once and writes nothing more.
        const SHUTDOWN: libc::Ioctl = 0x8004_587d_u32 as libc::Ioctl;
        const NO_FLUSH: u32 = 2;
        tell(&self.point, SHUTDOWN, NO_FLUSH).unwrap();
    }
}

/// The ioctls FIFREEZE and FITHAW. Running `fsfreeze` instead could deadlock: a child process closes its copies of the
/// test's open files at `exec`, and if that `close` waits for the frozen disks, the child never thaws them.
const FREEZE: libc::Ioctl = 0xc004_5877_u32 as libc::Ioctl;
const THAW: libc::Ioctl = 0xc004_5878_u32 as libc::Ioctl;

/// Sends an ioctl to the file system that is mounted at `point`.
fn tell(point: &Path, request: libc::Ioctl, mut argument: u32) -> io::Result<()> {
    let root = fs::File::open(point)?;
    // SAFETY: the ioctls in this module access at most one u32 through the pointer, and `argument` outlives the call.
    match unsafe { libc::ioctl(root.as_raw_fd(), request, &raw mut argument) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A handle with which another thread can freeze a disk.
pub(crate) struct Freezer(PathBuf);

impl Freezer {
    pub(crate) fn freeze(&self) -> Frozen {
        tell(&self.0, FREEZE, 0).unwrap();
        Frozen(self.0.clone())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if !self.unmount() {
            eprintln!("{} is still in use; detaching it", self.point.display());
            drop(Command::new("umount").arg("-l").arg(&self.point).status());
        }
    }
}

/// Keeps a disk frozen until it is dropped. Declare it after the lab, so that it is dropped first: a daemon that waits
/// for a frozen disk cannot be killed.
pub(crate) struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(error) = tell(&self.0, THAW, 0) {
            eprintln!("thawing {}: {error}", self.0.display());
        }
    }
}

/// A disk for each node's store.
pub(crate) struct Disks {
    // Fields are dropped in this order, so the disks are unmounted before their directory is removed.
    pub(crate) of_nodes: Vec<Disk>,
    directory: TempDir,
}

impl Disks {
    /// Creates ext4 disks of these sizes in MiB for n1, n2 and n3.
    pub(crate) fn ext4(mib: [u64; 3]) -> Self {
        let directory = directory();
        let of_nodes = in_directory(directory.path(), directory.path(), mib);
        Self { of_nodes, directory }
    }

    /// Creates three ext4 disks that each have `mib` MiB and only `inodes` inodes.
    pub(crate) fn of_few_inodes(mib: u64, inodes: u64) -> Self {
        let directory = directory();
        let mkfs = [
            "mkfs.ext4",
            "-q",
            "-F",
            "-m",
            "0",
            "-b",
            "4096",
            "-N",
            &inodes.to_string(),
        ];
        let make = |node: &str| {
            Disk::make(
                directory.path().join(format!("{node}.img")),
                directory.path().join(node),
                mib,
                &mkfs,
            )
        };
        let of_nodes = NODES.into_iter().map(make).collect();
        Self { of_nodes, directory }
    }

    pub(crate) fn of(&self, node: &str) -> &Disk {
        let at = NODES.iter().position(|name| *name == node).expect("a node of the lab");
        &self.of_nodes[at]
    }

    /// Unmounts and mounts a node's disk, as if a loose cable had been plugged in again.
    pub(crate) fn again(&mut self, node: &str) {
        let at = NODES.iter().position(|name| *name == node).expect("a node of the lab");
        let image = self.of_nodes[at].image().to_owned();
        self.of_nodes[at].swap(image);
    }

    /// Returns the options for a lab whose stores are on these disks.
    pub(crate) fn options(&self) -> LabOptions {
        let store = self.directory.path().join("{node}/store");
        LabOptions::default().set("store.path", text(&store))
    }
}

const DIRECTORIES: &str = "/var/tmp";
const PREFIX: &str = "holdfast-disks-";

pub(crate) fn directory() -> TempDir {
    sweep();
    let directory = tempfile::Builder::new().prefix(PREFIX).tempdir_in(DIRECTORIES).unwrap();
    fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
    process::own(directory.path()).unwrap();
    directory
}

/// Removes the disks that crashed tests have left behind. A disk that is still frozen prevents killing its daemon.
pub(crate) fn sweep() {
    let Ok(entries) = fs::read_dir(DIRECTORIES) else { return };
    let left = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    for directory in left
        .map(|entry| entry.path())
        .filter(|directory| is_orphaned(directory))
    {
        for point in NODES.map(|node| directory.join(node)) {
            for words in [["fsfreeze", "--unfreeze"], ["umount", "--lazy"]] {
                let mut command = Command::new(words[0]);
                // Errors are ignored, because the disk may be neither frozen nor mounted.
                drop(command.arg(words[1]).arg(&point).stderr(Stdio::null()).status());
            }
        }
        drop(fs::remove_dir_all(&directory));
    }
}

/// Creates an ext4 image for each node in `images`, and mounts it at `directory/NODE`.
pub(crate) fn in_directory(directory: &Path, images: &Path, mib: [u64; 3]) -> Vec<Disk> {
    let make = |(node, mib): (&str, u64)| {
        let image = images.join(format!("{node}.img"));
        Disk::make(
            image,
            directory.join(node),
            mib,
            &["mkfs.ext4", "-q", "-F", "-m", "0", "-b", "4096"],
        )
    };
    NODES.into_iter().zip(mib).map(make).collect()
}
