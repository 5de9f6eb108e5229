//! The root file system that the guests share. Each guest writes to a copy-on-write file of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use holdfast_tests::machines::{build_package, extend_image};
use holdfast_tests::process::run_ok;

#[derive(Clone)]
pub(crate) struct Image {
    pub kernel: PathBuf,
    pub root: PathBuf,
    /// The library that is compiled from `slow-flush.c`.
    pub slow_flush: PathBuf,
}

/// Runs in a mount namespace of its own, so that its mount ends with it.
const ASSEMBLE: &str = r#"
    system=$1 kernel=$2 program=$3 directory=$4
    cc -shared -fPIC -O2 -o "$directory/slow-flush.so" src/bin/holdfast-compare/slow-flush.c
    mkfs.ext4 -q -d "$system" "$directory/root.img" 3G
    mkdir "$directory/mnt"
    mount -o loop "$directory/root.img" "$directory/mnt"
    files=$directory/mnt/opt/compare
    cp --recursive src/bin/holdfast-compare/guest "$files"
    cp --recursive "$kernel.modules/lib/modules" "$directory/mnt/lib"
    mv "$directory/holdfast.deb" "$files"
    strip -o "$files/holdfast-compare" "$program"
    chroot "$directory/mnt" /opt/compare/install.sh
    umount "$directory/mnt""#;

impl Image {
    /// The current directory must be that of this package.
    pub(crate) fn build(kernel: &Path, directory: &Path) -> Result<Self> {
        let system = extend_image("compare", include_str!("add-contenders.sh"))?;
        build_package(&directory.join("holdfast.deb"))?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", ASSEMBLE, "sh"]);
        command.args([&system, kernel, &std::env::current_exe()?, directory]);
        run_ok(&mut command, Duration::from_secs(900))?;
        Ok(Self {
            kernel: kernel.to_owned(),
            root: directory.join("root.img"),
            slow_flush: directory.join("slow-flush.so"),
        })
    }
}
