//! Copies of a whole store between nodes: what the loop knows of where one may begin and where it ends, how the source's
//! log is kept meanwhile, and the receiving node's store. The data itself is `holdfast_storage::copy`; how it travels is
//! the caller's affair.
//!
//! Why a node whose disk is new may come back under its old number: it takes no part in anything until an entry that a
//! leader sequenced after all that the node can ever have confirmed is committed, without it. So both others have all
//! that on disk, and whatever it voted for is beaten by that leader's term; its vote in that very term is the leader's
//! (`Joint::hard_state`).

use crate::clock::boottime_ms;
use crate::core::HERE_MS;
use crate::error::ReplicaError;
use crate::handle::Handle;
use crate::own_store;
use crate::pins;
use crate::start::Options;
use crate::view::{PeerView, View};
use bytes::Bytes;
pub use holdfast_storage::copy::GivenUp;
use holdfast_storage::copy::{Joint, Target, is_copying};
use holdfast_storage::disk::Disk;
use holdfast_storage::disk::real::RealDisk;
use holdfast_storage::effects::CheckPart;
use holdfast_storage::error::{StoreError, chain};
use holdfast_storage::identity::{Identity, hex};
use holdfast_storage::log::LogReader;
use holdfast_storage::mend::Since;
use holdfast_storage::meta::rocks::Rocks;
use holdfast_storage::types::{LogIndex, Term};
use rand::RngExt as _;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A receiver that hasn't asked for so long is gone.
const ASKS_WITHIN_MS: u64 = 30_000;
/// After the copy it starts and gets the entries from the log.
const STARTS_WITHIN_MS: u64 = 60_000;
/// The entry that ends a copy; else the copy is tried again.
pub const COMMITTED_WITHIN: Duration = Duration::from_secs(10);

/// What a copy would take the place of. An end of the log that isn't on the disk yet counts as one of the node's `term`: none can be later.
pub fn given_up<D: Disk>(store: &str, log: &LogReader<D>, last: LogIndex, term: Term) -> GivenUp {
    GivenUp {
        store: store.to_owned(),
        last: (log.term(last).unwrap_or(term), last),
    }
}

/// The entries that receivers of copies will need, as long as the log has room for more.
#[derive(Default)]
pub struct Kept(Mutex<BTreeMap<u64, Keep>>);

#[derive(Clone, Copy)]
struct Keep {
    /// Entries behind it.
    after: LogIndex,
    until_ms: u64,
}

impl Kept {
    /// By the receiver's Raft id.
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Keep>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn keep(&self, node: u64, after: LogIndex, until_ms: u64) {
        self.all().insert(node, Keep { after, until_ms });
    }

    /// A copy for this node begins at the last checkpoint, and the entries behind it are kept for as long as the node asks. `None`:
    /// they aren't all there any more.
    pub fn begin<D: Disk>(&self, node: u64, checkpoint: LogIndex, log: &LogReader<D>, now_ms: u64) -> Option<Basis> {
        self.keep(node, checkpoint, now_ms + ASKS_WITHIN_MS);
        let is_held = log.first_index() <= checkpoint.next();
        let checkpoint_term = log.term(checkpoint).filter(|_| is_held)?;
        Some(Basis {
            checkpoint,
            checkpoint_term,
        })
    }

    /// The receiver is still there.
    pub fn go_on(&self, node: u64, basis: &Basis, now_ms: u64) {
        let mut all = self.all();
        if let Some(keep) = all.get_mut(&node).filter(|keep| keep.after == basis.checkpoint) {
            keep.until_ms = now_ms + ASKS_WITHIN_MS;
        }
    }

    /// All has been read: the receiver starts next. False: the log wasn't kept for it all the while. Its entries may still be there, and be
    /// written over before the receiver asks for them.
    pub fn has_read(&self, node: u64, basis: &Basis, now_ms: u64) -> bool {
        let mut all = self.all();
        let keep = all.get_mut(&node).filter(|keep| keep.after == basis.checkpoint);
        keep.map(|keep| keep.until_ms = now_ms + STARTS_WITHIN_MS).is_some()
    }

    /// How far the log may be trimmed, of `index` which is checkpointed.
    pub fn trim_to(&self, index: LogIndex, now_ms: u64) -> LogIndex {
        let mut all = self.all();
        all.retain(|_, keep| keep.until_ms > now_ms);
        all.values()
            .map(|keep| keep.after)
            .min()
            .map_or(index, |after| after.min(index))
    }

    /// The log needs its room: the receivers have to compare once more.
    pub fn give_up(&self) {
        let mut all = self.all();
        if !all.is_empty() {
            tracing::warn!(
                "the log is almost full: it can't be kept for the copy that is under way, which compares once more"
            );
            all.clear();
        }
    }
}

