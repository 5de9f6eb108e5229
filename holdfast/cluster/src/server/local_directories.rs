//! Creates a local directory at each of the units' `binds`. The node uses these directories while it is a standby.
//!
//! A *bind* is a local directory over which the active node mounts the replicated one. To *set aside* a directory is to
//! move it to `aside(directory)`, which is `DIRECTORY.before-holdfast`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use holdfast_config::Unit;
use holdfast_config::preflight::files::is_linked;
use holdfast_fuse_mount::{Occupant, occupant};
use holdfast_health::status::words;
use holdfast_proto::control::SharedFile;
use holdfast_system::directories::entries;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use holdfast_system::{Limit, Program, escape};
use rustix::fs::RenameFlags;

use crate::server::ANSWER_WITHIN;
use crate::server::old_data::{aside, is_vacated, move_aside};

/// Asterisk's commercial modules keep their licences in a directory of this name.
const LICENCES: &str = "licenses";

/// Returns the binds of all units, in the order in which a migration prepares them.
pub fn binds(units: &[Unit]) -> BTreeSet<PathBuf> {
    units.iter().flat_map(|unit| unit.binds.clone()).collect()
}

/// Returns true if the local directory starts as a copy of the original, because packages keep their files there and their
/// scripts expect to find them. No package has files in /usr/local, where a PBX may keep all its recordings.
fn is_copied(directory: &Path) -> bool {
    directory.starts_with("/etc") || (directory.starts_with("/usr") && !directory.starts_with("/usr/local"))
}

/// Describes a lack of room for the local copy, which is made when the migration can no longer be undone.
pub fn lacks_room(directory: &Path) -> Option<String> {
    let volume = rustix::fs::statvfs(directory.parent().filter(|_| is_copied(directory))?).ok()?;
    describe_lack_of_room(directory, volume.f_bfree * volume.f_frsize)
}

fn describe_lack_of_room(directory: &Path, free_bytes: u64) -> Option<String> {
    // `list` stores each file's size in `contents`, as eight big-endian bytes.
    let size = |file: SharedFile| file.contents.try_into().map_or(0, u64::from_be_bytes);
    let needed: u64 = list(&[directory.join(".")]).into_iter().map(size).sum();
    (needed > free_bytes).then(|| {
        let (name, needed) = (escape::path(directory), words::bytes(needed));
        format!("there is no room for a local copy of {name}. Free {needed} on the volume of its parent directory")
    })
}

/// Returns true if a migration must set the directory aside, that is, move it to `DIRECTORY.before-holdfast`. A plain
/// directory is set aside only on the node that has the PBX's data.
pub fn must_move(directory: &Path, mount: &Path, has_data: bool) -> bool {
    match occupant(directory) {
        Some(occupant) => matches!(occupant, Occupant::Other { .. }),
        None if is_linked(directory, mount) => false,
        None => directory.symlink_metadata().is_ok_and(|it| has_data || !it.is_dir()),
    }
}

/// Sets the directory aside if necessary, and creates the local one. Each step is idempotent. The migration's checks
/// have made sure that nothing else uses the name that the old data gets.
pub fn prepare(directory: &Path, mount: &Path, has_data: bool) -> Result<()> {
    let is_moved = aside(directory).symlink_metadata().is_ok() && !is_vacated(directory);
    if must_move(directory, mount, has_data) && !is_moved {
        move_aside(directory)?;
    }
    create(directory, mount)
}

/// Creates the local directory if the path is free or is a link into the mount. It gets the owner and mode of the
/// directory that was set aside.
pub fn create(directory: &Path, mount: &Path) -> Result<()> {
    let is_link = is_linked(directory, mount);
    if !is_link && (occupant(directory).is_some() || directory.symlink_metadata().is_ok()) {
        return Ok(());
    }
    // vip-agent creates missing parents like the replicated ones, which may be private.
    if !directory.with_file_name("").exists() {
        return Ok(());
    }
    let target = RootedPath::entry(directory)?;
    // Build the directory under a temporary name, so that an interrupted run leaves no incomplete one at the path.
    let old = aside(directory).join(".");
    let new = target.with_suffix(".holdfast-new");
    unless_missing(new.remove_tree())?;
    new.create_directories(&mut |created| created.set_directory_access((0, 0), 0o755))?;
    if let Ok(original) = fs::metadata(&old) {
        if is_copied(directory) {
            copy(&old, &new)?;
        }
        new.set_directory_access((original.uid(), original.gid()), original.mode())?;
    }
    // A rename cannot replace a link with a directory, so the two are exchanged, and the link is removed afterwards.
    new.rename(
        &target,
        if is_link {
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::NOREPLACE
        },
    )?;
    if is_link {
        new.remove_file()?;
    }
    Ok(target.sync_parent()?)
}

fn copy(contents: &Path, to: &RootedPath) -> Result<()> {
    let (mut program, to) = (Program::new("cp", Limit::Idle(ANSWER_WITHIN)), to.to_root()?);
    program.args(["--archive", "--one-file-system", "--"]);
    Ok(program.args([contents, &to.path_for_child()]).output().map(drop)?)
}

