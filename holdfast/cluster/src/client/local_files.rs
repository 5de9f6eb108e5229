//! Fetches the files that were changed in a node's local directories, and copies them into the replicated ones.
//!
//! On the active node, a *bind* mounts a replicated directory over a local one. What is changed in the local directory,
//! as on a standby, therefore does not reach the PBX. `crate::server::local_changes` finds those changes.

use std::fs::Metadata;
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Result, ensure};
use holdfast_config::link_target;
use holdfast_proto::local_files::local_files_client::LocalFilesClient;
use holdfast_proto::local_files::{Change, Changes, ListRequest, ReadRequest};
use holdfast_proto::software::Access;
use holdfast_system::safe_path::RootedPath;

use crate::client::ANSWER_WITHIN;
use crate::client::nodes::{CHANGE_WITHIN, Nodes};
use crate::server::file_copy::{self, Replaced, Replacement, own_access, prepare_parents};
use crate::server::local_changes::{full_path, relative};

/// Access to the local directories of the node with this position in the configuration.
pub(crate) struct LocalFiles<'a>(pub &'a Nodes<'a>, pub usize);

impl LocalFiles<'_> {
    /// Returns the files that have been changed there.
    pub(crate) async fn list(&self) -> Result<Changes> {
        let request = async |to| LocalFilesClient::new(to).list(ListRequest {}).await;
        Ok(self.0.call(self.1, CHANGE_WITHIN, request).await?.into_inner())
    }

    /// Stops reporting these files until they change again.
    pub(crate) async fn dismiss(&self, changes: Vec<Change>) -> Result<()> {
        let request = async |to| LocalFilesClient::new(to).dismiss(Changes { changes, omitted: 0 }).await;
        self.0.call(self.1, CHANGE_WITHIN, request).await.map(drop)
    }

    /// Returns up to a MiB of the local or of the replicated file.
    pub(crate) async fn read(&self, change: &Change, replicated: bool, offset: u64) -> Result<Vec<u8>> {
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
    /// is first copied into `kept`, where only root can read it.
    pub(crate) async fn copy(&self, change: &Change, kept: &Replaced) -> Result<()> {
        let mount = RootedPath::open_root(&self.0.0.mount.path)?;
        let target = mount
            .join(link_target("".as_ref(), change.directory.as_ref()))
            .to_root()?
            .join(relative(change));
        prepare_parents(&target, &change.parents)?;
        let mut new = Replacement::begin(&target)?;
        self.fetch(change, &mut new.contents).await?;
        let mut like = change.access.unwrap_or_default();
        if let Some(old) = target.find()? {
            let private = own_access(old.mode() & libc::S_IFMT | 0o600);
            let contents = file_copy::open(&target, old.mode(), 0)?;
            file_copy::put(&kept.place(&full_path(change)), private, contents)?;
            if old.is_file() && like.mode & libc::S_IFMT != libc::S_IFLNK {
                like = combine(&old, like);
            }
        }
        Ok(new.finish(like)?)
    }
}

/// A file keeps the owner of the one that it replaces, and gives other users only the rights that both files give them.
fn combine(old: &Metadata, local: Access) -> Access {
    // If the groups differ, the members of the old group have the local file's rights for others.
    let others = local.mode & 0o007;
    let group = if old.gid() == local.gid {
        local.mode & 0o070
    } else {
        others << 3
    };
    Access {
        mode: old.mode() & (0o700 | group | others),
        uid: old.uid(),
        gid: old.gid(),
    }
}
