//! The only replica that is left becomes the beginning of a new history: all that its log holds counts from now on, and
//! whoever has another history, the lost nodes' old stores too, is refused by it and by all that are copied from it.

use crate::apply::{Applier, Committed, Redo};
use crate::disk::state_file;
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::StoreError;
use crate::integrity::repair::{Key, Since};
use crate::log::effects::{Effect, Entry};
use crate::log::{HardState, Log, LogReader};
use crate::meta::Meta;
use crate::meta::key;
use crate::meta::record::Inode;
use crate::open::{self, Opened};
use crate::resync;
use crate::store::Store;
use crate::store::checkpoint;
use crate::store::identity::{Identity, hex, unhex};
use crate::types::{LogIndex, Term, Time};
use bytes::Bytes;
use std::io::ErrorKind;
use std::sync::Arc;

/// Says that this replica waits for the first of its new peers.
const MARK: &str = "recovering";
const REST: &str = "recovering.rest";
const NEW: &str = "recovering.new";
/// What the log holds is being carried out, committed or not.
const BEGUN: &str = "recovering.begun";
/// Another replica was recovered, and goes on with others: holds the name of the node that said so.
const OUTLIVED: &str = "outlived";
/// This store was empty while another node had the file system: holds that one's name.
const ELSEWHERE: &str = "data-elsewhere";
/// Which stores the peers had; they are gone.
const PEERS: &str = "peers";
/// Bytes of the log that are applied at once.
const BATCH: usize = 4 << 20;
/// Entries in which the last change is looked for.
const LAST: u64 = 64;

pub fn is_recovering<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    is_there(disk, MARK)
}

/// What a recovered store was before its recovery. The recovery mark holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replaced {
    /// Zero if an older release has written the mark.
    pub history: u64,
    /// The term of the last entry in its log.
    pub last_term: Term,
    /// The `joined` index of its identity.
    pub joined: LogIndex,
    /// True if another node served alone in that history, and may still do so.
    pub had_lone_node: bool,
}

/// Returns the default if the store has no recovery mark, or one without these facts.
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

/// An existing mark stays. The store has had no quorum since, so it still replaces the same one.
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

/// A recovery was interrupted while it carried out what the log holds. For a member of the cluster all of that would count as
/// committed.
pub(crate) fn was_begun<D: Disk>(disk: &D) -> Result<bool, StoreError> {
    is_there(disk, BEGUN)
}

fn is_there<D: Disk>(disk: &D, path: &str) -> Result<bool, StoreError> {
    match disk.open(path, OpenHow::default()) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(StoreError::disk("opening", path)(error)),
    }
}

/// A majority works with it.
pub fn end<D: Disk>(disk: &D) -> Result<(), StoreError> {
    state_file::remove(disk, MARK)
}

/// Another file system goes on from this one: this store must never again be part of a majority.
pub fn outlive<D: Disk>(disk: &D, by: &str) -> Result<(), StoreError> {
    write(disk, OUTLIVED, &format!("{by}\n"))
}

pub fn outlived<D: Disk>(disk: &D) -> Result<Option<String>, StoreError> {
    Ok(state_file::read_plain(disk, OUTLIVED)?.map(|by| by.trim_end().to_owned()))
}

/// Another node has the file system, and this store nothing yet: it must not begin a new one, whoever is there at its next start.
pub fn note_elsewhere<D: Disk>(disk: &D, at: &str) -> Result<(), StoreError> {
    write(disk, ELSEWHERE, &format!("{at}\n"))
}

pub fn elsewhere<D: Disk>(disk: &D) -> Result<Option<String>, StoreError> {
    Ok(state_file::read_plain(disk, ELSEWHERE)?.map(|at| at.trim_end().to_owned()))
}

/// Whether it can be that: not while a copy that it is isn't whole.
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

/// When the active node changed something last, by its clock, as far as this log knows.
pub fn last_change<D: Disk>(log: &LogReader<D>, last: LogIndex) -> Option<Time> {
    let first = log.first_index().0.max(last.0.saturating_sub(LAST));
    let entries = log.read_outlines(LogIndex(first), last.next(), usize::MAX).ok()?;
    let effects = entries
        .iter()
        .filter_map(|entry| Entry::decode(entry.index, &entry.data).ok())
        .flat_map(|entry| entry.effects);
    let times = effects.filter_map(|effect| match effect {
        Effect::Put { key, value } if key.first() == Some(&b'i') => Some(Inode::decode(&value).ok()?.ctime),
        _ => None,
    });
    times.max()
}

/// What is still to be done when all is applied: the log begins anew behind that, for a node that took its entries from
/// before the recovery one by one would be of the old history on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rest {
    pub(crate) last: LogIndex,
    pub(crate) last_term: Term,
    pub(crate) state: HardState,
    pub(crate) store: [u8; 16],
    /// Of the new history; 0: that has begun already.
    pub(crate) epoch: u64,
}

