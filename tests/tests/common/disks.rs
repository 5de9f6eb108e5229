//! Disks of the nodes' own: loop devices over image files, which can be frozen, copied at any moment, or full.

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

/// A command that must succeed.
pub(crate) fn command(words: &[&str]) -> String {
    run_ok(Command::new(words[0]).args(&words[1..]), LIMIT).unwrap_or_else(|error| panic!("{error:#}"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path that a test has chosen")
}

/// A file system in a sparse file, mounted; unmounted at its end. Declare it before the lab: it must outlive it.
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

    /// Daemons that were killed may hold it for a moment longer.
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

    /// Puts another image in this one's place.
    pub(crate) fn swap(&mut self, image: PathBuf) {
        assert!(self.unmount(), "{} is still in use", self.point.display());
        self.image = image;
        self.mount();
    }

    /// Holds all writing to this disk, syncs included, until the guard ends.
    pub(crate) fn freeze(&self) -> Frozen {
        self.freezer().freeze()
    }

    pub(crate) fn freezer(&self) -> Freezer {
        Freezer(self.point.clone())
    }

    /// From now on every access to this disk is an I/O error, until it is mounted again.
    pub(crate) fn fail(&self) {
        /// EXT4_IOC_SHUTDOWN: at once, without writing anything more.
        const SHUTDOWN: libc::Ioctl = 0x8004_587d_u32 as libc::Ioctl;
        const NO_FLUSH: u32 = 2;
        tell(&self.point, SHUTDOWN, NO_FLUSH).unwrap();
    }
}

/// FIFREEZE and FITHAW. Not by `fsfreeze`: a child closes its copies of the test's open files when it starts, and where closing
/// waits for the frozen disks it would never come to thaw them.
const FREEZE: libc::Ioctl = 0xc004_5877_u32 as libc::Ioctl;
const THAW: libc::Ioctl = 0xc004_5878_u32 as libc::Ioctl;

/// A request to the file system that is mounted there.
fn tell(point: &Path, request: libc::Ioctl, mut argument: u32) -> io::Result<()> {
    let root = fs::File::open(point)?;
    // SAFETY: this file's requests use at most one u32 behind the pointer, which lives as long as the call.
    match unsafe { libc::ioctl(root.as_raw_fd(), request, &raw mut argument) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Can freeze a disk from another thread.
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

/// Declare it after the lab: a daemon that waits for a frozen disk can't be killed.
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
    // In this order: what is mounted goes before the folder in which it lies.
    pub(crate) of_nodes: Vec<Disk>,
    folder: TempDir,
}

impl Disks {
    /// Of these sizes in MiB, for n1, n2 and n3.
    pub(crate) fn ext4(mib: [u64; 3]) -> Self {
        let folder = folder();
        let of_nodes = in_folder(folder.path(), folder.path(), mib);
        Self { of_nodes, folder }
    }

    /// All with room for so many files.
    pub(crate) fn of_few_inodes(mib: u64, inodes: u64) -> Self {
        let folder = folder();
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
                folder.path().join(format!("{node}.img")),
                folder.path().join(node),
                mib,
                &mkfs,
            )
        };
        let of_nodes = NODES.into_iter().map(make).collect();
        Self { of_nodes, folder }
    }

    pub(crate) fn of(&self, node: &str) -> &Disk {
        let at = NODES.iter().position(|name| *name == node).expect("a node of the lab");
        &self.of_nodes[at]
    }

    /// Mounts a node's disk again, as after a loose cable.
    pub(crate) fn again(&mut self, node: &str) {
        let at = NODES.iter().position(|name| *name == node).expect("a node of the lab");
        let image = self.of_nodes[at].image().to_owned();
        self.of_nodes[at].swap(image);
    }

    /// Options of a lab whose stores lie on these disks.
    pub(crate) fn options(&self) -> LabOptions {
        let store = self.folder.path().join("{node}/store");
        LabOptions::default().set("store.path", text(&store))
    }
}

const FOLDERS: &str = "/var/tmp";
const PREFIX: &str = "holdfast-disks-";

pub(crate) fn folder() -> TempDir {
    sweep();
    let folder = tempfile::Builder::new().prefix(PREFIX).tempdir_in(FOLDERS).unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    process::own(folder.path()).unwrap();
    folder
}

/// Removes the disks of tests that died. One that is frozen keeps a daemon from being killed.
fn sweep() {
    let Ok(entries) = fs::read_dir(FOLDERS) else { return };
    let left = entries
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    for folder in left.map(|entry| entry.path()).filter(|folder| is_orphaned(folder)) {
        for point in NODES.map(|node| folder.join(node)) {
            for words in [["fsfreeze", "--unfreeze"], ["umount", "--lazy"]] {
                let mut command = Command::new(words[0]);
                // It may be neither frozen nor mounted.
                drop(command.arg(words[1]).arg(&point).stderr(Stdio::null()).status());
            }
        }
        drop(fs::remove_dir_all(&folder));
    }
}

/// Disks mounted at FOLDER/NODE over images in another folder.
pub(crate) fn in_folder(folder: &Path, images: &Path, mib: [u64; 3]) -> Vec<Disk> {
    let make = |(node, mib): (&str, u64)| {
        let image = images.join(format!("{node}.img"));
        Disk::make(
            image,
            folder.join(node),
            mib,
            &["mkfs.ext4", "-q", "-F", "-m", "0", "-b", "4096"],
        )
    };
    NODES.into_iter().zip(mib).map(make).collect()
}
