//! Opens an archive and makes sure that it is the expected one (rule 2 in `lib.rs`).
//!
//! An address (URL and endpoint) does not identify an archive: the archive may have moved, or a share may not be
//! mounted. Each archive therefore has a *marker*, which is a small object with a random id. The cluster remembers
//! which id it has seen at each address.
//!
//! Release 0.1.0 (commit af2807b) wrote no marker, so the records of its uploads have only a URL.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use holdfast_proto::recordings::{ArchivedCopy, KnownArchive};
use prost::Message as _;

use crate::catalog::{self, put};
use crate::store::Mode;
use crate::{Error, Result, Store, Volume};

/// The name of the marker object. Its content is `MARKER_START` and the id.
pub(crate) const MARKER: &str = ".holdfast/archive-id";
const MARKER_START: &str = "holdfast archive ";
/// The key of the record of the archive that was used last.
pub(crate) const CURRENT: Bytes = Bytes::from_static(b"mrec/archive");
/// The prefix of the keys that record the archive at each address. The URL, a NUL and the endpoint follow.
const ADDRESSES: &str = "mrec/address/";

/// An archive whose marker has been read.
pub(crate) struct Archive {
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

/// Returns the key of the record that says whether this cluster owns the archive; see `owner`.
pub(crate) fn owner_key(archive_id: &str) -> Bytes {
    format!("mrec/owner/{archive_id}").into()
}

/// Returns the archive that was used last.
pub(crate) fn current(volume: &impl Volume) -> Result<Option<KnownArchive>> {
    volume.get(&CURRENT)?.map(decode).transpose()
}

/// Returns the archive that was last seen at this address.
pub(crate) fn known_at(volume: &impl Volume, address: &KnownArchive) -> Result<Option<KnownArchive>> {
    volume.get(&address_key(address))?.map(decode).transpose()
}

/// Returns every address that has been used, each with the archive that was last seen there.
pub(crate) fn all_known(volume: &impl Volume) -> Result<Vec<KnownArchive>> {
    volume.scan(ADDRESSES.into()).map(|found| decode(found?.1)).collect()
}

/// Returns true if the record says that the copy was uploaded to this archive. A record of release 0.1.0 has no archive
/// id, so its URL is compared.
pub(crate) fn holds(archive: &KnownArchive, copy: &ArchivedCopy) -> bool {
    match copy.archive.as_str() {
        "" => copy.url == archive.url,
        id => id == archive.id,
    }
}

/// Reads the archive's id from its marker. Returns `None` if there is no marker.
pub(crate) async fn marker(store: &dyn Store) -> Result<Option<String>> {
    let parse = |content: Vec<u8>| {
        let text = String::from_utf8_lossy(&content);
        let id = text.trim_end().strip_prefix(MARKER_START).map(str::to_owned);
        id.ok_or(Error::Corrupt("the archive's marker .holdfast/archive-id"))
    };
    store.read_small(MARKER).await?.map(parse).transpose()
}

/// Returns true if release 0.1.0 uploaded recordings to this URL, and the store has none of those objects.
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
    /// Opens the configured archive and records it as the current one. If the archive is new, this writes its marker
    /// with `address.id`, which the caller has chosen at random.
    ///
    /// An address that has been used before must still have the same marker, unless `is_replaced` says that the
    /// operator has replaced the archive.
    pub(crate) async fn attach(
        volume: &impl Volume,
        store: Box<dyn Store>,
        address: KnownArchive,
        is_replaced: bool,
    ) -> Result<Self> {
        let last = current(volume)?;
        let expected = known_at(volume, &address)?.filter(|_| !is_replaced);
        // Decide which id the archive must have. `open` below fails if the marker has another.
        let id = match (marker(&*store).await?, expected) {
            // This is the current archive, possibly at a new address.
            (Some(found), _) if last.as_ref().is_some_and(|last| last.id == found) => found,
            // The address has been used before, so a missing or different marker is an outage.
            (_, Some(expected)) => expected.id,
            // The archive exists already, but is new at this address.
            (Some(found), None) => found,
            (None, None) => {
                // After an upgrade from release 0.1.0, an existing archive has no marker yet. If its share is not
                // mounted at that moment, the empty mount point must not become the archive.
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
            let mut changes = vec![put(CURRENT, known), put(address_key(known), known)];
            // A cluster is a guest of an archive that it sees for the first time. One that knows an archive and has no
            // such record has used it with a release that knew no owners.
            let is_new = all_known(volume)?.iter().all(|other| other.id != known.id);
            if is_new && volume.get(&owner_key(&known.id))?.is_none() {
                changes.push((owner_key(&known.id), Some(Bytes::new())));
            }
            volume.commit(None, changes)?;
            volume.sync()?;
        }
        Ok(archive)
    }

    /// Opens an archive that the cluster knows. It fails unless the store has that archive's marker.
    pub(crate) async fn open(store: Box<dyn Store>, known: KnownArchive) -> Result<Self> {
        let reserved = Rc::default();
        let archive = Self { store, known, reserved };
        archive.confirm().await.map(|()| archive)
    }

    /// Returns true if this archive may adopt a copy of release 0.1.0, whose record has no archive id. That is allowed
    /// unless the copy's URL is known to belong to another archive. If the object is found here, it has been moved
    /// here.
    pub(crate) fn may_adopt(&self, volume: &impl Volume, copy: &ArchivedCopy) -> Result<bool> {
        let is_other = |known: &KnownArchive| known.url == copy.url && known.id != self.known.id;
        Ok(copy.archive.is_empty() && !all_known(volume)?.iter().any(is_other))
    }

    /// Shares the reserved object names with an earlier connection to the archive, whose uploads may still be running.
    #[must_use]
    pub(crate) fn succeeding(self, earlier: Option<&Self>) -> Self {
        let reserved = Rc::clone(&earlier.unwrap_or(&self).reserved);
        Self { reserved, ..self }
    }

    /// Reads the marker, and fails unless the store still is this archive. A share can be unmounted at any time, so
    /// callers confirm the archive before they rely on what they have read from it.
    pub(crate) async fn confirm(&self) -> Result<()> {
        let is_same = marker(&*self.store).await?.as_ref() == Some(&self.known.id);
        #[cfg(test)]
        let is_same = is_same || crate::model::Mutation::TrustTheAddress.is_on();
        is_same
            .then_some(())
            .ok_or_else(|| Error::WrongMarker(self.known.url.clone()))
    }
}