/// Whether a node that isn't active may have its store copied over what a receiver gives up, as any Raft node may take a snapshot.
/// `checkpoint`: the last entry in that, committed as all before it. Raft calls the receiver's log no longer than that one, so what the
/// receiver has confirmed is in there if it is committed, and can't become so if it isn't; and its vote elects nobody whom it couldn't
/// have elected before. Not so with a new disk, which has forgotten what the one before had confirmed: that one's store is `known`.
/// A known one with an empty log has never confirmed anything; a node that is empty itself has nothing to give.
fn is_covered(given_up: &GivenUp, known: bool, checkpoint: (Term, LogIndex)) -> bool {
    known && checkpoint.1 > LogIndex::ZERO && given_up.last <= checkpoint
}

/// What a node without a lease knows when it is asked for a copy.
pub struct Unleased {
    /// Its disk has failed.
    pub is_out: bool,
    /// When it last heard the peer that it follows.
    pub leader_heard_ms: Option<u64>,
    /// `pins::print` of the store that it knows the receiver by.
    pub pinned: Option<u64>,
    /// Its last one; none if the log doesn't know its term.
    pub checkpoint: Option<(Term, LogIndex)>,
}

impl Unleased {
    /// Whether it gives one: nobody leads who would, and the receiver forgets nothing by it.
    pub fn covers(&self, given_up: &GivenUp, now_ms: u64) -> bool {
        let follows = self.leader_heard_ms.is_some_and(|heard_ms| heard_ms + HERE_MS > now_ms);
        let known = self.pinned == Some(pins::print(&given_up.store));
        !self.is_out && !follows && self.checkpoint.is_some_and(|at| is_covered(given_up, known, at))
    }
}

/// Where a copy begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    pub checkpoint: LogIndex,
    pub checkpoint_term: Term,
}

impl Basis {
    /// Where the receiver goes on after a copy that ended at entry `joined` of this leader's term. `None`: the log no longer reaches back
    /// to where the copy began, so it has to be made once more, of what has changed since.
    pub fn joint<D: Disk>(&self, log: &LogReader<D>, joined: u64, term: u64, leader: u64) -> Option<Joint> {
        (log.first_index() <= self.checkpoint.next()).then_some(Joint {
            checkpoint: self.checkpoint,
            checkpoint_term: self.checkpoint_term,
            joined: LogIndex(joined),
            term: Term(term),
            leader,
        })
    }

    /// What a crash may have torn at the source: the blocks that the entries of its log up to `last` write. For as long as it hasn't done
    /// that again.
    pub fn torn<D: Disk>(&self, log: &LogReader<D>, last: LogIndex) -> Since {
        let why = match Since::read(log, self.checkpoint, last.max(self.checkpoint)) {
            Ok(Some(since)) => return since,
            Ok(None) => "it is too much".to_owned(),
            Err(error) => chain(&error),
        };
        tracing::warn!(
            why,
            "what a crash may have torn here can't be told from the log: blocks that don't fit their checksums are copied as damaged, and mended later"
        );
        Since::default()
    }
}

/// What the entry asks for that marks the end of a copy: nothing.
pub fn end_mark() -> CheckPart {
    CheckPart::Meta {
        from: Bytes::from_static(b"\xff"),
        limit: 0,
    }
}

impl Handle {
    /// After `Replica::stop`: what a crash before this start may have broken off was applied again, and nothing broke off since, so the
    /// store's checksums fit its files. Of what else its log holds, some may never have been committed.
    pub fn is_sound(&self) -> bool {
        let view = self.view.latest();
        self.is_made_good(LogIndex(view.sequenced)) && view.halted.is_none()
    }

    /// What a crash before this start may have broken off was applied again. `last`: where the log ends now; what it no longer has never was.
    pub(crate) fn is_made_good(&self, last: LogIndex) -> bool {
        self.store.applied() >= self.broken_off.min(last)
    }

    /// All that may have been applied before this start was applied again.
    pub fn is_redone(&self) -> bool {
        self.store.applied() >= self.last_before
    }

    /// What a crash may have torn of the blocks here and isn't done again yet.
    pub fn torn(&self, basis: &Basis) -> Since {
        if self.is_redone() || self.gate.may_answer(boottime_ms()) {
            return Since::default();
        }
        let last = self.last_before.min(LogIndex(self.view.latest().durable));
        basis.torn(&self.log, last)
    }

    /// What this node would give up for a copy.
    pub fn given_up(&self) -> GivenUp {
        let view = self.view.latest();
        given_up(&self.store_id, &self.log, LogIndex(view.sequenced), Term(view.term))
    }

