//! Reads trees of local files on one node, and makes the same paths equal to them on another. `holdfast pbx sync` does
//! that with the paths that the units compare (`Unit::compared`), and `migrate` and `join` with a PBX's other files and
//! jobs.
//!
//! A *tree* is one path with everything below it, as a list of entries. Each entry's path is relative to the tree's
//! root, which has the empty path.

use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_config::{Config, ConfigError};
use holdfast_proto::software::{Access, Entry, Files, Tree, Written};
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{directories, escape, links, readers};
use rustix::fs::FileType;

use super::{Replaced, access_of, access_of_parents, open, prepare_parents, put};
use crate::server::run;

/// The limit on the total size of the files that are read from one node, which must fit into one gRPC message.
const BYTES_MAX: usize = 3 << 20;

fn load(file: &Path) -> Result<Config> {
    Ok(holdfast_config::load_without_keys(file).map_err(ConfigError::without_secrets)?)
}

fn compared(config: &Config) -> impl Iterator<Item = (String, PathBuf)> {
    config.own_units().iter().flat_map(|unit| unit.compared())
}

/// Fails for a path that must not be copied between the nodes.
fn ensure_copyable(config: &Config, path: &Path) -> Result<()> {
    let replicated = config.units.iter().flat_map(|unit| &unit.binds);
    let own = [&config.mount.path, &config.store.path, &config.file, &config.tls.key];
    ensure!(
        !replicated
            .chain(own)
            .any(|it| path.starts_with(it) || it.starts_with(path)),
        "it overlaps Holdfast's own files or the replicated data"
    );
    ensure!(
        !directories::is_in_system(path),
        "it belongs to a package. Install the same version on each node"
    );
    Ok(())
}

/// Returns the path of an entry in the tree at `root`.
fn below(root: &RootedPath, entry: &Entry) -> RootedPath {
    match entry.path.is_empty() {
        true => root.clone(),
        false => root.join(OsStr::from_bytes(&entry.path)),
    }
}

fn kind(entry: &Entry) -> FileType {
    FileType::from_raw_mode(entry.mode)
}

/// Returns true if the two entries count as equal when the nodes compare their files. Owners and permissions are
/// ignored.
pub(crate) fn is_equal(one: &Entry, other: &Entry) -> bool {
    (&one.path, kind(one), &one.contents) == (&other.path, kind(other), &other.contents)
}

/// Returns true if the same users can read and run the two entries. The permissions of a link mean nothing.
pub(crate) fn has_same_readers(one: &Entry, other: &Entry) -> bool {
    let describe = |entry: &Entry| readers::describe(entry.mode, entry.uid, entry.gid);
    kind(one) == FileType::Symlink || describe(one) == describe(other)
}

/// Returns true for a link into the replicated data. Only the active node sees what it leads to, so the link itself is
/// compared and copied.
fn is_link_to_replicated(config: &Config, path: &Path) -> bool {
    let directories = config.units.iter().flat_map(|unit| &unit.binds);
    let replicated: Vec<PathBuf> = directories.chain([&config.mount.path]).cloned().collect();
    links::leads_into(path, &replicated)
}

/// Returns true if the tree is a symbolic link that is copied as a link; see `is_link_to_replicated`.
fn is_link(entries: &[Entry]) -> bool {
    entries.first().is_some_and(|root| kind(root) == FileType::Symlink)
}

/// Opens the root of a tree. With `is_link`, a symbolic link at `path` is not followed.
fn open_root(path: &Path, is_link: bool) -> Result<RootedPath> {
    Ok(match path.file_name().filter(|_| is_link) {
        Some(name) => RootedPath::anywhere(&path.with_file_name(""))?.join(name),
        None => RootedPath::anywhere(path)?,
    })
}

/// Reads a file or a directory tree. `room` is the number of bytes that may still be read, and is reduced accordingly.
fn read_tree(root: &RootedPath, room: &mut usize) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(relative) = pending.pop() {
        let mut entry = Entry {
            path: relative.as_os_str().as_bytes().to_vec(),
            ..Entry::default()
        };
        let file = below(root, &entry);
        if file.find()?.is_none() {
            continue;
        }
        Access {
            mode: entry.mode,
            uid: entry.uid,
            gid: entry.gid,
        } = access_of(&file)?;
        match kind(&entry) {
            FileType::Directory => {
                for child in file.entries()? {
                    pending.push(relative.join(child?.0));
                }
            }
            FileType::RegularFile | FileType::Symlink => {
                open(&file, entry.mode, 0)?
                    .take(*room as u64)
                    .read_to_end(&mut entry.contents)?;
            }
            _ => bail!(
                "{} is neither a file, a directory nor a link",
                escape::path(file.path())
            ),
        }
        let size = entry.contents.len() + entry.path.len() + size_of::<Entry>();
        *room = room.checked_sub(size).context("it is too large. Copy it with rsync")?;
        entries.push(entry);
    }
    entries.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(entries)
}

