//! Decides which cluster may change an archive (rule 12 in `lib.rs`).
//!
//! The archive names its *owner* in a small object, and each cluster has a record of its own for each archive. A
//! cluster is the owner while the two agree. Any other cluster is a *guest*, which only reads.
//!
//! A copy of the owner's disks, such as a clone for a test, has the owner's record too. Two things make it a guest:
//!
//! - The record lists the owner's servers by their MAC addresses, and a clone has none of them.
//! - The owner raises a *generation* periodically, first in its record and then in the archive. Disks that are restored
//!   with the same MAC addresses, as in an isolated network, are behind.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_system::escape::printable;
use serde::{Deserialize, Serialize};

use crate::archive::{Archive, holds, owner_key};
use crate::catalog::{self, Listed, put};
use crate::index::INDEX;
use crate::store::Mode;
use crate::{Error, IN_FLIGHT, RecordingId, Result, Volume, hold, policy};

/// The name of the object that names the owner.
pub(crate) const OWNER: &str = ".holdfast/owner";

/// The content of the object, and of a cluster's record. An empty record, which is a guest's, gives the default.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Owner {
    /// A random value, which is new after each takeover.
    id: String,
    generation: u64,
    /// The MAC addresses of all servers that the owner has had.
    #[serde(default)]
    servers: BTreeSet<String>,
    /// The server that has written this, and when. They help an operator to recognize the owner.
    host: String,
    unix_ms: u64,
}

impl Owner {
    fn new(volume: &impl Volume) -> Self {
        Self {
            id: format!("{:032x}", rand::random::<u128>()),
            servers: volume.servers(),
            ..Self::default()
        }
    }

    /// Content that cannot be read matches no cluster, so that only a takeover replaces it.
    fn decode(content: &[u8]) -> Self {
        serde_json::from_slice(content).unwrap_or_default()
    }

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("numbers and strings can be serialised")
            .into()
    }

    fn is_guest(&self) -> bool {
        self.id.is_empty()
    }

    /// True if this record of a cluster makes it the owner of an archive that has `found`. The archive is behind the
    /// record after an interrupted renewal.
    fn matches(&self, found: &Self) -> bool {
        #[cfg(test)]
        if crate::model::Mutation::IgnoreTheOwner.is_on()
            || (crate::model::Mutation::TrustACopiedRecord.is_on() && self.id == found.id)
        {
            return true;
        }
        !self.is_guest() && self.id == found.id && found.generation <= self.generation
    }

    /// True if this record is on a clone. One server in common is enough, because servers are replaced one at a time.
    fn is_cloned(&self, servers: &BTreeSet<String>) -> bool {
        #[cfg(test)]
        if crate::model::Mutation::IgnoreTheServers.is_on() {
            return false;
        }
        !self.servers.is_empty() && !servers.is_empty() && self.servers.is_disjoint(servers)
    }

    fn describe(&self) -> String {
        match jiff::Timestamp::from_millisecond(self.unix_ms.cast_signed()) {
            Ok(time) if !self.is_guest() => {
                format!(
                    "another cluster, which last used it from {} at {time:.0}",
                    printable(&self.host)
                )
            }
            _ => "another cluster".to_owned(),
        }
    }
}

impl Archive {
    fn own_record(&self, volume: &impl Volume) -> Result<Option<Owner>> {
        Ok(volume
            .get(&owner_key(&self.known.id))?
            .map(|value| Owner::decode(&value)))
    }

    fn store_record(&self, volume: &impl Volume, own: &Owner) -> Result<()> {
        volume.commit(None, vec![(owner_key(&self.known.id), Some(own.encode()))])
    }

    async fn read_owner(&self) -> Result<Option<Owner>> {
        let content = self.store.read_small(OWNER).await?;
        self.confirm().await?;
        Ok(content.map(|content| Owner::decode(&content)))
    }

    async fn write_owner(&self, volume: &impl Volume, own: Owner, mode: Mode) -> Result<()> {
        let signed = Owner {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            unix_ms: volume.unix_ms(),
            ..own
        };
        self.store.put_small(OWNER, signed.encode(), mode).await
    }

    /// Fails unless the store still is this archive, and this cluster is its owner. Callers do this before they change
    /// the archive, or delete a local file because of it.
    pub(crate) async fn confirm_owner(&self, volume: &impl Volume) -> Result<()> {
        self.own_generation(volume).await.map(drop)
    }

