//! Minimal root file systems. Each image is built once and shared by the machines of all tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::process::run_ok;

const SHARED: &str = "/var/cache/holdfast";
const PACKAGES: &str = "systemd,systemd-sysv,dbus,iproute2,procps,fuse3,libstdc++6";
const LIMIT: Duration = Duration::from_secs(15 * 60);

/// Returns the directory of the base image, and builds the image if necessary. The directory serves as the lower layer
/// of overlay mounts and must never be written to.
pub(super) fn prepare() -> Result<PathBuf> {
    let suite = suite()?;
    let image = Path::new(SHARED).join(format!("machine-{suite}"));
    if image.exists() {
        return Ok(image);
    }
    fs::create_dir_all(SHARED)?;
    let fresh = tempfile::Builder::new().prefix("machine-new-").tempdir_in(SHARED)?;
    let root = fresh.path().join("root");
    eprintln!(
        "creating a system image (debootstrap {suite}); it is kept in {}",
        image.display()
    );
    let mut command = Command::new("debootstrap");
    command.args(["--variant=minbase", &format!("--include={PACKAGES}"), &suite]);
    run_ok(command.arg(&root), LIMIT).context("is the package debootstrap installed (`make setup`)?")?;
    publish(&root, image)
}

/// Another test may be building the image too. The first one to finish renames its copy to the final name.
fn publish(root: &Path, image: PathBuf) -> Result<PathBuf> {
    match fs::rename(root, &image) {
        Err(error) if !image.exists() => Err(error).context("renaming the system image"),
        _ => Ok(image),
    }
}

/// Returns the codename of the host's distribution, unless `HOLDFAST_SUITE` names another.
pub fn suite() -> Result<String> {
    if let Some(suite) = std::env::var("HOLDFAST_SUITE").ok().filter(|it| !it.is_empty()) {
        return Ok(suite);
    }
    let release = fs::read_to_string("/etc/os-release").context("reading /etc/os-release")?;
    let name = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    Ok(name
        .context("/etc/os-release names no VERSION_CODENAME")?
        .trim_matches('"')
        .to_owned())
}

/// Like `prepare`, with Docker and the packages of the Kamailio profile.
pub(super) fn prepare_with_pbx() -> Result<PathBuf> {
    extend("pbx", include_str!("add-pbx.sh"))
}

/// Like `prepare`, with the packages of the Asterisk profile.
pub(super) fn prepare_with_asterisk() -> Result<PathBuf> {
    extend("asterisk", include_str!("add-asterisk.sh"))
}

pub(super) fn prepare_for_freeswitch() -> Result<PathBuf> {
    extend("freeswitch", include_str!("add-freeswitch.sh"))
}

/// Returns a copy of the base image that this script has changed. The script gets both directories.
pub fn extend(name: &str, script: &str) -> Result<PathBuf> {
    let base = prepare()?;
    let image = base.with_extension(format!("{name}-{:.8}", blake3::hash(script.as_bytes()).to_hex()));
    if !image.exists() {
        let fresh = tempfile::Builder::new().prefix("machine-new-").tempdir_in(SHARED)?;
        let root = fresh.path().join("root");
        run_ok(
            Command::new("sh").args(["-c", script, "sh"]).args([&base, &root]),
            LIMIT,
        )?;
        return publish(&root, image);
    }
    Ok(image)
}