    /// Or be the only replica that is left: then nothing changes here, and there is nobody who could lead.
    fn must_lead(&self) -> Result<(), String> {
        if self.is_recovering() && self.lineage.is_disputed(boottime_ms()) {
            return Err("`holdfast recover` was called here, and another node is here that has the file system from before: whose data is right isn't for an empty node to decide. Stop the one that is wrong".into());
        }
        if self.is_recovering() || self.gate.may_answer(boottime_ms()) {
            Ok(())
        } else {
            Err("it isn't the active node, or its lease has run out".into())
        }
    }

    /// Whether that node may have a copy of this store also while nobody is active.
    fn covers(&self, node: u64, given_up: &GivenUp, checkpoint: LogIndex) -> bool {
        let view = self.view.latest();
        let leader = view.leader.and_then(|leader| view.peers.get(&leader));
        let unleased = Unleased {
            is_out: view.out,
            leader_heard_ms: leader.map(|leader| leader.heard_ms),
            pinned: view.stores.get(&node).copied(),
            checkpoint: self.log.term(checkpoint).map(|term| (term, checkpoint)),
        };
        !self.is_recovering() && unleased.covers(given_up, boottime_ms())
    }

    /// A copy for the node of this number may begin, and the log's entries from there on are kept for a while. `begun`: that
    /// node has given up what it had.
    pub fn begin_copy(&self, node: u64, begun: bool, given_up: &GivenUp) -> Result<Basis, String> {
        let checkpoint = self.store.checkpointed();
        if let Err(why) = self.must_lead()
            && !self.covers(node, given_up, checkpoint)
        {
            return Err(why);
        }
        let view = self.view.latest();
        if !begun && !self.needs_copy(&view, node) {
            return Err("the node can catch up by the log, or hasn't been heard yet".into());
        }
        let basis = self.kept.begin(node, checkpoint, &self.log, boottime_ms());
        Ok(basis.ok_or("the log doesn't reach back to the last checkpoint any more")?)
    }

    /// A peer can't come back by itself.
    pub fn needs_copy(&self, view: &View, node: u64) -> bool {
        let is_behind = |peer: &PeerView| peer.up && !peer.other_history && peer.last_index + 1 < view.first;
        view.needs_copy(node) || (self.is_recovering() && view.peers.get(&node).is_some_and(is_behind))
    }

    /// The receiver is still there.
    pub fn go_on_copy(&self, node: u64, basis: &Basis) {
        self.kept.go_on(node, basis, boottime_ms());
    }

    /// All has been read: where the receiver goes on, or `None`, see `Basis::joint`.
    pub async fn end_copy(
        &self,
        node: u64,
        id: u64,
        basis: &Basis,
        given_up: &GivenUp,
    ) -> Result<Option<Joint>, String> {
        if !self.kept.has_read(node, basis, boottime_ms()) {
            return Ok(None);
        }
        if let Err(why) = self.must_lead() {
            let last = self.last_by_now().await?;
            // Also if the lease is back by now: without an entry of its own such an end is for nobody else.
            if !self.covers(node, given_up, basis.checkpoint) {
                return Err(why);
            }
            return Ok(basis.joint(&self.log, last, basis.checkpoint_term.0, 0));
        }
        let (joined, view) = if self.gate.may_answer(boottime_ms()) || !self.is_recovering() {
            self.mark_in_log().await?
        } else {
            (self.store.applied().0, self.view.latest())
        };
        self.must_lead()?;
        Ok(basis.joint(&self.log, joined, view.term, id))
    }

    /// End of the log, behind which nothing can have been applied yet.
    async fn last_by_now(&self) -> Result<u64, String> {
        let (now, mut watch) = (boottime_ms(), self.view.clone());
        loop {
            let view = watch.take();
            if view.at_ms > now {
                return Ok(view.sequenced);
            }
            if !watch.changed().await {
                return Err("it is stopping".into());
            }
        }
    }

    /// Sequences an entry that does nothing, after all that can have been applied to what was copied, and waits until it is
    /// committed: so this node surely led until then. No other copy ends at that entry, so of two stores of one node the one
    /// with the higher `joined` is the later one.
    async fn mark_in_log(&self) -> Result<(u64, Arc<View>), String> {
        let term = self.view.latest().term;
        let (index, _found) = self.check(end_mark()).await?;
        let mut watch = self.view.clone();
        let committed = async {
            loop {
                let view = watch.take();
                if view.committed >= index {
                    return Some(view);
                }
                if !watch.changed().await {
                    return None;
                }
            }
        };
        let committed = tokio::time::timeout(COMMITTED_WITHIN, committed).await;
        let view = committed
            .ok()
            .flatten()
            .ok_or("no majority confirms the end of the copy")?;
        // In another term another entry may stand there.
        if view.term != term {
            return Err("the active role changed meanwhile".into());
        }
        Ok((index, view))
    }
}

