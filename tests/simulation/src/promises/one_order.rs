//! All changes form one log. Once a node has committed an entry, no node ever commits a different one at that index.

use crate::model::Change;
use holdfast_storage::apply::Committed;
use holdfast_storage::log::effects::{self, Effect};
use holdfast_storage::types::{BLOCK, Ino};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub struct Entry {
    pub term: u64,
    hash: blake3::Hash,
    /// False for an empty entry and for a check, which leave the store as it is.
    has_effect: bool,
    /// The client's change, or `None` for an entry that a node created for its own purposes.
    pub change: Option<Change>,
}

#[derive(Default)]
pub struct OneOrder {
    /// The committed log, from index 1 on.
    pub truth: Vec<Entry>,
    /// The proposed changes, by index and term. A forced recovery may commit one long after another entry was committed
    /// at its index.
    proposed: BTreeMap<(u64, u64), Change>,
}

/// Hashes an entry without the whole blocks of its writes, because redo leaves out bypassed blocks, which are already
/// in their data files. Other checks of the simulator compare the contents of the files.
fn fingerprint(entry: &Committed) -> blake3::Hash {
    let Ok(mut decoded) = effects::Entry::decode(entry.index, &entry.data) else {
        return blake3::hash(&entry.data);
    };
    for effect in &mut decoded.effects {
        if let Effect::Write { offset, data, .. } = effect {
            let (start, end) = (
                offset.next_multiple_of(BLOCK),
                (*offset + data.len() as u64) / BLOCK * BLOCK,
            );
            if start < end {
                let mut bytes = data.to_vec();
                bytes[(start - *offset) as usize..(end - *offset) as usize].fill(0);
                *data = bytes.into();
            }
        }
    }
    blake3::hash(&decoded.encode())
}

fn has_effect(entry: &Committed) -> bool {
    let is_check = |effect: &Effect| matches!(effect, Effect::Check { .. });
    let only_checks =
        effects::Entry::decode(entry.index, &entry.data).is_ok_and(|entry| entry.effects.iter().all(is_check));
    !entry.data.is_empty() && !only_checks
}

impl OneOrder {
    pub fn last(&self) -> u64 {
        self.truth.len() as u64
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        Some(self.truth.get(index.checked_sub(1)? as usize)?.term)
    }

    /// Returns the files whose contents these entries change. Each entry is given as index and term, because the last
    /// ones may not be known to be committed yet.
    pub fn written(&self, entries: impl Iterator<Item = (u64, u64)>) -> BTreeSet<Ino> {
        let change = |(index, term): (u64, u64)| match self.truth.get(index as usize - 1) {
            Some(entry) => entry.change.as_ref(),
            None => self.proposed(index, term),
        };
        entries.filter_map(|entry| change(entry)?.writes()).collect()
    }

    pub fn propose(&mut self, index: u64, term: u64, change: Change) {
        self.proposed.insert((index, term), change);
    }

    /// Forgets all proposals after the loss of the nodes that had them, because the surviving node may propose other
    /// changes with the same index and term.
    pub fn forget_proposals(&mut self) {
        self.proposed.clear();
    }

    /// Forgets the proposals that a restored node does not have, because that node may propose other changes with the
    /// same index and term.
    pub fn forget_proposals_after(&mut self, last: u64) {
        self.proposed.split_off(&(last + 1, 0));
    }

    /// Returns a copy of the order that ends with the committed entry `last`.
    pub fn until(&self, last: u64) -> Self {
        Self {
            truth: self.truth[..last as usize].to_vec(),
            proposed: self.proposed.clone(),
        }
    }

    pub fn has(&self, entry: &Committed) -> bool {
        let known = self.truth.get(entry.index.0 as usize - 1);
        known.is_some_and(|known| (known.term, known.hash) == (entry.term.0, fingerprint(entry)))
    }

    /// Returns the length of the common prefix of both orders.
    pub fn shared_with(&self, other: &Self) -> u64 {
        let pairs = self.truth.iter().zip(&other.truth);
        pairs
            .take_while(|(one, other)| (one.term, one.hash) == (other.term, other.hash))
            .count() as u64
    }

    /// Returns the last entry up to `index` that changes the store, or 0 if there is none.
    pub fn last_with_effect(&self, index: u64) -> u64 {
        let has_effect = |index: &u64| self.truth.get(*index as usize - 1).is_none_or(|entry| entry.has_effect);
        (1..=index).rev().find(has_effect).unwrap_or(0)
    }

    pub fn proposed(&self, index: u64, term: u64) -> Option<&Change> {
        self.proposed.get(&(index, term))
    }

    /// Records that a node has committed an entry, and fails if it conflicts with the known order. Returns true if no
    /// node had committed the entry before.
    pub fn committed(&mut self, node: u64, entry: &Committed) -> Result<bool, String> {
        let (index, term, hash) = (entry.index.0, entry.term.0, fingerprint(entry));
        if index == self.last() + 1 {
            let change = self.proposed.get(&(index, term)).cloned();
            self.truth.push(Entry {
                term,
                hash,
                has_effect: has_effect(entry),
                change,
            });
            return Ok(true);
        }
        let Some(known) = index.checked_sub(1).and_then(|at| self.truth.get(at as usize)) else {
            return Err(format!(
                "n{node} calls entry {index} committed, {} is the last one known",
                self.last()
            ));
        };
        if (known.term, known.hash) != (term, hash) {
            return Err(format!(
                "entry {index} was committed in term {}; n{node} calls another one of term {term} committed there",
                known.term
            ));
        }
        Ok(false)
    }
}
