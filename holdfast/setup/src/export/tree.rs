//! Writes the contents of a store as a directory tree, for `holdfast export`.
//!
//! Whatever cannot be read from the store, or created or set in the output, is reported and skipped. The export ends
//! only if writing a file's data fails, or if the output takes nothing more, as when its disk is full.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::Context;
use holdfast_cluster::terminal::output::note;
use holdfast_cluster::terminal::progress;
use holdfast_storage::error::chain;
use holdfast_storage::meta::record::{Child, Inode, Xattrs};
use holdfast_storage::store::ReadError;
use holdfast_storage::types::{BLOCK, Ino, Time};
use holdfast_system::escape;
use holdfast_system::safe_path::{Node, RootedPath, TooDeep, is_too_deep};
use rustix::fs::{FileType, Timespec, Timestamps};

use super::stopped_store::ReadOnlyStore;

/// The number of bytes that are read at once.
const PIECE: u64 = 1 << 20;
/// The number of directory entries that are read at once.
const PAGE: usize = 1024;

/// The totals of an export.
#[derive(Default)]
pub(super) struct Done {
    pub directories: u64,
    /// The number of files, symbolic links, pipes and devices. Each counts once, however many names it has.
    pub others: u64,
    pub bytes: u64,
    /// The number of reported problems, each of which makes the export differ from the store.
    pub problems: u64,
}

/// The offsets of a file's blocks that could not be exported correctly.
#[derive(Default)]
struct BadBlocks {
    /// These do not match their checksums.
    corrupt: Vec<u64>,
    /// For these the disk returned an error.
    unreadable: Vec<u64>,
}

struct Tree<'a> {
    store: &'a ReadOnlyStore,
    /// The files that the omitted log entries may have changed.
    uncertain_files: HashSet<Ino>,
    /// The path at which each inode with several hard links was first written.
    first_names: HashMap<Ino, RootedPath>,
    done: Done,
}

/// Writes the whole store below `out`.
pub(super) fn export(store: &ReadOnlyStore, out: &RootedPath, uncertain_files: HashSet<Ino>) -> anyhow::Result<Done> {
    let mut tree = Tree {
        store,
        uncertain_files,
        first_names: HashMap::new(),
        done: Done::default(),
    };
    let root = store.inode(Ino::ROOT);
    let root = root.map_err(|error| tree.unreadable(out, Ino::ROOT, &error)).ok();
    tree.write_directory(Ino::ROOT, root.as_ref(), out)?;
    progress::clear();
    Ok(tree.done)
}

