//! Stores what `Lineage` must know after a restart, even if no peer is reachable: whether this store is obsolete, its
//! relation with each peer, and when its history has served. docs/internals/formats.md describes the files.
//!
//! A file that is lost or corrupt is not an error, because the peers report the same facts again.

use super::contest::Origin;
use super::lineage::Lineage;
use super::relations::PeerRecord;
use super::service::Service;
use super::store_ids::fingerprint;
use super::unshared::{Unshared, unix_ms};
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::state_file::{self, Contents};
use holdfast_storage::error::StoreError;
use holdfast_storage::log::LogReader;
use holdfast_storage::meta::Meta;
use holdfast_storage::open::kept::last_change_of;
use holdfast_storage::open::{Opened, recover};
use holdfast_storage::resync;
use holdfast_storage::store::identity::{Identity, hex};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const RELATIONS: &str = "relations";
const SERVICE: &str = "service";
const CONFIRMED: &str = "confirmed";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    data: T,
}

#[derive(Default, Serialize, Deserialize)]
struct StoredRelations {
    /// The fingerprint of this node's store id. A resync or a recovery changes it, which ends all relations.
    store: u64,
    peers: BTreeMap<u64, PeerRecord>,
}

/// An operator's confirmation of a forced recovery. Times are Unix milliseconds.
#[derive(Serialize, Deserialize)]
struct Confirmation {
    /// The fingerprint of the id that the recovery gives the store.
    store: u64,
    confirmed_ms: u64,
    /// The time of the last change before the recovery.
    separated_ms: u64,
}

/// Returns `None` if the file is absent, corrupt or of another version.
fn read<T: DeserializeOwned>(disk: &impl Disk, path: &str) -> Result<Option<T>, StoreError> {
    let stored = match state_file::read(disk, path)? {
        Contents::Absent => return Ok(None),
        Contents::Corrupt => None,
        Contents::Text(text) => serde_json::from_str::<Versioned<T>>(&text).ok(),
    };
    let data = stored.filter(|file| file.version == VERSION).map(|file| file.data);
    if data.is_none() {
        tracing::warn!(
            file = path,
            "this file in the store is corrupt or from a later release, and is ignored"
        );
    }
    Ok(data)
}

fn write<T: Serialize>(disk: &impl Disk, path: &str, data: T) -> Result<(), StoreError> {
    let version = VERSION;
    let text = serde_json::to_string(&Versioned { version, data }).expect("the types have only numbers and names");
    state_file::write(disk, path, &format!("{text}\n"))
}

/// Records when an operator has confirmed the forced recovery of this store. Call it before `recover::force`, with the
/// same store id. It has no effect unless that recovery is completed.
pub fn record_confirmation<D: Disk, M: Meta>(
    opened: &Opened<D, M>,
    store_id: [u8; 16],
    confirmed_ms: u64,
) -> Result<(), StoreError> {
    let confirmation = Confirmation {
        store: fingerprint(&hex(&store_id)),
        confirmed_ms,
        separated_ms: last_change_of(opened).map_or(0, unix_ms),
    };
    write(opened.store.data.disk(), CONFIRMED, confirmation)
}

/// Returns the history of a store without reading its metadata, or 0 if none is recorded.
pub(crate) fn recorded_history(disk: &impl Disk) -> Result<u64, StoreError> {
    Ok(read::<Service>(disk, SERVICE)?.unwrap_or_default().history)
}

/// Reads the relations of a store that is not open, by the peers' Raft ids.
pub(crate) fn stored_relations(disk: &impl Disk, store_id: &str) -> Result<BTreeMap<u64, PeerRecord>, StoreError> {
    let stored = read::<StoredRelations>(disk, RELATIONS)?.filter(|stored| stored.store == fingerprint(store_id));
    Ok(stored.unwrap_or_default().peers)
}

/// Returns true if a store that is not open was recovered, or has lost against another side. No leader can then replace
/// the end of its log, so all of it counts.
pub(crate) fn never_rejoins(disk: &impl Disk, identity: &Identity) -> Result<bool, StoreError> {
    let relations = stored_relations(disk, &hex(&identity.store))?;
    let is_left_out = |peer: &PeerRecord| peer.relation.is_lasting_conflict() && peer.own_unshared.is_some();
    let has_lost = recover::outlived(disk)?.is_some() || relations.values().any(is_left_out);
    Ok(has_lost || recover::is_recovering(disk)?)
}