    /// Like `confirm_owner`, for a caller that has something to do as a guest too.
    pub(crate) async fn is_owned(&self, volume: &impl Volume) -> Result<bool> {
        match self.confirm_owner(volume).await {
            Err(Error::NotOwner(_)) => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    /// Returns the generation that the archive has, if this cluster is its owner.
    async fn own_generation(&self, volume: &impl Volume) -> Result<u64> {
        let mut found = self.read_owner().await?;
        if found.is_none() {
            self.claim(volume).await?;
            found = self.read_owner().await?;
        }
        match (self.own_record(volume)?, found.unwrap_or_default()) {
            (Some(own), found) if own.matches(&found) && own.is_cloned(&volume.servers()) => Err(Error::NotOwner(
                format!("{}, and whose servers have other MAC addresses", found.describe()),
            )),
            (Some(own), found) if own.matches(&found) => Ok(found.generation),
            (_, found) => Err(Error::NotOwner(found.describe())),
        }
    }

    /// Makes this cluster the owner of an archive that has none, unless it is a guest and the archive has recordings.
    /// Those belong to a cluster that has not been upgraded yet.
    async fn claim(&self, volume: &impl Volume) -> Result<()> {
        if self.own_record(volume)?.is_some_and(|own| own.is_guest()) {
            let has_recordings = self.store.list(INDEX).try_next().await?.is_some();
            self.confirm().await?;
            if has_recordings {
                return Ok(());
            }
        }
        // The record is durable first, or a crash would leave an owner that no cluster knows. Other tasks may claim the
        // archive at the same time, and all must use one id.
        let own = {
            let _editing = volume.edit();
            let own = self.own_record(volume)?.filter(|own| !own.is_guest());
            let own = own.unwrap_or_else(|| Owner::new(volume));
            self.store_record(volume, &own)?;
            own
        };
        volume.sync()?;
        match self.write_owner(volume, own, Mode::Create).await {
            Err(Error::NameTaken) => Ok(()),
            outcome => outcome,
        }
    }

    /// Returns true if the cluster has a server that the next renewal must record.
    pub(crate) fn has_new_server(&self, volume: &impl Volume) -> bool {
        let own = self.own_record(volume).ok().flatten();
        own.is_some_and(|own| !volume.servers().is_subset(&own.servers))
    }

    /// Records new servers and raises the generation, which makes every earlier copy of this cluster a guest.
    pub(crate) async fn renew_ownership(&self, volume: &impl Volume) -> Result<()> {
        let generation = self.own_generation(volume).await? + 1;
        let mut own = self.own_record(volume)?.ok_or(Error::Changed)?;
        own.generation = generation;
        own.servers.extend(volume.servers());
        self.store_record(volume, &own)?;
        volume.sync()?;
        self.write_owner(volume, own, Mode::Replace).await
    }

    /// Makes this cluster the owner, because the operator has confirmed that. No purge may run meanwhile. `pause` is
    /// awaited often, so that other work on the same thread can go on.
    ///
    /// The former owner is stopped first. This cluster then learns what that owner has done since the last reindex, and
    /// only then records that it is the owner. After an interruption, neither of them changes the archive.
    pub(crate) async fn take_over(&self, volume: &impl Volume, pause: &impl AsyncFn()) -> Result<()> {
        if self.is_owned(volume).await? {
            return Ok(());
        }
        let own = Owner::new(volume);
        self.write_owner(volume, own.clone(), Mode::Replace).await?;

        let learn = async |listed: Result<Listed>| {
            pause().await;
            self.learn_hold(volume, listed?).await
        };
        let learned = stream::iter(catalog::within(volume, b"")).map(learn);
        learned.buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
        // If an entry cannot be read, the archive does not count as indexed, and nothing is deleted from it.
        self.read_index(volume, pause).await?;

        // The operator of a guest was not shown what `archive.keep_for` deletes of the former owner's recordings.
        let editing = volume.edit();
        volume.commit(
            None,
            vec![(hold::foreign_key(), Some(Bytes::new())), policy::withdrawal()],
        )?;
        drop(editing);
        self.store_record(volume, &own)?;
        volume.sync()?;
        volume.note_moved_copies();
        self.confirm_owner(volume).await
    }

    /// Adds the hold and the retention time in a copy's index entry to the record that the cluster already has.
    async fn learn_hold(&self, volume: &impl Volume, listed: Listed) -> Result<()> {
        #[cfg(test)]
        if crate::model::Mutation::TakeOverWithOldHolds.is_on() {
            return Ok(());
        }
        if !holds(&self.known, &listed.copy) || listed.copy.index_entry.is_empty() {
            return Ok(());
        }
        let indexed = match self.read_entry(&listed.copy.index_entry).await {
            Ok(Some((_, _, indexed))) => indexed,
            Ok(None) | Err(Error::Corrupt(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let _editing = volume.edit();
        let before = catalog::get(volume, &listed.key)?.ok_or(Error::Changed)?;
        let mut copy = before.copy.clone();
        copy.hold = hold::union(copy.hold.iter().chain(&indexed.hold));
        if policy::first_upload(&indexed) > policy::first_upload(&copy) {
            copy.first_upload_unix_ms = policy::first_upload(&indexed).unwrap_or_default();
        }
        if copy == before.copy {
            return Ok(());
        }
        let mut changes = vec![put(before.key, &copy)];
        if copy.hold.is_some() && copy.recording != 0 {
            changes.push(hold::mark(RecordingId(copy.recording), copy.hold.as_ref()));
        }
        volume.commit(None, changes)
    }
}
