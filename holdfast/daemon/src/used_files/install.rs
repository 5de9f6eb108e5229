//! Gives this server another node's file, directory or link, and removes such a copy again.
//!
//! A compromised PBX chooses what is recorded, and may own the directories on the way. So a copy has exactly the path,
//! owner and permissions of its original, no link of another user is followed, and the sizes have limits.

use std::io::{self, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::server::file_copy::{self, ACL, Replacement};
use holdfast_health::status::words;
use holdfast_proto::software::{Access, FileState};
use holdfast_system::accounts::Account;
use holdfast_system::safe_path::{RootedPath, path_of};
use rustix::fs::XattrFlags;

use super::disk::{FILE_BYTES_MAX, encode_acl, id_of};
use super::record::Record;
use super::state::Compared as _;

/// The limits on what the automatic copies add to a server, until the operator runs `holdfast clear`.
const CREATED_FILES_MAX: u64 = 20_000;
const CREATED_BYTES_MAX: u64 = 1 << 30;
/// A copy must leave this much space free.
const FREE_BYTES_MIN: u64 = 256 << 20;
const SET_ID: u32 = 0o6000;

/// Fails for a state that is not copied, whoever asks for it.
pub(super) fn ensure_copyable(state: &FileState) -> Result<()> {
    ensure!(
        state.size <= FILE_BYTES_MAX,
        "it is larger than {}",
        words::bytes(FILE_BYTES_MAX)
    );
    ensure!(
        state.is_directory() || state.mode & SET_ID == 0,
        "it is setuid or setgid"
    );
    ensure!(
        state.is_directory() || !state.digest.is_empty(),
        "it is a part of the package {}",
        state.package
    );
    ensure!(!state.has_own_address, "it has the other server's own address");
    id_of(Account::User, &state.user)?;
    id_of(Account::Group, &state.group)?;
    Ok(())
}

pub(super) fn ensure_within_limits(record: &Record, state: &FileState) -> Result<()> {
    ensure!(
        record.created_files < CREATED_FILES_MAX && record.created_bytes + state.size <= CREATED_BYTES_MAX,
        "the copies have reached their limit of {CREATED_FILES_MAX} files or {}, which `holdfast clear` renews",
        words::bytes(CREATED_BYTES_MAX)
    );
    Ok(())
}

/// Creates or replaces the path, whose directory must exist. `parents` has the modes of the directories above the
/// original, the nearest first. What it replaces is saved as `kept`.
pub(super) fn install(
    path: &Path,
    state: &FileState,
    contents: &[u8],
    parents: &[u32],
    kept: &RootedPath,
) -> Result<()> {
    ensure_copyable(state)?;
    let access = Access {
        mode: state.mode,
        uid: id_of(Account::User, &state.user)?,
        gid: id_of(Account::Group, &state.group)?,
    };
    let acl = encode_acl(&state.acl)?;
    let file = RootedPath::entry(path)?;
    let directory = file.parent().context("it is the root directory")?.open_directory()?;
    let space = rustix::fs::fstatvfs(&directory)?;
    ensure!(
        space.f_bavail * space.f_frsize >= FREE_BYTES_MIN + state.size,
        "its disk is nearly full"
    );

    match file.find()? {
        Some(found) if found.is_dir() && state.is_directory() => {}
        Some(found) if found.is_dir() || state.is_directory() => remove(path, kept)?,
        Some(_) => save(&file, kept)?,
        None => {}
    }
    if state.is_directory() {
        file.create_directory()?;
        // The descriptor makes sure that the owner and the ACL go to the same directory.
        let new = RootedPath::new(file.open_directory()?, path.to_owned());
        set_acl(&new.open_directory()?, state, &acl)?;
        new.set_directory_access((access.uid, access.gid), access.mode)?;
        return Ok(file.sync_parent()?);
    }
    // A file that everybody may read relies on the directories above it to stay private.
    if state.mode & 0o004 != 0 && !state.is_link() {
        let like = |mode: &u32| file_copy::own_access(*mode);
        file_copy::prepare_parents(&file, &Vec::from_iter(parents.iter().map(like)))?;
    }
    let mut new = Replacement::begin(&file)?;
    new.contents.write_all(contents)?;
    // An ACL also opens the file to its group, so that must be the right one first.
    rustix::fs::fchown(&new.contents, None, Some(rustix::fs::Gid::from_raw(access.gid)))?;
    set_acl(&new.contents, state, &acl)?;
    Ok(new.finish(access)?)
}

/// Sets the ACL, or removes the one that a new file has inherited.
fn set_acl(file: &std::fs::File, state: &FileState, acl: &[u8]) -> io::Result<()> {
    if !state.acl.is_empty() {
        rustix::fs::fsetxattr(file, ACL, acl, XattrFlags::empty())?;
    } else if rustix::fs::getxattr(path_of(file), ACL, &mut [0_u8; 0][..]).is_ok() {
        rustix::fs::fremovexattr(file, ACL)?;
    }
    Ok(())
}

/// Saves a file or link, so that only root can reach it.
fn save(file: &RootedPath, kept: &RootedPath) -> Result<()> {
    let found = std::os::unix::fs::MetadataExt::mode(&file.metadata()?);
    let contents = file_copy::open(file, found, 0)?;
    file_copy::put(kept, file_copy::own_access(found), contents).context("saving the previous version")
}

/// Removes an empty directory, or a file or link after saving it as `kept`.
pub(super) fn remove(path: &Path, kept: &RootedPath) -> Result<()> {
    let file = RootedPath::entry(path)?;
    if !file.metadata()?.is_dir() {
        save(&file, kept)?;
        file.remove_file()?;
    } else if file.is_empty_except(&[])? {
        file.remove_directory()?;
    } else {
        bail!("a directory with files is in its place");
    }
    Ok(file.sync_parent()?)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the directory is the test's own")]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    use holdfast_cluster::server::run;

    use super::super::disk::Disk;
    use super::*;

    struct Site(tempfile::TempDir);

    impl Site {
        fn new() -> Self {
            let site = Self(tempfile::tempdir().unwrap());
            fs::set_permissions(site.0.path(), fs::Permissions::from_mode(0o755)).unwrap();
            site
        }

        fn path(&self, name: &str) -> std::path::PathBuf {
            self.0.path().join(name)
        }

        fn shell(&self, script: &str) {
            run(&[
                "sh",
                "-ec",
                &format!("cd \"$0\"; {script}"),
                self.0.path().to_str().unwrap(),
            ])
            .unwrap();
        }

        fn copy(&self, from: &str, to: &str, parents: &[u32]) -> Result<()> {
            let original = Disk::default().read(&self.path(from))?;
            let state = original.state.unwrap();
            let kept = RootedPath::anywhere(&self.path("kept/it"))?;
            install(&self.path(to), &state, &original.contents, parents, &kept)?;
            assert_eq!(Disk::default().state(&self.path(to))?, Some(state));
            Ok(())
        }
    }

    #[test]
    fn a_copy_has_its_originals_owner_mode_and_acl_and_what_it_replaces_is_kept() {
        let site = Site::new();
        site.shell(
            "echo key >key; chown nobody:60104 key; chmod 600 key; setfacl -m u:daemon:r key; echo plain >plain
            mkdir -m 3770 spool; ln -s /nowhere link; mkdir to; setfacl -d -m u:bin:rw to; echo old >to/key",
        );
        for name in ["spool", "link", "plain", "key"] {
            site.copy(name, &format!("to/{name}"), &[]).unwrap();
        }
        assert_eq!(fs::read_to_string(site.path("kept/it")).unwrap(), "old\n");
        site.copy("spool", "to/link", &[]).unwrap();
        site.copy("plain", "to/link", &[]).unwrap();
        assert!(site.copy("plain", "to", &[]).is_err() && site.path("to/key").exists());
    }

    #[test]
    fn the_pbxs_user_gains_nothing_by_a_copy() {
        let site = Site::new();
        site.shell("mkdir roots; echo x >file; echo x >setuid; chmod 4755 setuid; truncate -s 33M large");
        symlink("roots", site.path("link")).unwrap();
        lchown(site.path("link"), Some(60104), None).unwrap();
        for (from, to, parents) in [
            ("file", "link/file", 0o755),
            ("setuid", "roots/file", 0o755),
            ("large", "roots/file", 0o755),
            ("file", "roots/file", 0o700),
        ] {
            assert!(site.copy(from, to, &[parents]).is_err(), "{from} to {to}");
            assert_eq!(fs::read_dir(site.path("roots")).unwrap().count(), 0);
        }
    }
}