/// Remembers what is on the disk, so that only changes are written.
#[derive(Default)]
pub(in crate::node) struct LineageFiles {
    is_obsolete: bool,
    /// True once the store has recorded which peer has the file system.
    is_elsewhere: bool,
    relations: BTreeMap<u64, PeerRecord>,
    service: Service,
    /// For each peer, the part of the log in which the unshared writes were searched last.
    searched: BTreeMap<u64, Unshared>,
}

impl LineageFiles {
    /// Reads the files, and builds the `Lineage` from them and from the store's metadata.
    pub(in crate::node) fn load<D: Disk, M: Meta>(opened: &Opened<D, M>) -> Result<(Self, Lineage), StoreError> {
        let (store, store_id) = (&opened.store, hex(&opened.identity.store));
        let (meta, disk) = (&store.meta, store.data.disk());
        let files = Self {
            relations: stored_relations(disk, &store_id)?,
            service: read(disk, SERVICE)?.unwrap_or_default(),
            ..Self::default()
        };
        let mut lineage = Lineage::new(resync::history(meta)?, resync::succeeds(meta)?);
        lineage.origin = Origin::new(recover::replaced(disk)?, opened.identity.joined, store.ancestry());
        // At the first start after a forced recovery, the service record begins with the operator's confirmation.
        let mut service = files.service.clone();
        if let Some(confirmation) =
            read::<Confirmation>(disk, CONFIRMED)?.filter(|confirmation| confirmation.store == fingerprint(&store_id))
            && service.history != lineage.history()
        {
            service = Service {
                history: lineage.history(),
                confirmed_ms: confirmation.confirmed_ms,
                separated_ms: confirmation.separated_ms,
                periods: Vec::new(),
            };
        }
        lineage.restore(fingerprint(&store_id), files.relations.clone(), service);
        if let Some(by) = recover::outlived(disk)? {
            lineage.is_outlived_by(&by);
        }
        if let Some(at) = recover::elsewhere(disk)? {
            lineage.record_peer_with_data(&at);
        }
        Ok((files, lineage))
    }

    /// Writes what has changed. The service record is normally written at intervals; `is_final` writes it now.
    pub(in crate::node) fn save<D: Disk>(
        &mut self,
        disk: &D,
        log: &LogReader<D>,
        lineage: &Lineage,
        is_final: bool,
    ) -> Result<(), StoreError> {
        if let Some(by) = lineage.outlived().filter(|_| !self.is_obsolete) {
            recover::outlive(disk, by)?;
            self.is_obsolete = true;
        }
        if let Some(at) = lineage.elsewhere().filter(|_| !self.is_elsewhere) {
            recover::note_elsewhere(disk, at)?;
            self.is_elsewhere = true;
        }
        self.find_unshared_writes(log, lineage);
        let peers = lineage.relations();
        if peers != self.relations {
            let stored = StoredRelations {
                store: lineage.store(),
                peers,
            };
            write(disk, RELATIONS, &stored)?;
            self.relations = stored.peers;
        }
        if let Some(service) = lineage.service_to_save(&self.service, is_final) {
            write(disk, SERVICE, &service)?;
            self.service = service;
        }
        Ok(())
    }

    /// Searches the log for the writes that each winning peer lacks. A range that was searched last time is skipped.
    fn find_unshared_writes<D: Disk>(&mut self, log: &LogReader<D>, lineage: &Lineage) {
        // Until the older segments are indexed, the log seems to start later than it does.
        let unshared = lineage.unshared().into_iter().filter(|_| log.is_whole());
        let searched = std::mem::replace(&mut self.searched, unshared.collect());
        for (peer, unshared) in self
            .searched
            .iter()
            .filter(|(peer, unshared)| searched.get(peer) != Some(unshared))
        {
            // A log that cannot be read may have any writes. The reader is cloned because it caches a batch.
            let writes = unshared
                .writes(&log.clone())
                .unwrap_or_else(|_| Some(Default::default()));
            lineage.set_unshared(*peer, writes);
        }
    }
}
