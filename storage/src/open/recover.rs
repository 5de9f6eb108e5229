//! Forced recovery, which starts a new history from the only remaining replica. Every entry in its log then counts as
//! committed. This replica and all replicas that are resynced from it refuse any store with another history, including
//! the old stores of the lost nodes.

pub use crate::log::last_change::last_change;

use crate::apply::{Applier, Redo};
use crate::disk::{Disk, state_file};
use crate::error::StoreError;
use crate::integrity::repair::{Key, Since};
use crate::log::{HardState, Log};
use crate::meta::{Meta, key};
use crate::open::{self, Opened};
use crate::resync;
use crate::store::Store;
use crate::store::identity::{Identity, hex, unhex};
use crate::store::{checkpoint, kept};
use crate::types::{LogIndex, Term};
use bytes::Bytes;
use std::sync::Arc;

/// The recovery mark. This file exists while the recovered replica waits for the first of its new peers.
const MARK: &str = "recovering";
const REST: &str = "recovering.rest";
const NEW: &str = "recovering.new";
/// This file exists while a recovery applies the whole log, including entries that are not committed.
const BEGUN: &str = "recovering.begun";
/// This file exists if another replica was recovered and has superseded this store. It holds the name of the node that
/// reported this.
const OUTLIVED: &str = "outlived";
/// This file exists if the store was empty while another node had the file system. It holds that node's name.
const ELSEWHERE: &str = "data-elsewhere";
/// The file with the store ids of the peers. A recovery removes it, because those stores are lost.
const PEERS: &str = "peers";

pub fn is_recovering<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    state_file::exists(disk, MARK)
}

/// Facts about a store before its forced recovery. They are stored in the recovery mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replaced {
    /// The store's previous history, or zero if an older release wrote the mark.
    pub history: u64,
    /// The term of the last entry in its log.
    pub last_term: Term,
    /// The `joined` index of its identity.
    pub joined: LogIndex,
    /// True if another node served alone in that history, and may still do so.
    pub had_lone_node: bool,
}

/// Reads the facts from the recovery mark. Returns the default if the store has no mark, or a mark without these facts.
pub fn replaced<D: Disk>(disk: &D) -> Result<Replaced, StoreError> {
    let text = state_file::read_plain(disk, MARK)?.unwrap_or_default();
    let numbers: Result<Vec<u64>, _> = text.split_ascii_whitespace().map(str::parse).collect();
    Ok(match numbers.as_deref() {
        Ok(&[history, last_term, joined, had_lone_node]) => Replaced {
            history,
            last_term: Term(last_term),
            joined: LogIndex(joined),
            had_lone_node: had_lone_node != 0,
        },
        _ => Replaced::default(),
    })
}

/// Writes the recovery mark, unless one exists. An existing mark means that the store has had no quorum since the
/// previous recovery, so it still replaces the same history.
fn mark<D: Disk>(disk: &D, replaced: Replaced) -> Result<(), StoreError> {
    if is_recovering(disk)? {
        return Ok(());
    }
    let Replaced {
        history,
        last_term,
        joined,
        had_lone_node,
    } = replaced;
    write(
        disk,
        MARK,
        &format!("{history} {last_term} {joined} {}\n", u8::from(had_lone_node)),
    )
}

/// Returns true if a recovery was interrupted while it applied the log. The store may then contain uncommitted changes,
/// which a cluster member would wrongly treat as committed.
pub fn was_begun<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    state_file::exists(disk, BEGUN)
}

/// Keeps the daemon from using the store until a recovery has finished.
pub(super) fn begin<D: Disk>(disk: &D) -> Result<(), StoreError> {
    write(disk, BEGUN, "\n")
}

/// Removes the recovery mark. Call this when a quorum works with the recovered store.
pub fn end<D: Disk>(disk: &D) -> Result<(), StoreError> {
    state_file::remove(disk, MARK)
}

/// Records that a newer history has superseded this store, as reported by the node `by`. This store must never again be
/// part of a quorum.
pub fn outlive<D: Disk>(disk: &D, by: &str) -> Result<(), StoreError> {
    write(disk, OUTLIVED, &format!("{by}\n"))
}

pub fn outlived<D: Disk>(disk: &D) -> Result<Option<String>, StoreError> {
    Ok(state_file::read_plain(disk, OUTLIVED)?.map(|by| by.trim_end().to_owned()))
}

/// Records that the node `at` has the file system while this store is still empty. This store must then never create a
/// new file system, whichever peers are reachable at its next start.
pub fn note_elsewhere<D: Disk>(disk: &D, at: &str) -> Result<(), StoreError> {
    write(disk, ELSEWHERE, &format!("{at}\n"))
}

