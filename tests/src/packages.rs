//! Packages of the distribution that are unpacked instead of installed, so that they start no service and replace none.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::run_ok;

const CACHE: &str = "/var/cache/holdfast";

/// Returns a directory that holds the files of these packages. It is kept for later runs.
pub fn unpack(packages: &[&str]) -> PathBuf {
    let root = Path::new(CACHE).join(format!("unpacked-{}", packages.join("+")));
    if root.exists() {
        return root;
    }
    fs::create_dir_all(CACHE).unwrap();
    let work = tempfile::tempdir_in(CACHE).unwrap();
    let script = r#"set -e
        apt-get download "$@" || { apt-get update && apt-get download "$@"; }
        for package in *.deb; do dpkg --extract "$package" root; done"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]).args(packages).current_dir(&work);
    run_ok(&mut command, std::time::Duration::from_secs(600))
        .unwrap_or_else(|error| panic!("unpacking {packages:?}: {error:#}"));
    // The rename may fail because another test has unpacked the same packages first.
    let renamed = fs::rename(work.path().join("root"), &root);
    assert!(root.exists(), "{renamed:?}");
    root
}