impl Rest {
    pub(crate) fn encode(&self) -> String {
        let Self {
            last,
            last_term,
            state,
            store,
            epoch,
        } = self;
        format!(
            "{last} {last_term} {} {} {} {epoch}\n",
            state.term,
            state.vote,
            hex(store)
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
        // A release before this one began the history before it wrote this.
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

/// A recovery was interrupted after all had been applied: nothing but `go_on` may open this store.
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

/// By rename: it is there as a whole or not at all.
fn write<D: Disk>(disk: &D, path: &str, text: &str) -> Result<(), StoreError> {
    let how = OpenHow {
        create: true,
        direct: false,
    };
    let file = disk.open(NEW, how).map_err(StoreError::disk("making", NEW))?;
    file.set_len(0).map_err(StoreError::disk("emptying", NEW))?;
    file.write_at(text.as_bytes(), 0)
        .map_err(StoreError::disk("writing", NEW))?;
    file.sync_data().map_err(StoreError::disk("syncing", NEW))?;
    disk.rename(NEW, path).map_err(StoreError::disk("renaming", NEW))?;
    disk.sync_dir("")
        .map_err(StoreError::disk("syncing", "the store directory"))
}

/// Carries out all that the log holds and begins the history of this number, which nobody else may have: draw it, and the
/// store's new id as well. What the log ends at.
///
/// A crash anywhere leaves a store that is as before, one for `force` again, or one for `go_on`.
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
    // What the process before had written and not synced looks like what is on disk.
    let disk = store.data.disk();
    disk.sync_all()
        .map_err(StoreError::disk("syncing", "the store's file system"))?;
    write(disk, BEGUN, "\n")?;
    let last = recovered.last;
    let mut applier = Applier::new(store.clone(), redo)?;
    while store.applied() < last {
        let read = log.reader().read_to_apply(store.applied().next(), last.next(), BATCH)?;
        let entries = read.into_iter().map(|entry| Committed {
            index: entry.index,
            term: entry.term,
            data: entry.data,
        });
        applier.apply(&entries.collect::<Vec<_>>())?;
    }
    let last_term = log.reader().term(last).unwrap_or(recovered.hard_state.term);
    checkpoint::run(&store)?;
    // Also if nothing was to be applied.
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

/// The last steps, each of which may be done again.
pub fn go_on<D: Disk, M: Meta>(disk: &D, meta: M, identity: &Identity) -> Result<LogIndex, StoreError> {
    let Some(rest) = read_rest(disk)? else {
        return Ok(LogIndex::ZERO);
    };
    let store = Arc::new(Store::new(disk.clone(), meta, rest.last));
    let applier = Applier::new(store, Redo::default())?;
    steps(disk, applier, rest, identity)
}

/// Lets the node with this Raft id serve without a quorum. Its store must not have run since `force` returned `last`.
/// A crash leaves either this or an ordinary forced recovery.
pub fn allow_alone<D: Disk, M: Meta>(disk: &D, meta: M, last: LogIndex, id: u64) -> Result<(), StoreError> {
    let store = Arc::new(Store::new(disk.clone(), meta, last));
    let survivor = Key {
        key: key::own(key::SURVIVOR),
        value: Some(Bytes::copy_from_slice(&id.to_le_bytes())),
    };
    Applier::new(store, Redo::default())?.mend_keys(&[survivor], &Since::default())?;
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

/// Once more, if it was interrupted: then some of it is there.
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
    applier.mend_keys(&keys, &Since::default())?;
    Ok(())
}

fn steps<D: Disk, M: Meta>(
    disk: &D,
    mut applier: Applier<D, M>,
    rest: Rest,
    identity: &Identity,
) -> Result<LogIndex, StoreError> {
    let Rest {
        last,
        last_term,
        state,
        store,
        epoch,
    } = rest;
    if epoch != 0 {
        begin_history(&mut applier, epoch)?;
    }
    drop(applier);
    Log::begin_after(disk.clone(), store, (last, last_term), state)?;
    checkpoint::publish(disk, last)?;
    let identity = Identity {
        store,
        joined: last,
        ..identity.clone()
    };
    identity.write(disk)?;
    state_file::remove(disk, PEERS)?;
    // The operator has decided: this is the one that counts.
    state_file::remove(disk, OUTLIVED)?;
    // An older release that was interrupted has not written the mark yet.
    mark(disk, Replaced::default())?;
    open::mark_clean(disk, last)?;
    state_file::remove(disk, BEGUN)?;
    // Crash here: the same once more.
    state_file::remove(disk, REST)?;
    Ok(last)
}
