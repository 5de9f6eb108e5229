//! The index in the archive: one small entry for each copy, from which a restored cluster rebuilds its list.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use holdfast_proto::recordings::{ArchivedCopy, Attributes, IndexEntry};
use prost::Message as _;

use crate::archive::{self, Archive};
use crate::catalog::{self, Listed, put};
use crate::store::Mode;
use crate::{Error, Hash, Result, Volume, hex, names};

const INDEX: &str = ".holdfast/index";

/// A short stand-in for a name, because there may be millions of them.
fn digest(name: &str, hash: &[u8]) -> Hash {
    blake3::hash(&[name.as_bytes(), hash].concat()).into()
}

impl Archive {
    /// Makes the copy one of this archive, and chooses the name of its index entry.
    pub(crate) fn assign(&self, copy: &mut ArchivedCopy, hash: &Hash) {
        (copy.archive, copy.url) = (self.known.id.clone(), self.known.url.clone());
        if copy.index_entry.is_empty() {
            let name = hex(&digest(
                &format!("{} {} {}", copy.archive, copy.recording, copy.object),
                hash,
            ));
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
        self.confirm().await?;
        catalog::update(volume, listed, |old| *old = copy)
    }

    /// Adds the archived recordings that the cluster does not list. No upload or purge may run meanwhile.
    ///
    /// Returns their number, and the objects that could not be read.
    pub async fn reindex(&self, volume: &impl Volume) -> Result<(u64, Vec<(String, Error)>)> {
        catalog::follow_directories(volume)?;
        let mut known = HashSet::new();
        for listed in catalog::within(volume, b"") {
            let Listed { hash, copy, .. } = listed?;
            known.extend([digest(&copy.index_entry, b""), digest(&copy.object, &hash)]);
            known.extend(archive::holds(&self.known, &copy).then(|| digest(&copy.object, b"")));
        }
        let (mut added, mut failures) = (0, Vec::new());
        let mut nested = HashMap::new();
        // The second pass finds the objects of the release af2807b, which have no entries.
        for directory in [INDEX, ""] {
            let mut names = self.store.list(directory);
            while let Some(name) = names.try_next().await? {
                let found = match directory {
                    _ if known.contains(&digest(&name, b"")) => continue,
                    INDEX => self.read_entry(&name).await,
                    _ if name.starts_with(names::RESERVED) || self.is_nested(&name, &mut nested).await? => continue,
                    _ => self
                        .read_label(&name)
                        .await
                        .map(|found| found.filter(|(_, hash, _)| !known.contains(&digest(&name, hash)))),
                };
                match found {
                    Ok(Some((path, hash, mut copy))) => {
                        known.insert(digest(&copy.object, b""));
                        self.assign(&mut copy, &hash);
                        let _editing = volume.edit();
                        volume.commit(None, vec![put(catalog::free_key(volume, &path, &hash, &[])?, &copy)])?;
                        added += 1;
                    }
                    Ok(None) => {}
                    Err(error) => self.confirm().await.map(|()| failures.push((name, error)))?,
                }
            }
        }
        self.confirm().await?;
        if let Some(mut current) = archive::current(volume)?.filter(|current| current.id == self.known.id) {
            current.is_indexed = failures.is_empty();
            volume.commit(None, vec![put(archive::CURRENT, &current)])?;
        }
        volume.sync()?;
        Ok((added, failures))
    }

    /// True if the object belongs to another archive inside this one. `known` has the answers for directories so far.
    async fn is_nested(&self, name: &str, known: &mut HashMap<String, bool>) -> Result<bool> {
        for directory in name.match_indices('/').map(|(end, _)| &name[..end]) {
            if !known.contains_key(directory) {
                let marker = self.store.stat(&format!("{directory}/{}", archive::MARKER)).await?;
                known.insert(directory.to_owned(), marker.is_some());
            }
            if known[directory] {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read_entry(&self, name: &str) -> Result<Option<(Bytes, Hash, ArchivedCopy)>> {
        let Some(content) = self.store.read_small(name).await? else {
            return Ok(None);
        };
        let entry = IndexEntry::decode(&content[..]).unwrap_or_default();
        let is_valid = |copy: &ArchivedCopy| {
            copy.index_entry == name && names::is_plain(&copy.indexed_path) && names::is_plain(copy.object.as_bytes())
        };
        let (Ok(hash), Some(mut copy)) = (entry.hash[..].try_into(), entry.copy.filter(is_valid)) else {
            return Err(Error::Corrupt("the index entry"));
        };
        copy.left_to_user = false;
        Ok(Some((copy.indexed_path.clone(), hash, copy)))
    }

    /// An object without a label was not written by Holdfast, and is ignored.
    async fn read_label(&self, name: &str) -> Result<Option<(Bytes, Hash, ArchivedCopy)>> {
        Ok(self.store.stat(name).await?.and_then(|found| {
            let hash = found.label?;
            let copy = ArchivedCopy {
                object: name.to_owned(),
                verified_unix_ms: found.modified_unix_s.max(1) as u64 * 1000,
                attributes: Some(Attributes {
                    size: found.size,
                    mode: 0o640,
                    mtime_s: found.modified_unix_s,
                    ..Attributes::default()
                }),
                attributes_unknown: true,
                ..ArchivedCopy::default()
            };
            Some((names::path_of(name, &hash)?, hash, copy))
        }))
    }
}
