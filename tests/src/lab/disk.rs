//! A simulated disk for one node, whose power can be cut. A cut loses the data that the kernel had not yet written. It
//! can also lose the data that the disk had accepted but had not been told to flush.
//!
//! The node's store is on an upper file system, which is mounted from an image file through a loop device. That image
//! is on a lower file system, called `ground` in the code, which simulates the disk. Data that the upper file system
//! writes to its device goes to the page cache of the lower one, and becomes durable when the device is flushed. A
//! power cut shuts the lower file system down immediately, so neither layer can write any more. Before the node may
//! start again, both are unmounted and mounted again, which replays their journals.
//!
//! All of these files are in the node's directory, so taking the lab down removes them.

use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::configure::NodeFiles;
use super::mounts;
use crate::clock::wait_for;
use crate::process::run_ok;

const LIMIT: Duration = Duration::from_secs(60);
/// The size of the lower file system. The upper one, `IMAGE_MIB`, is a little smaller, because the lower one needs
/// space for its own metadata. Both images are sparse files.
const GROUND_MIB: u64 = 1280;
const IMAGE_MIB: u64 = 1100;

/// The type of the file system that holds the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

impl FileSystem {
    fn mkfs(self) -> &'static [&'static str] {
        match self {
            Self::Ext4 => &["mkfs.ext4", "-q", "-F", "-m", "0", "-b", "4096"],
            Self::Xfs => &["mkfs.xfs", "-q"],
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "XFS",
        }
    }
}

/// What a power cut does to the data that the disk had accepted but had not been told to flush.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cache {
    /// All of the data survives, as on a disk with power-loss protection.
    Kept,
    Lost,
    /// Random parts of the data survive, regardless of the order in which they were written.
    Torn,
}

impl Cache {
    pub const ALL: [Self; 3] = [Self::Kept, Self::Lost, Self::Torn];

    pub fn name(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Lost => "lost",
            Self::Torn => "torn",
        }
    }
}

/// A handle to a node's simulated disk. The disk itself may not exist.
#[derive(Debug, Clone)]
pub struct Disk {
    dir: PathBuf,
}

impl Disk {
    pub fn of(files: &NodeFiles) -> Self {
        Self { dir: files.dir.clone() }
    }

    fn point(&self) -> PathBuf {
        self.dir.join("disk")
    }
    fn ground(&self) -> PathBuf {
        self.dir.join("ground")
    }
    fn ground_image(&self) -> PathBuf {
        self.dir.join("ground.img")
    }
    fn image(&self) -> PathBuf {
        self.ground().join("disk.img")
    }

    /// Creates both file systems, unless an earlier lab kept them, and mounts them.
    pub fn make(&self, kind: FileSystem) -> Result<()> {
        for point in [self.point(), self.ground()] {
            fs::create_dir_all(&point).with_context(|| format!("creating {}", point.display()))?;
        }
        let fresh = !self.ground_image().exists();
        if fresh {
            make_image(&self.ground_image(), GROUND_MIB, FileSystem::Xfs)?;
        }
        mount(&self.ground_image(), &self.ground())?;
        if fresh {
            make_image(&self.image(), IMAGE_MIB, kind)?;
        }
        mount(&self.image(), &self.point())
    }

    /// Cuts the power. Nothing more reaches the disk, and `cache` determines how much of the unflushed data survives.
    /// Processes that use the disk get errors. The caller must kill them and then call `restore`.
    pub fn cut(&self, cache: Cache, random: &mut StdRng) -> Result<()> {
        if cache == Cache::Torn {
            self.write_back_some(random)?;
        }
        shut_down(&self.ground(), cache)
    }

    /// Writes back randomly chosen parts of the unflushed data, and waits for those writes.
    fn write_back_some(&self, random: &mut StdRng) -> Result<()> {
        let piece: i64 = [16 << 10, 128 << 10, 1 << 20][random.random_range(0..3)];
        let image = File::open(self.image()).with_context(|| format!("opening {}", self.image().display()))?;
        let length = i64::try_from(image.metadata().context("reading the image's size")?.len())?;
        let range = |offset: i64, length: i64, flags| {
            // SAFETY: `image` keeps the descriptor open, and the call touches no memory of this process.
            let done = unsafe { libc::sync_file_range(image.as_raw_fd(), offset, length, flags) };
            ensure!(done == 0, "writing back: {}", std::io::Error::last_os_error());
            Ok(())
        };
        let mut at = 0;
        while at < length {
            if random.random_bool(0.5) {
                range(at, piece, libc::SYNC_FILE_RANGE_WRITE)?;
            }
            at += piece;
        }
        range(0, 0, libc::SYNC_FILE_RANGE_WAIT_BEFORE)
    }

    /// Restores the power by mounting both layers again. Only durable data remains. The node's processes must have
    /// exited. The successful unmounts prove that nothing of either layer is left in memory.
    pub fn restore(&self) -> Result<()> {
        unmount(&self.point())?;
        unmount(&self.ground())?;
        mount(&self.ground_image(), &self.ground())?;
        mount(&self.image(), &self.point())
    }
}

fn make_image(image: &Path, mib: u64, kind: FileSystem) -> Result<()> {
    File::create(image)
        .and_then(|file| file.set_len(mib << 20))
        .with_context(|| format!("creating {}", image.display()))?;
    let [program, options @ ..] = kind.mkfs() else {
        unreachable!("each begins with a program")
    };
    run_ok(Command::new(program).args(options).arg(image), LIMIT).map(drop)
}

/// Mounts an image through a loop device. Unmounting releases the loop device automatically.
fn mount(image: &Path, point: &Path) -> Result<()> {
    run_ok(Command::new("mount").args(["-o", "loop"]).arg(image).arg(point), LIMIT)?;
    fs::set_permissions(point, Permissions::from_mode(0o755))
        .with_context(|| format!("changing the mode of {}", point.display()))
}

/// Unmounts `point`, with retries. Killed processes or the upper layer's loop device may keep it busy for a moment.
fn unmount(point: &Path) -> Result<()> {
    wait_for(&format!("{} to be released", point.display()), LIMIT, || {
        // `below` also lists mounts inside the directory. Only a mount at `point` itself counts here.
        if mounts::below(point)?.iter().any(|below| below == point) {
            run_ok(Command::new("umount").arg(point), LIMIT)?;
        }
        Ok(Some(()))
    })
}

/// Shuts the file system down immediately with XFS_IOC_GOINGDOWN. With `Cache::Kept`, its cache is written first;
/// otherwise the cache is dropped.
fn shut_down(point: &Path, cache: Cache) -> Result<()> {
    const GOING_DOWN: libc::Ioctl = 0x8004_587d_u32 as libc::Ioctl;
    const AFTER_A_SYNC: u32 = 0;
    const WITHOUT_ITS_LOG: u32 = 2;
    let how = match cache {
        Cache::Kept => AFTER_A_SYNC,
        Cache::Lost | Cache::Torn => WITHOUT_ITS_LOG,
    };
    let root = File::open(point).with_context(|| format!("opening {}", point.display()))?;
    // SAFETY: the ioctl reads one u32 through the pointer, and `how` outlives the call.
    let done = unsafe { libc::ioctl(root.as_raw_fd(), GOING_DOWN, &raw const how) };
    ensure!(
        done == 0,
        "cutting {}: {}",
        point.display(),
        std::io::Error::last_os_error()
    );
    Ok(())
}
