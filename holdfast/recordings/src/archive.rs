//! The identity of an archive (rule 2): a marker in it, which the cluster remembers together with its address.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use holdfast_proto::recordings::{ArchivedCopy, KnownArchive};
use prost::Message as _;

use crate::catalog::{self, put};
use crate::store::Mode;
use crate::{Error, Result, Store, Volume};

pub(crate) const MARKER: &str = ".holdfast/archive-id";
const MARKER_START: &str = "holdfast archive ";
pub(crate) const CURRENT: Bytes = Bytes::from_static(b"mrec/archive");
/// Followed by the URL, a NUL and the endpoint.
const ADDRESSES: &str = "mrec/address/";

/// An archive whose marker has been read.
pub struct Archive {
    pub store: Box<dyn Store>,
    pub known: KnownArchive,
    /// The names of the objects that are being uploaded.
    pub(crate) reserved: Rc<RefCell<BTreeSet<String>>>,
}

fn decode(value: Bytes) -> Result<KnownArchive> {
    KnownArchive::decode(value).map_err(|_| Error::Corrupt("the record of an archive"))
}

fn address_key(address: &KnownArchive) -> Bytes {
    format!("{ADDRESSES}{}\0{}", address.url, address.endpoint).into()
}

/// The archive that was used last.
pub fn current(volume: &impl Volume) -> Result<Option<KnownArchive>> {
    volume.get(&CURRENT)?.map(decode).transpose()
}

/// The archive that was last seen at this address.
pub fn known_at(volume: &impl Volume, address: &KnownArchive) -> Result<Option<KnownArchive>> {
    volume.get(&address_key(address))?.map(decode).transpose()
}

/// Every address that has been used.
pub fn all_known(volume: &impl Volume) -> Result<Vec<KnownArchive>> {
    volume.scan(ADDRESSES.into()).map(|found| decode(found?.1)).collect()
}

/// True if the copy was uploaded to this archive. The release af2807b recorded only the URL.
pub fn holds(archive: &KnownArchive, copy: &ArchivedCopy) -> bool {
    match copy.archive.as_str() {
        "" => copy.url == archive.url,
        id => id == archive.id,
    }
}

/// Reads the identity of the archive in the store.
pub async fn marker(store: &dyn Store) -> Result<Option<String>> {
    let parse = |content: Vec<u8>| {
        let text = String::from_utf8_lossy(&content);
        let id = text.trim_end().strip_prefix(MARKER_START).map(str::to_owned);
        id.ok_or(Error::Corrupt("the archive's marker .holdfast/archive-id"))
    };
    store.read_small(MARKER).await?.map(parse).transpose()
}

/// True if the release af2807b uploaded to this URL, and none of those objects is there.
async fn lacks_old_objects(volume: &impl Volume, store: &dyn Store, url: &str) -> Result<bool> {
    let mut has_uploaded = false;
    for listed in catalog::within(volume, b"") {
        let listed = listed?;
        if listed.is_intact() && listed.copy.archive.is_empty() && listed.copy.url == url {
            if store.stat(&listed.copy.object).await?.is_some() {
                return Ok(false);
            }
            has_uploaded = true;
        }
    }
    Ok(has_uploaded)
}

impl Archive {
    /// Opens the configured archive and makes it the current one. `address.id` is a random identity for a new archive.
    ///
    /// An address that has been used before must have the same marker as then, unless `is_replaced`.
    pub async fn attach(
        volume: &impl Volume,
        store: Box<dyn Store>,
        address: KnownArchive,
        is_replaced: bool,
    ) -> Result<Self> {
        let last = current(volume)?;
        let expected = known_at(volume, &address)?.filter(|_| !is_replaced);
        let id = match (marker(&*store).await?, expected) {
            (Some(found), _) if last.as_ref().is_some_and(|last| last.id == found) => found,
            (_, Some(expected)) => expected.id,
            (Some(found), None) => found,
            (None, None) => {
                // An upgrade may happen while a share is not mounted.
                let may_be_unmounted = !is_replaced && !address.url.starts_with("s3://");
                if may_be_unmounted && last.is_none() && lacks_old_objects(volume, &*store, &address.url).await? {
                    return Err(Error::WrongMarker(address.url));
                }
                let content = format!("{MARKER_START}{}\n", address.id);
                store.put_small(MARKER, content.into(), Mode::Create).await?;
                address.id
            }
        };
        let is_indexed = last.as_ref().is_some_and(|last| last.id == id && last.is_indexed);
        let archive = Self::open(
            store,
            KnownArchive {
                id,
                is_indexed,
                ..address
            },
        )
        .await?;
        let known = &archive.known;
        if last.as_ref() != Some(known) {
            volume.commit(None, vec![put(CURRENT, known), put(address_key(known), known)])?;
            volume.sync()?;
        }
        Ok(archive)
    }

    /// Opens an archive that the cluster knows.
    pub async fn open(store: Box<dyn Store>, known: KnownArchive) -> Result<Self> {
        let reserved = Rc::default();
        let archive = Self { store, known, reserved };
        archive.confirm().await.map(|()| archive)
    }

    /// True if the release af2807b uploaded the copy to a URL that is not known to be another archive. If the object is
    /// in this archive, it has then been moved here.
    pub(crate) fn may_claim(&self, volume: &impl Volume, copy: &ArchivedCopy) -> Result<bool> {
        let is_other = |known: &KnownArchive| known.url == copy.url && known.id != self.known.id;
        Ok(copy.archive.is_empty() && !all_known(volume)?.iter().any(is_other))
    }

    /// Takes over from an earlier connection, whose uploads may still be running.
    #[must_use]
    pub fn succeeding(self, earlier: Option<&Self>) -> Self {
        let reserved = Rc::clone(&earlier.unwrap_or(&self).reserved);
        Self { reserved, ..self }
    }

    /// Fails unless the store still is this archive. What was read from the store counts only after this.
    pub async fn confirm(&self) -> Result<()> {
        let is_same = marker(&*self.store).await?.as_ref() == Some(&self.known.id);
        #[cfg(test)]
        let is_same = is_same || crate::model::Mutation::TrustTheAddress.is_on();
        is_same
            .then_some(())
            .ok_or_else(|| Error::WrongMarker(self.known.url.clone()))
    }
}
