//! Finds out whether a copy in a directory archive would outlast this node, before its local file is deleted.
//!
//! A directory can be on this node's own disk, as when its share is not mounted. Each other PBX server is therefore
//! asked whether it finds the copy. It must find it on the same type of file system, or this node is itself the file
//! server.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::peers::{PeerError, Peers};
use holdfast_config::recordings::{Archive as Settings, Location};
use holdfast_proto::recordings::retention_client::RetentionClient;
use holdfast_proto::recordings::{FindCopyRequest, FoundCopy};
use holdfast_system::escape;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::catalog::Listed;
use crate::{Error, store};

const SHARE_ANSWERS_WITHIN: Duration = Duration::from_secs(10);
const PEER_ANSWERS_WITHIN: Duration = Duration::from_secs(15);
/// Limits the threads that a share which hangs can block.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

fn directory(settings: Option<&Settings>) -> Option<PathBuf> {
    match &settings?.location {
        Location::Directory(path) => Some(path.clone()),
        Location::S3 { .. } => None,
    }
}

/// Looks for a copy in the directory that this node's settings name.
pub(crate) async fn find(settings: Option<&Settings>, request: FindCopyRequest) -> FoundCopy {
    let lookup = async {
        let directory = directory(settings).ok_or("its archive is not a directory")?;
        let shown = escape::path(&directory);
        let permit = LOOKUPS.acquire().await.map_err(|error| error.to_string())?;
        let found = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            store::file_system_of(&directory, &request.object, request.size, &request.hash)
        });
        match found.await.map_err(|error| error.to_string())? {
            Ok(Some(file_system)) => Ok(file_system),
            Ok(None) => Err(format!("{shown} does not have it there")),
            Err(error) => Err(format!("{shown}: {error}")),
        }
    };
    let outcome = timeout(SHARE_ANSWERS_WITHIN, lookup).await;
    match outcome.unwrap_or_else(|_| Err("the share does not answer".to_owned())) {
        Ok(file_system) => FoundCopy {
            file_system,
            failure: String::new(),
        },
        Err(failure) => FoundCopy {
            file_system: 0,
            failure,
        },
    }
}

/// Decides from this node's view and the answers of the other PBX servers. One of them must confirm the copy, and none
/// may contradict. Without any answer, the file waits.
fn judge(own: &FoundCopy, answers: &[(String, FoundCopy)]) -> Result<bool, Error> {
    if !own.failure.is_empty() {
        return Err(Error::Unreachable(format!("cannot find its copy: {}", own.failure)));
    }
    for (peer, found) in answers {
        if !found.failure.is_empty() {
            let why = escape::printable(&found.failure);
            return Err(Error::NotShared(format!("{peer} cannot see its archived copy ({why})")));
        }
        if found.file_system != own.file_system {
            return Err(Error::NotShared(format!(
                "{peer} has the archive on another type of file system, so one of the two nodes may be its file server"
            )));
        }
    }
    Ok(!answers.is_empty())
}

/// Asks the peers on behalf of the archiver, which has a thread of its own.
pub(crate) struct Sharing {
    pub peers: Arc<Peers>,
    /// The runtime to which the channels to the peers belong.
    pub control: Handle,
}

impl Sharing {
    /// Returns true if the copy would outlast this node, false while that is not known, and an error if it would not.
    pub(crate) async fn outlasts_node(&self, settings: &Settings, listed: &Listed) -> Result<bool, Error> {
        if directory(Some(settings)).is_none() {
            return Ok(true);
        }
        let request = FindCopyRequest {
            object: listed.copy.object.clone(),
            size: listed.copy.attributes.map_or(0, |attributes| attributes.size),
            hash: listed.hash.to_vec().into(),
        };
        let mut answers = Vec::new();
        for peer in self.peers.client.names() {
            let status = self.peers.last_status(&peer);
            if status.is_some_and(|status| status.priority != Some(0))
                && let Some(found) = self.ask(peer.clone(), request.clone()).await
            {
                answers.push((peer, found));
            }
        }
        judge(&find(Some(settings), request).await, &answers)
    }

    /// Returns `None` if the peer does not answer. Status reports that peer already.
    async fn ask(&self, peer: String, request: FindCopyRequest) -> Option<FoundCopy> {
        let client = Arc::clone(&self.peers.client);
        let call = async move {
            let find_copy = |channel| async move { RetentionClient::new(channel).find_copy(request).await };
            client.call(&peer, PEER_ANSWERS_WITHIN, find_copy).await
        };
        let answer: Result<FoundCopy, PeerError> = self.control.spawn(call).await.ok()?;
        answer.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NFS: u64 = 0x6969;
    const EXT4: u64 = 0xef53;

    fn on(file_system: u64) -> FoundCopy {
        FoundCopy {
            file_system,
            failure: String::new(),
        }
    }

    #[test]
    fn a_copy_counts_if_a_peer_confirms_it_and_none_contradicts() {
        let missing = FoundCopy {
            file_system: 0,
            failure: "not there".to_owned(),
        };
        let verdict = |own: u64, answers: &[FoundCopy]| {
            let answers = Vec::from_iter(answers.iter().map(|found| ("n2".to_owned(), found.clone())));
            judge(&on(own), &answers).ok()
        };
        assert_eq!(verdict(NFS, &[on(NFS)]), Some(true));
        assert_eq!(verdict(NFS, &[]), Some(false));
        assert_eq!(verdict(NFS, &[on(NFS), missing]), None);
        assert_eq!(verdict(EXT4, &[on(NFS)]), None);
    }
}