/// Reads the compared paths of this node's units.
pub fn read(config_file: &Path) -> Result<Files> {
    let config = load(config_file)?;
    Ok(Files {
        trees: read_all(&config, compared(&config)),
    })
}

/// Reads the tree at each path. The key that comes with a path identifies it across the nodes.
pub fn read_all(config: &Config, paths: impl Iterator<Item = (String, PathBuf)>) -> Vec<Tree> {
    let mut room = BYTES_MAX;
    let mut fill = |tree: &mut Tree, path: &Path| {
        ensure_copyable(config, path)?;
        let root = open_root(path, is_link_to_replicated(config, path))?;
        // A tree that is refused is not sent, so it uses no room.
        let mut left = room;
        tree.entries = read_tree(&root, &mut left)?;
        tree.parents = access_of_parents(&root).unwrap_or_default();
        room = left;
        anyhow::Ok(())
    };
    let read = |(key, path): (String, PathBuf)| {
        let mut tree = Tree {
            key,
            path: path.to_string_lossy().into_owned(),
            ..Tree::default()
        };
        if let Err(error) = fill(&mut tree, &path) {
            tree.refusal = format!("{error:#}");
        }
        tree
    };
    paths.map(read).collect()
}

/// Replaces this node's compared paths with another node's trees. The paths come from this node's own configuration.
pub fn write(config_file: &Path, files: &Files) -> Result<Written> {
    let (config, mut trees) = (load(config_file)?, Vec::new());
    for tree in &files.trees {
        let own = compared(&config).find(|(key, _)| *key == tree.key);
        let (_, path) = own.with_context(|| {
            format!(
                "it does not compare {}. Run `holdfast config apply`",
                escape::path(&tree.path)
            )
        })?;
        trees.push((path, tree));
    }
    write_all(&config, &trees)
}

/// Returns true if this node has an equal tree at the same path.
pub fn is_present(tree: &Tree) -> bool {
    let root = open_root(tree.path.as_ref(), is_link(&tree.entries));
    root.and_then(|root| read_tree(&root, &mut { BYTES_MAX }))
        .is_ok_and(|own| {
            own.len() == tree.entries.len() && own.iter().zip(&tree.entries).all(|(one, other)| is_equal(one, other))
        })
}

pub fn write_all(config: &Config, trees: &[(PathBuf, &Tree)]) -> Result<Written> {
    let replaced = Replaced::new(config)?;
    for (path, tree) in trees {
        let replaces_link = is_link_to_replicated(config, path);
        let written = ensure_copyable(config, path)
            .and_then(|()| write_tree(path, replaces_link, &tree.entries, &tree.parents, &replaced));
        written.with_context(|| format!("writing {}", escape::path(path)))?;
    }
    let changes_firewall = trees.iter().any(|(path, _)| path.starts_with("/etc/firewalld"));
    if changes_firewall && run(&["firewall-cmd", "--state"]).is_ok() {
        run(&["firewall-cmd", "--reload"]).context("the files were written, but the firewall was not reloaded")?;
    }
    let kept_in = replaced.shown()?.unwrap_or_default();
    Ok(Written { kept_in })
}