pub fn elsewhere<D: Disk>(disk: &D) -> Result<Option<String>, StoreError> {
    Ok(state_file::read_plain(disk, ELSEWHERE)?.map(|at| at.trim_end().to_owned()))
}

/// Fails if the store cannot be recovered because it was resynced and its log does not yet reach the index at which it
/// becomes consistent.
pub fn check<D: Disk, M: Meta>(opened: &Opened<D, M>) -> Result<(), StoreError> {
    if opened.identity.joined <= opened.recovered.last {
        return Ok(());
    }
    Err(StoreError::Identity {
        path: "identity".into(),
        why: format!(
            "this store was resynced and is consistent only from log entry {}, but its log ends at {}. Recover from \
             another node's store or from a backup. `holdfast export` extracts the files that this store has",
            opened.identity.joined, opened.recovered.last
        ),
    })
}

/// The information for the steps of a recovery that remain after the whole log is applied. These steps start an empty
/// log after `last`. If the old log stayed, a new peer could replay its entries and would adopt the old history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rest {
    pub(crate) last: LogIndex,
    pub(crate) last_term: Term,
    pub(crate) state: HardState,
    pub(crate) store: [u8; 16],
    /// The random number from which `resync::history` derives the new history, or 0 if that history has already been
    /// started.
    pub(crate) epoch: u64,
}

impl Rest {
    pub(crate) fn encode(&self) -> String {
        let HardState { term, vote, .. } = self.state;
        let store = hex(&self.store);
        format!(
            "{} {} {term} {vote} {store} {}\n",
            self.last, self.last_term, self.epoch
        )
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut words = text.split_ascii_whitespace();
        let mut number = || words.next()?.parse().ok();
        let (last, last_term) = (LogIndex(number()?), Term(number()?));
        let state = HardState {
            term: Term(number()?),
            vote: number()?,
            commit: last,
        };
        let store = unhex(words.next()?)?;
        // An older release wrote no epoch, because it started the history before it wrote this file.
        let epoch = words.next().map_or(Some(0), |word| word.parse().ok())?;
        if words.next().is_some() {
            return None;
        }
        Some(Self {
            last,
            last_term,
            state,
            store,
            epoch,
        })
    }
}

/// Returns true if a recovery was interrupted after the whole log was applied. Only `go_on` may open such a store.
pub fn is_under_way<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    Ok(read_rest(disk)?.is_some())
}

fn read_rest<D: Disk>(disk: &D) -> Result<Option<Rest>, StoreError> {
    let Some(text) = state_file::read_plain(disk, REST)? else {
        return Ok(None);
    };
    Rest::decode(&text).map(Some).ok_or_else(|| StoreError::Identity {
        path: REST.into(),
        why: "the record of an interrupted recovery is corrupt. Use `holdfast export` to extract the files".into(),
    })
}

/// Writes a file atomically and durably, by renaming a temporary file.
fn write<D: Disk>(disk: &D, path: &str, text: &str) -> Result<(), StoreError> {
    state_file::replace(disk, path, NEW, text)
}

/// Runs a forced recovery: applies the whole log and starts a new history, which is derived from `epoch`. Returns the
/// last log index. `epoch` and `store_id` must be unique, so choose them at random.
///
/// After a crash at any point, the store is unchanged, or needs `force` again, or needs `go_on`.
pub fn force<D: Disk, M: Meta>(opened: Opened<D, M>, epoch: u64, store_id: [u8; 16]) -> Result<LogIndex, StoreError> {
    check(&opened)?;
    let Opened {
        store,
        log,
        recovered,
        identity,
        redo,
        ..
    } = opened;
    // The previous process may have left unsynced writes, which look as if they were on disk.
    let disk = store.data.disk();
    disk.sync_all()
        .map_err(StoreError::disk("syncing", "the store's file system"))?;
    begin(disk)?;
    let last = recovered.last;
    let mut applier = Applier::new(store.clone(), redo)?;
    applier.replay(&log.reader(), last)?;
    let last_term = log.reader().term(last).unwrap_or(recovered.hard_state.term);
    checkpoint::run(&store)?;
    kept::discard(disk, &store.meta)?;
    // Flush the metadata even if there was nothing to apply.
    store.meta.flush()?;
    drop(log);
    let replaced = Replaced {
        history: resync::history(&store.meta)?,
        last_term,
        joined: identity.joined,
        had_lone_node: !matches!(survivor(&store.meta), Ok(None)),
    };
    mark(disk, replaced)?;
    let rest = Rest {
        last,
        last_term,
        state: HardState {
            commit: last,
            ..recovered.hard_state
        },
        store: store_id,
        epoch,
    };
    write(disk, REST, &rest.encode())?;
    steps(disk, applier, rest, &identity)
}

