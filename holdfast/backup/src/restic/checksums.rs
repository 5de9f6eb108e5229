//! Checks that a downloaded backup still is what restic has verified. The checksums are in a file next to the download.
//!
//! In all functions, `files` is the top directory of the download, opened as a root, so that `RootedPath::relative`
//! gives the paths within it.

use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use holdfast_recordings::deletions::digest;
use holdfast_setup::import::attributes;
use holdfast_system::safe_path::{RootedPath, walk};
use rustix::fs::OFlags;
use serde::{Deserialize, Serialize};

const FILE: &str = "checksums";

/// Two checksums of a whole download. Each is the XOR of one digest per path, so a file can be taken out of it without
/// reading the others.
#[derive(Serialize, Deserialize)]
struct Checksums {
    /// Covers everything that a restore copies: the names, contents and attributes.
    contents: u128,
    /// Covers the inode numbers, sizes and change times. These show any change that a program has made, but not
    /// corruption on the disk.
    stamps: u128,
}

pub(super) fn hash_file(path: &RootedPath) -> Result<blake3::Hash> {
    Ok(blake3::Hasher::new()
        .update_reader(path.open_file(OFlags::RDONLY)?)?
        .finalize())
}

/// Returns a digest of the content and the attributes, without the name.
pub(super) fn fingerprint(path: &RootedPath) -> Result<u128> {
    let found = path.metadata()?;
    let extended = attributes::all(&path.node()?)?;
    let hash = found.is_file().then(|| hash_file(path)).transpose()?;
    let target = found.is_symlink().then(|| path.read_link()).transpose()?;
    let modified = (!found.is_dir()).then(|| (found.mtime(), found.mtime_nsec()));
    let all = (
        found.mode(),
        found.uid(),
        found.gid(),
        found.rdev(),
        modified,
        extended,
        hash,
        target,
    );
    Ok(digest(format!("{all:?}").as_bytes()))
}

/// Returns a path's contribution to `Checksums::contents`.
fn content_digest(path: &RootedPath) -> Result<u128> {
    Ok(digest(
        format!("{:?}", (path.relative(), fingerprint(path)?)).as_bytes(),
    ))
}

/// Returns a path's contribution to `Checksums::stamps`.
fn stamp_digest(path: &RootedPath) -> Result<u128> {
    let found = path.metadata()?;
    let stamp = (
        path.relative(),
        found.ino(),
        found.len(),
        found.ctime(),
        found.ctime_nsec(),
    );
    Ok(digest(format!("{stamp:?}").as_bytes()))
}

/// Returns the XOR of the digests of the top directory and of everything below it.
fn xor_of_digests(files: &RootedPath, each: fn(&RootedPath) -> Result<u128>) -> Result<u128> {
    let mut sum = each(files)?;
    walk(files, |path, _| {
        sum ^= each(path)?;
        anyhow::Ok(true)
    })?;
    Ok(sum)
}

fn location(files: &RootedPath) -> Result<RootedPath> {
    Ok(RootedPath::open_root(files.path().parent().context("the download has no parent")?)?.join(FILE))
}

fn read(files: &RootedPath) -> Result<Checksums> {
    Ok(serde_json::from_reader(location(files)?.open_file(OFlags::RDONLY)?)?)
}

/// Stores `contents` together with newly computed stamps. This is not atomic, because a crash during it only costs
/// another download.
fn write(files: &RootedPath, contents: u128) -> Result<()> {
    let checksums = Checksums {
        contents,
        stamps: xor_of_digests(files, stamp_digest)?,
    };
    let mut file = location(files)?.open_file(OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
    file.write_all(&serde_json::to_vec(&checksums)?)?;
    Ok(file.sync_all()?)
}

/// Records the checksums of the files that restic has just verified.
pub(super) fn record(files: &RootedPath) -> Result<()> {
    write(files, xor_of_digests(files, content_digest)?)
}

/// Returns true if the download matches both checksums. This reads every byte.
pub(crate) fn is_intact(files: &RootedPath) -> bool {
    is_unchanged(files)
        && read(files).is_ok_and(|checksums| xor_of_digests(files, content_digest).ok() == Some(checksums.contents))
}

/// Returns true if no program has changed the download. This reads no content, so it is enough only for files that this
/// process has verified.
pub(crate) fn is_unchanged(files: &RootedPath) -> bool {
    read(files).is_ok_and(|checksums| xor_of_digests(files, stamp_digest).ok() == Some(checksums.stamps))
}

pub(crate) fn ensure_unchanged(files: &RootedPath) -> Result<()> {
    ensure!(
        is_unchanged(files),
        "another program has changed the download, so it must be repeated"
    );
    Ok(())
}

/// Deletes files from the download, and updates its checksums.
pub(super) fn remove(files: &RootedPath, paths: &[PathBuf]) -> Result<()> {
    if paths.is_empty() {
        return Ok(());
    }
    // The stamps are computed again below, which would hide an earlier change.
    ensure_unchanged(files)?;
    let mut contents = read(files)?.contents;
    for path in paths.iter().map(|path| files.join(path)) {
        contents ^= content_digest(&path)?;
        path.remove_file()?;
    }
    write(files, contents)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_download_is_intact_after_its_own_removals_but_not_after_silent_corruption() {
        let work = tempfile::tempdir().unwrap();
        let top = work.path().join("files");
        fs::create_dir(&top).unwrap();
        for name in ["purged", "table"] {
            fs::write(top.join(name), "good").unwrap();
        }
        let files = &RootedPath::open_root(&top).unwrap();
        assert!(!is_intact(files));
        record(files).unwrap();
        remove(files, &["purged".into()]).unwrap();
        assert!(is_intact(files));
        let before = files.join("table").metadata().unwrap();
        fs::write(top.join("table"), "evil").unwrap();
        attributes::times(&files.join("table").node().unwrap(), &before).unwrap();
        write(files, read(files).unwrap().contents).unwrap();
        assert!(is_unchanged(files) && !is_intact(files));
        fs::remove_file(top.join("table")).unwrap();
        assert!(!is_unchanged(files));
    }
}