/// Makes the tree at `path` equal to `wanted`, and saves the previous files in `kept`. With `replaces_link`, the
/// link at `path` is replaced instead of what it leads to.
fn write_tree(path: &Path, replaces_link: bool, wanted: &[Entry], parents: &[Access], kept: &Replaced) -> Result<()> {
    let is_below = |entry: &Entry| {
        Path::new(OsStr::from_bytes(&entry.path))
            .components()
            .all(|it| matches!(it, Component::Normal(_)))
    };
    ensure!(wanted.iter().all(is_below), "a path leads out of it");
    let root = open_root(path, replaces_link || is_link(wanted))?;
    let present = read_tree(&root, &mut { BYTES_MAX })?;
    if !wanted.is_empty() {
        prepare_parents(&root, parents)?;
    }
    // A directory that exists must protect the new files in it as its original does.
    for new in wanted.iter().filter(|new| kind(new) == FileType::Directory) {
        if present
            .iter()
            .any(|old| is_equal(old, new) && old.mode & !new.mode & 0o077 != 0)
        {
            put_entry(&below(&root, new), new)?;
        }
    }
    // Save and remove the entries that differ. The reverse order empties each directory before it is removed.
    let copies = kept.place(path);
    for old in present
        .iter()
        .rev()
        .filter(|old| !wanted.iter().any(|new| is_equal(old, new)))
    {
        if kind(old) != FileType::Directory {
            put_entry(&below(&copies, old), old)?;
        }
        // A file that another file replaces is not removed first, so that its path exists at all times.
        match wanted.iter().find(|new| new.path == old.path).map(kind) {
            _ if kind(old) == FileType::Directory => below(&root, old).remove_directory()?,
            None | Some(FileType::Directory) => below(&root, old).remove_file()?,
            Some(_) => {}
        }
    }
    // Write the new entries. They are sorted by path, so a directory comes before its contents.
    for new in wanted {
        let is_in_place = present
            .iter()
            .any(|old| is_equal(old, new) && has_same_readers(old, new));
        if !is_in_place {
            put_entry(&below(&root, new), new)?;
        }
    }
    Ok(())
}

pub fn put_entry(file: &RootedPath, entry: &Entry) -> io::Result<()> {
    let Entry { mode, uid, gid, .. } = *entry;
    put(file, Access { mode, uid, gid }, &entry.contents[..])
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_tree_becomes_equal_and_what_it_had_is_kept() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        for (name, text) in [
            ("a/same", "1"),
            ("a/changed", "new"),
            ("a/kind/file", "2"),
            ("b/same", "1"),
            ("b/changed", "old"),
            ("b/kind", "3"),
            ("b/extra/file", "4"),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        }
        std::os::unix::fs::symlink("/nowhere", path("a/link")).unwrap();
        std::os::unix::fs::lchown(path("a/link"), Some(60104), None).unwrap();
        fs::set_permissions(path("b/same"), fs::Permissions::from_mode(0o600)).unwrap();
        let read = |name| read_tree(&open_root(&path(name), false).unwrap(), &mut { BYTES_MAX }).unwrap();
        let kept = Replaced(RootedPath::open_root(top.path()).unwrap().join("kept"));
        for target in ["b", "new/c"] {
            write_tree(&path(target), false, &read("a"), &[], &kept).unwrap();
            assert_eq!(read(target), read("a"));
        }
        let copies = kept.place(&path("b")).path();
        let old = ["changed", "kind", "extra/file"].map(|name| fs::read_to_string(copies.join(name)).unwrap());
        assert_eq!(old, ["old", "3", "4"]);
        assert!(!copies.join("same").exists());
        assert!(read_tree(&open_root(&path("a"), false).unwrap(), &mut 100).is_err());

        // A link that stands for itself replaces a link, and leaves what that led to alone.
        std::os::unix::fs::symlink(path("b/same"), path("key")).unwrap();
        let link = read_tree(&open_root(&path("a/link"), true).unwrap(), &mut 1000).unwrap();
        write_tree(&path("key"), false, &link, &[], &kept).unwrap();
        assert_eq!(path("key").read_link().unwrap(), Path::new("/nowhere"));
        assert_eq!(fs::read_to_string(path("b/same")).unwrap(), "1");
    }

    #[test]
    fn a_file_in_a_private_directory_arrives_in_one_or_not_at_all() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| RootedPath::anywhere(&top.path().join(name)).unwrap();
        for (name, mode) in [("", 0o755), ("private", 0o700), ("open", 0o755)] {
            path(name).create_directory().unwrap();
            path(name).node().unwrap().set_mode(mode).unwrap();
        }
        let original = path("private/file");
        fs::write(original.path(), "secret").unwrap();
        let (entries, parents) = (
            read_tree(&original, &mut 1000).unwrap(),
            access_of_parents(&original).unwrap(),
        );
        let copy = |name| write_tree(&path(name).path(), false, &entries, &parents, &Replaced(path("kept")));
        copy("new/file").unwrap();
        assert_eq!(access_of(&path("new")).unwrap().mode & 0o777, 0o700);
        assert!(copy("open/file").is_err() && !path("open/file").path().exists());
    }
}