/// Copies the subdirectory `inner`, which a unit lists in `keep_local`, from the set-aside directory into the new local
/// one.
pub fn keep(directory: &Path, inner: &Path) -> Result<()> {
    let (old, target) = (aside(directory).join(inner), RootedPath::entry(directory)?.join(inner));
    if target.find()?.is_some() {
        return Ok(());
    }
    if !old.is_dir() || old.is_symlink() {
        // A node without this directory would show the replicated one, but another machine's licences are of no use.
        if inner.ends_with(LICENCES) && directory.is_dir() {
            let parent = fs::metadata(directory)?;
            target
                .create_directories(&mut |created| created.set_directory_access((parent.uid(), parent.gid()), 0o755))?;
        }
        return Ok(());
    }
    let new = target.with_suffix(".holdfast-new");
    unless_missing(new.remove_tree())?;
    holdfast_system::directories::create_like(&new, &old)?;
    copy(&RootedPath::open_root(&old)?.path_for_child().join("."), &new)?;
    rustix::fs::syncfs(new.open_directory()?)?;
    new.rename(&target, RenameFlags::NOREPLACE)?;
    Ok(target.sync_parent()?)
}

/// Lists the directories recursively. For each file, `contents` holds its size instead of its data.
pub fn list(directories: &[PathBuf]) -> Vec<SharedFile> {
    let (mut pending, mut listed) = (directories.to_vec(), Vec::new());
    while let Some(path) = pending.pop() {
        let Ok(found) = path.symlink_metadata() else { continue };
        if found.is_dir() {
            pending.extend(entries(&path));
        }
        listed.push(SharedFile {
            path: path.to_string_lossy().into_owned(),
            contents: if found.is_file() {
                found.len().to_be_bytes().into()
            } else {
                Vec::new()
            },
            ..SharedFile::default()
        });
    }
    listed
}

/// Fails if this node has files in the listed directories that the node `source` lacks or has with another size. The
/// binds would hide them.
pub fn ensure_nothing_is_hidden(listed: &[SharedFile], binds: &BTreeSet<PathBuf>, source: &str) -> Result<()> {
    let theirs = BTreeSet::from_iter(listed.iter().map(|it| (Path::new(&it.path), &it.contents)));
    let directories = Vec::from_iter(
        binds
            .iter()
            .filter(|it| theirs.iter().any(|(path, _)| path == it))
            .cloned(),
    );
    let mut hidden = list(&directories);
    hidden.retain(|it| !it.contents.is_empty() && !theirs.contains(&(Path::new(&it.path), &it.contents)));
    ensure!(
        hidden.is_empty(),
        "it has files that are missing or different on {source}, such as {}. Copy them to {source}, or switch over and \
         repeat the command there. With --accept, the cluster goes on without them",
        escape::path(&hidden[0].path)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_a_bind_would_hide_is_named() {
        let top = tempfile::tempdir().unwrap();
        let directories = [top.path().to_owned()];
        let listed = list(&directories);
        let check = || ensure_nothing_is_hidden(&listed, &directories.clone().into(), "n1");
        check().unwrap();
        fs::write(top.path().join("prompt.wav"), "").unwrap();
        assert!(check().unwrap_err().to_string().contains("prompt.wav"));
    }

    #[test]
    fn only_the_node_with_the_data_sets_it_aside_and_only_once() {
        let top = tempfile::tempdir().unwrap();
        let (directory, mount) = (top.path().join("data"), top.path().join("mount"));
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("file"), "").unwrap();
        prepare(&directory, &mount, false).unwrap();
        assert!(directory.join("file").exists() && !aside(&directory).exists());
        for _ in 0..2 {
            prepare(&directory, &mount, true).unwrap();
            assert!(directory.is_dir() && !directory.join("file").exists() && aside(&directory).join("file").exists());
        }
        fs::remove_dir(&directory).unwrap();
        std::os::unix::fs::symlink(holdfast_config::link_target(&mount, &directory), &directory).unwrap();
        create(&directory, &mount).unwrap();
        assert!(directory.symlink_metadata().unwrap().is_dir());
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 2);
    }

    #[test]
    fn only_the_directories_of_packages_are_copied_during_the_outage() {
        for directory in ["/etc/asterisk", "/usr/share/asterisk"] {
            assert!(is_copied(Path::new(directory)), "{directory}");
        }
        for directory in ["/usr/local/freeswitch/recordings", "/var/spool/asterisk"] {
            assert!(!is_copied(Path::new(directory)), "{directory}");
        }
    }

    #[test]
    fn a_local_copy_needs_room_for_all_files_below_the_directory() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("sounds")).unwrap();
        fs::write(top.path().join("settings"), [0; 100]).unwrap();
        fs::write(top.path().join("sounds/prompt.wav"), [0; 200]).unwrap();
        assert_eq!(describe_lack_of_room(top.path(), 300), None);
        let refusal = describe_lack_of_room(top.path(), 299).unwrap();
        assert!(refusal.contains("Free 300 B"), "{refusal}");
    }
}