/// Finishes an interrupted recovery. Each of the remaining steps can safely be repeated.
pub fn go_on<D: Disk, M: Meta>(disk: &D, meta: M, identity: &Identity) -> Result<LogIndex, StoreError> {
    let Some(rest) = read_rest(disk)? else {
        return Ok(LogIndex::ZERO);
    };
    let store = Arc::new(Store::new(disk.clone(), meta, rest.last));
    let applier = Applier::new(store, Redo::default())?;
    steps(disk, applier, rest, identity)
}

/// Lets the node with this Raft id serve without a quorum. Its store must not have run since `force` returned `last`.
/// After a crash, the store either has this permission or is the result of an ordinary forced recovery.
pub fn allow_alone<D: Disk, M: Meta>(disk: &D, meta: M, last: LogIndex, id: u64) -> Result<(), StoreError> {
    let store = Arc::new(Store::new(disk.clone(), meta, last));
    let survivor = Key {
        key: key::own(key::SURVIVOR),
        value: Some(Bytes::copy_from_slice(&id.to_le_bytes())),
    };
    Applier::new(store, Redo::default())?.repair_keys(&[survivor], &Since::default())?;
    Ok(())
}

/// Returns the node that `allow_alone` has named, unless this replica has applied the entry that restores the quorum.
pub fn survivor(meta: &impl Meta) -> Result<Option<u64>, StoreError> {
    let decode = |value: Bytes| {
        value
            .as_ref()
            .try_into()
            .map(u64::from_le_bytes)
            .map_err(|_| StoreError::Identity {
                path: "meta".into(),
                why: "the record of `holdfast recover --alone` is corrupt. Resync this node or recover it again".into(),
            })
    };
    meta.get(&key::own(key::SURVIVOR))?.map(decode).transpose()
}

/// Stores `epoch`, which starts the new history, and adds the previous history to the list of superseded ones. It can
/// be repeated after an interruption that left some of these keys written.
fn begin_history<D: Disk, M: Meta>(applier: &mut Applier<D, M>, epoch: u64) -> Result<(), StoreError> {
    let put = |name, value: &[u8]| Key {
        key: key::own(name),
        value: Some(Bytes::copy_from_slice(value)),
    };
    let meta = &applier.store().meta;
    let epoch = put(key::EPOCH, &epoch.to_le_bytes());
    let mut keys = Vec::new();
    if meta.get(&epoch.key)? != epoch.value {
        let (mut succeeds, before) = (resync::succeeds(meta)?, resync::history(meta)?);
        if before != 0 && !succeeds.contains(&before) {
            succeeds.push(before);
        }
        let succeeds: Vec<u8> = succeeds.into_iter().flat_map(u64::to_le_bytes).collect();
        keys.push(put(key::SUCCEEDS, &succeeds));
    }
    // The permission to serve alone does not carry over from an earlier recovery.
    keys.push(Key {
        key: key::own(key::SURVIVOR),
        value: None,
    });
    keys.push(epoch);
    applier.repair_keys(&keys, &Since::default())?;
    Ok(())
}

fn steps<D: Disk, M: Meta>(
    disk: &D,
    mut applier: Applier<D, M>,
    rest: Rest,
    identity: &Identity,
) -> Result<LogIndex, StoreError> {
    let Rest { last, store, .. } = rest;
    if rest.epoch != 0 {
        begin_history(&mut applier, rest.epoch)?;
    }
    drop(applier);
    Log::begin_after(disk.clone(), store, (last, rest.last_term), rest.state)?;
    checkpoint::publish(disk, last)?;
    let identity = Identity {
        store,
        joined: last,
        ..identity.clone()
    };
    identity.write(disk)?;
    state_file::remove(disk, PEERS)?;
    // The operator has chosen this store as the authoritative one, so it is no longer superseded.
    state_file::remove(disk, OUTLIVED)?;
    // If an older release began this recovery and was interrupted, the mark does not exist yet.
    mark(disk, Replaced::default())?;
    open::mark_clean(disk, last)?;
    state_file::remove(disk, BEGUN)?;
    // After a crash here, `go_on` repeats these steps.
    state_file::remove(disk, REST)?;
    Ok(last)
}
