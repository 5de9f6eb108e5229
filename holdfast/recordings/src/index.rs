//! Writes the index in the archive. It has one small object, an *entry*, for each archived copy of a recording. A
//! restored cluster rebuilds its list of copies from these entries (see `reindex`).

use bytes::Bytes;
use holdfast_proto::recordings::{ArchivedCopy, IndexEntry};
use prost::Message as _;

use crate::archive::Archive;
use crate::catalog::{self, Listed};
use crate::store::Mode;
use crate::{Hash, Result, Volume, hex};

pub(crate) const INDEX: &str = ".holdfast/index";

impl Archive {
    /// Sets this archive as the copy's archive, and chooses the name of its index entry if it has none. The caller
    /// stores the changed record.
    pub(crate) fn assign(&self, copy: &mut ArchivedCopy, hash: &Hash) {
        copy.archive = self.known.id.clone();
        copy.url = self.known.url.clone();
        if copy.index_entry.is_empty() {
            let identity = format!("{} {} {}", copy.archive, copy.recording, copy.object);
            let name = hex(blake3::hash(&[identity.as_bytes(), hash].concat()).as_bytes());
            copy.index_entry = format!("{INDEX}/{}/{}", &name[..2], &name[2..32]);
        }
    }

    /// Writes the index entry of a copy whose object has been checked, and records the copy as intact.
    pub(crate) async fn publish(&self, volume: &impl Volume, listed: &mut Listed, verified_unix_ms: u64) -> Result<()> {
        let indexed_path = listed.path.clone();
        let copy = ArchivedCopy {
            verified_unix_ms,
            missing: false,
            indexed_path,
            ..listed.copy.clone()
        };
        let entry = IndexEntry {
            hash: Bytes::copy_from_slice(&listed.hash),
            copy: Some(copy.clone()),
        };
        self.store
            .put_small(&copy.index_entry, entry.encode_to_vec().into(), Mode::Replace)
            .await?;
        // The record claims that the entry exists, so it changes only once the entry is known to be in the right
        // archive.
        self.confirm().await?;
        catalog::update(volume, listed, |old| *old = copy)
    }
}
