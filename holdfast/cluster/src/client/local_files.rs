//! Fetches the files that were changed in a node's local directories, and copies them into the replicated ones.
//!
//! On the active node, a *bind* mounts a replicated directory over a local one. What is changed in the local directory,
//! as on a standby, therefore does not reach the PBX. `crate::server::local_changes` finds those changes.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use crate::server::access;
use crate::server::local_changes::{full_path, relative};
use anyhow::{Result, ensure};
use holdfast_config::link_target;
use holdfast_proto::local_files::local_files_client::LocalFilesClient;
use holdfast_proto::local_files::{Change, Changes, ListRequest, ReadRequest};
use holdfast_system::safe_path::RootedPath;
use rustix::fs::{FileType, OFlags, RenameFlags};

use crate::client::ANSWER_WITHIN;
use crate::client::nodes::{CHANGE_WITHIN, Nodes};

/// Access to the local directories of the node with this position in the configuration.
pub struct LocalFiles<'a>(pub &'a Nodes<'a>, pub usize);

impl LocalFiles<'_> {
    /// Returns the files that have been changed there.
    pub async fn list(&self) -> Result<Changes> {
        let request = async |to| LocalFilesClient::new(to).list(ListRequest {}).await;
        Ok(self.0.call(self.1, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Stops reporting these files until they change again.
    pub async fn dismiss(&self, changes: Vec<Change>) -> Result<()> {
        let request = async |to| LocalFilesClient::new(to).dismiss(Changes { changes, omitted: 0 }).await;
        self.0.call(self.1, CHANGE_WITHIN, request).await.map(drop)
    }

    /// Returns up to a MiB of the local or of the replicated file.
    pub async fn read(&self, change: &Change, replicated: bool, offset: u64) -> Result<Vec<u8>> {
        let change = Some(change.clone());
        let request = async |to| {
            LocalFilesClient::new(to)
                .read(ReadRequest {
                    change,
                    replicated,
                    offset,
                })
                .await
        };
        Ok(self.0.call(self.1, 6 * ANSWER_WITHIN, request).await?.into_inner().data)
    }

    /// Reads the local file in parts, until what was read has the digest that was listed for the change.
    async fn fetch(&self, change: &Change, out: &mut impl Write) -> Result<()> {
        let mut hasher = blake3::Hasher::new();
        while hasher.finalize().to_string() != change.digest {
            let part = self.read(change, false, hasher.count()).await?;
            ensure!(!part.is_empty(), "it has changed again. Repeat the command");
            out.write_all(&part)?;
            hasher.update(&part);
        }
        Ok(())
    }

    /// Replaces the replicated file with the local one, atomically. This must run on the active node. The replaced file
    /// is first copied below `kept`.
    pub async fn copy(&self, change: &Change, kept: &RootedPath) -> Result<()> {
        let mount = RootedPath::open_root(&self.0.0.mount.path)?;
        let target = mount
            .join(link_target("".as_ref(), change.directory.as_ref()))
            .to_root()?
            .join(relative(change));
        access::prepare_parents(&target, &change.parents)?;
        let new = target.with_suffix(".holdfast-new");
        if new.find()?.is_some() {
            new.remove_file()?;
        }
        let replace = async {
            self.create(change, &new, target.find()?.filter(Metadata::is_file))
                .await?;
            keep(&target, &kept.join(link_target("".as_ref(), &full_path(change))))?;
            anyhow::Ok(new.rename(&target, RenameFlags::empty())?)
        };
        replace.await.inspect_err(|_| drop(new.remove_file()))?;
        Ok(target.sync_parent()?)
    }

    /// Creates the file or link `new` with the local content. A file keeps the owner of the one that it replaces, and
    /// gives other users only the rights that both files give them.
    async fn create(&self, change: &Change, new: &RootedPath, replaced: Option<Metadata>) -> Result<()> {
        let mut like = change.access.unwrap_or_default();
        if FileType::from_raw_mode(like.mode) == FileType::Symlink {
            let mut target = Vec::new();
            self.fetch(change, &mut target).await?;
            new.create_symlink(Path::new(OsStr::from_bytes(&target)))?;
            let link = new.node()?;
            ensure!(link.metadata()?.is_symlink(), "something has replaced the new link");
            return Ok(link.set_owner(like.uid, like.gid)?);
        }
        if let Some(old) = replaced {
            // If the groups differ, the members of the old group have the local file's rights for others.
            let group = if old.gid() == like.gid {
                like.mode & 0o070
            } else {
                (like.mode & 0o007) << 3
            };
            like.uid = old.uid();
            like.gid = old.gid();
            like.mode = old.mode() & (0o700 | group | (like.mode & 0o007));
        }
        let mut file = new.create_new()?;
        self.fetch(change, &mut file).await?;
        fchown(&file, Some(like.uid), Some(like.gid))?;
        file.set_permissions(std::fs::Permissions::from_mode(like.mode & 0o777))?;
        Ok(file.sync_all()?)
    }
}

/// Makes a copy that only root can read, if the file exists.
fn keep(file: &RootedPath, copy: &RootedPath) -> io::Result<()> {
    let Some((found, parent)) = file.find()?.zip(copy.parent()) else {
        return Ok(());
    };
    parent.create_directories(&mut RootedPath::sync_parent)?;
    if found.is_symlink() {
        copy.create_symlink(&file.read_link()?)?;
    } else {
        let mut from = file.open_file(OFlags::RDONLY)?;
        let mut to = copy.create_new()?;
        io::copy(&mut from, &mut to)?;
        to.sync_all()?;
    }
    copy.sync_parent()
}