impl View {
    /// A peer can't come back by itself: the log doesn't reach back to it, or its store isn't the one that it had.
    pub fn needs_copy(&self, node: u64) -> bool {
        self.left_behind.contains(&node)
            || self
                .peers
                .get(&node)
                .is_some_and(|peer| peer.strange && !peer.other_history)
    }
}

/// A node's store while it is being copied; nothing else runs on it.
pub struct Receiver {
    pub target: Target<RealDisk, Rocks>,
    identity: Identity,
    /// Until the end.
    _lock: std::fs::File,
}

impl Receiver {
    /// Whether the last copy into this node's store wasn't finished: nothing but a copy may go on with it.
    pub fn is_needed(options: &Options) -> Result<bool, ReplicaError> {
        if !options.store.exists() {
            return Ok(false);
        }
        Ok(is_copying(&own_store::open_disk(options)?)?)
    }

    /// `sound`: the replica that ran on it had applied all that its log held when it started, and ended in order.
    /// `told`: see `Target::begin`.
    pub fn open(options: &Options, sound: bool, told: &mut dyn FnMut(u64, u64)) -> Result<Self, ReplicaError> {
        let lock = own_store::lock(&options.store)?;
        let disk = own_store::open_disk(options)?;
        let identity = Identity::read(&disk)?.ok_or_else(|| StoreError::Identity {
            path: options.store.display().to_string(),
            why: "it isn't formatted".into(),
        })?;
        identity.must_be(&options.cluster_id, &options.node)?;
        let meta = Rocks::create(&options.store.join("meta"))?;
        Ok(Self {
            target: Target::begin(disk, meta, &identity, sound, told)?,
            identity,
            _lock: lock,
        })
    }

    /// The store is whole; it can be started.
    pub fn finish(self, joint: Joint) -> Result<(), ReplicaError> {
        let store: [u8; 16] = rand::rng().random();
        self.target.finish(&self.identity, store, joint)?;
        tracing::info!(
            store = hex(&store),
            checkpoint = %joint.checkpoint,
            joined = %joint.joined,
            "the copy is whole"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_forgets_nothing_is_covered() {
        let given_up = |term, index| GivenUp {
            store: "aa".into(),
            last: (Term(term), LogIndex(index)),
        };
        let checkpoint = (Term(4), LogIndex(100));
        let covers = |term, index| is_covered(&given_up(term, index), true, checkpoint);
        assert!(covers(4, 100) && covers(3, 7));
        assert!(covers(3, 900), "a tail that nobody took over");
        assert!(!covers(4, 101) && !covers(5, 20));
        assert!(
            !is_covered(&given_up(3, 7), false, checkpoint),
            "another disk had confirmed more"
        );
        assert!(covers(0, 0), "it has never got an entry");
        let empty = given_up(0, 0);
        assert!(!is_covered(&empty, true, empty.last), "nothing to give");
    }

    #[test]
    fn what_an_older_release_gives_up_is_not_known() {
        let unleased = Unleased {
            is_out: false,
            leader_heard_ms: None,
            pinned: Some(pins::print("aa")),
            checkpoint: Some((Term(4), LogIndex(100))),
        };
        let empty = |store: &str| GivenUp {
            store: store.into(),
            ..GivenUp::default()
        };
        assert!(unleased.covers(&empty("aa"), 0));
        assert!(!unleased.covers(&empty(""), 0) && !unleased.covers(&empty("bb"), 0));
    }

    #[test]
    fn the_log_is_kept_for_whoever_is_there_and_no_longer() {
        let kept = Kept::default();
        assert_eq!(kept.trim_to(LogIndex(9), 0), LogIndex(9));
        kept.keep(2, LogIndex(5), 100);
        kept.keep(3, LogIndex(7), 200);
        assert_eq!(kept.trim_to(LogIndex(9), 99), LogIndex(5));
        assert_eq!(kept.trim_to(LogIndex(4), 99), LogIndex(4));
        assert_eq!(kept.trim_to(LogIndex(9), 100), LogIndex(7));
        let basis = Basis {
            checkpoint: LogIndex(7),
            checkpoint_term: Term(1),
        };
        assert!(kept.has_read(3, &basis, 150) && !kept.has_read(2, &basis, 150));
        assert_eq!(kept.trim_to(LogIndex(9), 201), LogIndex(7));
        kept.give_up();
        assert_eq!(kept.trim_to(LogIndex(9), 202), LogIndex(9));
        assert!(
            !kept.has_read(3, &basis, 203),
            "what it needs may be written over by now"
        );
    }
}