impl Tree<'_> {
    fn problem(&mut self, path: &RootedPath, what: &str) {
        self.done.problems += 1;
        note(&format!("/{}: {what}", escape::path(path.relative())));
    }

    fn unreadable(&mut self, path: &RootedPath, ino: Ino, error: &ReadError) {
        self.problem(path, &format!("cannot read inode {ino}: {}", chain(error)));
    }

    /// Writes the entries of a directory that has been created, and then its attributes if its inode could be read. The
    /// attributes come last, because each new entry would change the directory's times.
    fn write_directory(&mut self, ino: Ino, inode: Option<&Inode>, path: &RootedPath) -> anyhow::Result<()> {
        let mut after = 0;
        let mut has_left_out = false;
        loop {
            let page = match self.store.readdir(ino, after, PAGE) {
                Ok(page) => page,
                Err(error) => {
                    self.problem(path, &format!("cannot read its entries: {}", chain(&error)));
                    break;
                }
            };
            let Some((last, _)) = page.last() else { break };
            after = *last;
            for (_, child) in &page {
                let inside = path.join(OsStr::from_bytes(&child.name));
                if is_too_deep(inside.relative()) {
                    has_left_out = true;
                } else {
                    self.write_entry(child, &inside)?;
                }
            }
        }
        if has_left_out {
            self.problem(path, &TooDeep::reason());
        }
        self.done.directories += 1;
        if let Some(inode) = inode {
            self.set_attributes(ino, inode, path);
        }
        Ok(())
    }

    /// Writes one directory entry, and everything below it.
    fn write_entry(&mut self, child: &Child, path: &RootedPath) -> anyhow::Result<()> {
        let inode = self.store.inode(child.ino);
        let inode = inode.map_err(|error| self.unreadable(path, child.ino, &error)).ok();
        // A directory's entries can be read even if its inode cannot. The type in its entry then identifies it.
        if inode.as_ref().map_or(child.kind == libc::S_IFDIR, Inode::is_dir) {
            let is_new = |is_new: bool| is_new.then_some(()).ok_or(io::ErrorKind::AlreadyExists.into());
            if let Err(error) = path.create_directory().and_then(is_new) {
                return self.handle_create_error(
                    path,
                    "cannot create the directory, so its contents are omitted",
                    error,
                );
            }
            return self.write_directory(child.ino, inode.as_ref(), path);
        }
        let Some(inode) = inode else { return Ok(()) };
        if let Some(first) = self.first_names.get(&child.ino) {
            let Err(error) = path.create_hard_link(first) else {
                return Ok(());
            };
            let first = escape::path(first.relative());
            let what = format!("cannot create a hard link to /{first}, so the file is written again");
            self.handle_create_error(path, &what, error)?;
        }
        if let Err(error) = self.create(child.ino, &inode, path)? {
            return self.handle_create_error(path, "cannot create it", error);
        }
        if inode.nlink > 1 {
            self.first_names.entry(child.ino).or_insert_with(|| path.clone());
        }
        self.set_attributes(child.ino, &inode, path);
        self.done.others += 1;
        Ok(())
    }

    /// Creates anything but a directory. The inner error is a failure to create it. The outer one is a failure to write
    /// its data, which ends the export.
    fn create(&mut self, ino: Ino, inode: &Inode, path: &RootedPath) -> anyhow::Result<io::Result<()>> {
        if inode.is_file() {
            let made = path
                .create_new()
                .and_then(|file| file.set_len(inode.size).map(|()| file));
            return match made {
                Ok(file) => self.write_data(ino, &file, path).map(Ok),
                Err(error) => Ok(Err(error)),
            };
        }
        if inode.is_symlink() {
            return Ok(path.create_symlink(Path::new(OsStr::from_bytes(&inode.target))));
        }
        // The stored device number needs no conversion. Like `dev_t`, it has the minor's lower byte first, then the
        // major, and then the rest of the minor.
        Ok(path.create_special(FileType::from_raw_mode(inode.mode), inode.rdev.into()))
    }

    /// Handles a failure to create something in the output. It returns the error if nothing more can be written there,
    /// and otherwise only reports it.
    fn handle_create_error(&mut self, path: &RootedPath, what: &str, error: io::Error) -> anyhow::Result<()> {
        const FATAL_ERRORS: [i32; 4] = [libc::ENOSPC, libc::EDQUOT, libc::EROFS, libc::EIO];
        if error
            .raw_os_error()
            .is_some_and(|number| FATAL_ERRORS.contains(&number))
        {
            return Err(error).with_context(|| format!("writing {}", escape::path(path.path())));
        }
        self.problem(path, &format!("{what}: {error}"));
        Ok(())
    }

    /// Writes a file's data, with holes where the store has them, and reports its bad blocks.
    fn write_data(&mut self, ino: Ino, file: &File, path: &RootedPath) -> anyhow::Result<()> {
        let failed = || format!("writing {}", escape::path(path.path()));
        let mut bad = BadBlocks::default();
        let mut at = 0;
        loop {
            let (data, hole) = match self.next_data(ino, at) {
                Ok(Some(found)) => found,
                Ok(None) => break,
                Err(error) => {
                    self.problem(
                        path,
                        &format!("cannot read the data from byte {at} on: {}", chain(&error)),
                    );
                    break;
                }
            };
            at = data;
            while at < hole {
                // Each piece ends at a multiple of `PIECE`, so that no block is split.
                let end = hole.min((at / PIECE + 1) * PIECE);
                self.write_piece(ino, at, end, file, &mut bad).with_context(failed)?;
                self.done.bytes += end - at;
                at = end;
                progress::show(
                    0,
                    0,
                    format!("{} MiB, {}", self.done.bytes >> 20, escape::path(path.path())),
                );
            }
        }
        if !bad.corrupt.is_empty() {
            let why = if self.uncertain_files.contains(&ino) {
                "; they may contain data of an omitted log entry"
            } else {
                ""
            };
            let what = "corrupt: ";
            let consequence = format!("checksum mismatch; exported as found on the disk{why}");
            self.report_bad_blocks(path, what, &bad.corrupt, &consequence);
        }
        if !bad.unreadable.is_empty() {
            let consequence = "the disk returned an error; replaced by zeros";
            self.report_bad_blocks(path, "unreadable: ", &bad.unreadable, consequence);
        }
        Ok(())
    }

    /// Returns the start and the end of the next range of data at or after `at`.
    fn next_data(&self, ino: Ino, at: u64) -> Result<Option<(u64, u64)>, ReadError> {
        match self.store.seek_data(ino, at)? {
            Some(data) => Ok(Some((data, self.store.seek_hole(ino, data)?))),
            None => Ok(None),
        }
    }

    /// Writes a range of a file. Only a failure to write is an error.
    ///
    /// A block that does not match its checksum is written as it is, because usually only a few bits are wrong. A block
    /// that cannot be read stays zeros. Both kinds are added to `bad`.
    fn write_piece(&self, ino: Ino, from: u64, to: u64, file: &File, bad: &mut BadBlocks) -> anyhow::Result<()> {
        if let Ok(bytes) = self.store.read(ino, from, (to - from) as usize) {
            return Ok(file.write_all_at(&bytes, from)?);
        }
        // The range has a bad block, so it is read block by block.
        let mut at = from;
        while at < to {
            let end = to.min((at / BLOCK + 1) * BLOCK);
            match self.store.read(ino, at, (end - at) as usize) {
                Ok(bytes) => file.write_all_at(&bytes, at)?,
                Err(_) => {
                    let mut bytes = vec![0; (end - at) as usize];
                    if self.store.data.read(ino, &mut bytes, at).is_ok() {
                        file.write_all_at(&bytes, at)?;
                        bad.corrupt.push(at);
                    } else {
                        bad.unreadable.push(at);
                    }
                }
            }
            at = end;
        }
        Ok(())
    }

    fn report_bad_blocks(&mut self, path: &RootedPath, what: &str, blocks: &[u64], consequence: &str) {
        const OFFSETS_SHOWN: usize = 8;
        let mut offsets = blocks
            .iter()
            .take(OFFSETS_SHOWN)
            .map(u64::to_string)
            .collect::<Vec<_>>()
            .join(", ");
        if blocks.len() > OFFSETS_SHOWN {
            offsets.push_str(", ...");
        }
        let blocks = blocks.len();
        self.problem(
            path,
            &format!("{what}{blocks} of its {BLOCK}-byte blocks, at {offsets}: {consequence}"),
        );
    }

    /// Sets the attributes, and reports each failure. The owner comes first, because changing it clears the set-id bits
    /// and capabilities. The times come last.
    fn set_attributes(&mut self, ino: Ino, inode: &Inode, path: &RootedPath) {
        let node = match path.node() {
            Ok(node) => node,
            Err(error) => return self.problem(path, &format!("cannot set its attributes: {error}")),
        };
        if let Err(error) = node.set_owner(inode.uid, inode.gid) {
            self.problem(
                path,
                &format!("cannot set its owner {}:{}: {error}", inode.uid, inode.gid),
            );
        }
        match self.store.xattrs(ino) {
            Ok(xattrs) => self.set_xattrs(&xattrs, &node, path),
            Err(error) => self.problem(path, &format!("cannot read its extended attributes: {}", chain(&error))),
        }
        if !inode.is_symlink()
            && let Err(error) = node.set_mode(inode.mode)
        {
            self.problem(path, &format!("cannot set its mode: {error}"));
        }
        let times = Timestamps {
            last_access: time(inode.atime),
            last_modification: time(inode.mtime),
        };
        if let Err(error) = node.set_times(&times) {
            self.problem(path, &format!("cannot set its times: {error}"));
        }
    }

    fn set_xattrs(&mut self, xattrs: &Xattrs, node: &Node, path: &RootedPath) {
        for (name, value) in &xattrs.0 {
            if let Err(error) = node.set_attribute(OsStr::from_bytes(name), value) {
                let name = escape::escape(name);
                self.problem(path, &format!("cannot set its extended attribute {name}: {error}"));
            }
        }
    }
}

fn time(time: Time) -> Timespec {
    Timespec {
        tv_sec: time.secs,
        tv_nsec: time.nanos.into(),
    }
}
