//! Retires the TLS key of a machine that was replaced. These functions only read a copy of the register, and return the
//! values to record in it. A TLS key is identified by its fingerprint; `Key` is a key of the register.
//!
//! 1. Each node records the TLS key with which a peer last connected from its configured address. A renewed certificate
//!    therefore needs no announcement, whatever its key.
//! 2. `holdfast node replace` marks that key as replaced. It still works, because the replacement may be abandoned.
//! 3. Once the node replicates with another key, each of its replaced keys is retired permanently. So are the keys from
//!    before its renewals, which a restored copy of the old machine would have.
//! 4. A node that was ever replaced can announce a new address only with the key of rule 1. That keeps out an old
//!    machine whose key no node has recorded.
//!
//! The records belong to one history (`super::history`), so a replacement that was rehearsed on a recovered copy of the
//! cluster retires nothing in the real one.

use holdfast_health::status::{Key, Pair};
use holdfast_proto::control::Orders;
use std::collections::{BTreeMap, BTreeSet};

/// The most earlier keys that are remembered for a node. An outside issuer may change a key every day, and the register
/// must stay small.
const EARLIER_KEYS_MAX: usize = 16;

/// A key of the register and its new value.
pub type Record = (String, String);

/// Returns the fingerprint of the key with which `node` has connected last.
pub fn current_key<'a>(copy: &'a Orders, node: &str) -> Option<&'a str> {
    Key::CurrentKey(node).in_force(copy).map(|order| order.value.as_str())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyState {
    Valid,
    /// The machine is being replaced, and its key still works (rule 2).
    Replaced,
    /// The machine's successor replicates, and no node accepts this key any more (rule 3).
    Retired,
}

/// The keys that are not `Valid`, by node and fingerprint. An outside issuer may certify one key for several nodes, and
/// it then stays valid for the others.
pub type FormerKeys = BTreeMap<(String, String), KeyState>;

pub fn former_keys(copy: &Orders) -> FormerKeys {
    let mut former = FormerKeys::new();
    for (key, _) in Key::all(copy) {
        let (Pair(node, fingerprint), state) = match key {
            Key::ReplacedKey(pair) => (pair, KeyState::Replaced),
            Key::RetiredKey(pair) => (pair, KeyState::Retired),
            _ => continue,
        };
        let known = former.entry((node.to_owned(), fingerprint.to_owned())).or_insert(state);
        *known = state.max(*known);
    }
    former
}

/// Returns the revision of the membership with which this node was replaced last.
pub fn last_replacement(copy: &Orders, node: &str) -> Option<u64> {
    Key::Replacement(node).in_force(copy)?.value.parse().ok()
}

/// Returns the records that mark a node's current key as replaced (rule 2). `revision` is that of the changed
/// membership.
pub fn replace(copy: &Orders, node: &str, revision: u64) -> Vec<Record> {
    let old = current_key(copy, node).map(|key| (Key::ReplacedKey(Pair(node, key)).to_string(), node.to_owned()));
    old.into_iter()
        .chain([(Key::Replacement(node).to_string(), revision.to_string())])
        .collect()
}

/// Returns the records for a connection with `key` from the node's configured address. They make it the current key
/// (rule 1). If the machine `replicates`, they also retire the node's replaced keys (rule 3).
pub fn observe(copy: &Orders, node: &str, key: &str, replicates: bool) -> Vec<Record> {
    if Key::RetiredKey(Pair(node, key)).get(copy).is_some() {
        return Vec::new();
    }
    let is_due = |((owner, old), state): &((String, String), KeyState)| {
        replicates && owner == node && old != key && *state == KeyState::Replaced
    };
    let replaced = former_keys(copy).into_iter().filter(is_due);
    let mut to_retire: BTreeSet<_> = replaced.map(|((_, old), _)| old).collect();
    let recorded = Key::EarlierKeys(node).in_force(copy).map_or("", |order| &order.value);
    let used = current_key(copy, node).into_iter().chain(recorded.split_whitespace());
    let earlier: Vec<_> = used.filter(|old| *old != key).take(EARLIER_KEYS_MAX).collect();
    // When a replaced key is retired, so are all keys that the node used before.
    if !to_retire.is_empty() {
        to_retire.extend(earlier.iter().map(|old| (*old).to_owned()));
    }
    let retire = |old: String| (Key::RetiredKey(Pair(node, &old)).to_string(), node.to_owned());
    let mut records: Vec<_> = to_retire.into_iter().map(retire).collect();
    if current_key(copy, node) != Some(key) {
        if !earlier.is_empty() {
            records.push((Key::EarlierKeys(node).to_string(), earlier.join(" ")));
        }
        records.push((Key::CurrentKey(node).to_string(), key.to_owned()));
    }
    records
}

/// Returns true if a machine with this key may announce a new address for the node (rule 4).
pub fn may_announce(copy: &Orders, node: &str, key: &str) -> bool {
    last_replacement(copy, node).is_none() || current_key(copy, node) == Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::control::Order;
    use proptest::prelude::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Replace,
        /// A call with this key, from a machine that replicates or only joins.
        Call(u8, bool),
    }

    fn store(copy: &mut Orders, records: Vec<Record>) {
        for (key, value) in records {
            let order = Order {
                revision: 1,
                on: true,
                value,
                ..Order::default()
            };
            copy.by_key.insert(key, order);
        }
    }

    proptest! {
        #[test]
        fn the_used_keys_are_retired_exactly_when_one_was_replaced_and_another_replicates(
            steps in prop::collection::vec(
                prop_oneof![1 => Just(Step::Replace), 3 => (0_u8..5, any::<bool>()).prop_map(|(key, runs)| Step::Call(key, runs))],
                0..20,
            ),
        ) {
            let (mut copy, mut last, mut was_replaced) = (Orders::default(), None, false);
            let (mut replaced, mut retired) = (BTreeSet::<String>::new(), BTreeSet::new());
            let mut used = BTreeSet::<String>::new();
            let other = observe(&copy, "n22", "0", true);
            store(&mut copy, other);
            for step in steps {
                let records = match step {
                    Step::Replace => {
                        was_replaced = true;
                        replaced.extend(last.clone());
                        replace(&copy, "n2", 7)
                    }
                    Step::Call(key, replicates) => {
                        let key = key.to_string();
                        if !retired.contains(&key) {
                            if replicates && replaced.difference(&retired).any(|old| *old != key) {
                                retired.extend(used.iter().filter(|old| **old != key).cloned());
                            }
                            used.insert(key.clone());
                            last = Some(key.clone());
                        }
                        observe(&copy, "n2", &key, replicates)
                    }
                };
                store(&mut copy, records);
                let found = former_keys(&copy).into_iter().filter(|(_, state)| *state == KeyState::Retired);
                let expected = retired.iter().map(|key| ("n2".to_owned(), key.clone()));
                prop_assert!(found.map(|(key, _)| key).eq(expected), "n22 keeps the key that it shares");
                prop_assert!(last.as_ref().is_none_or(|key| !retired.contains(key) && may_announce(&copy, "n2", key)));
                prop_assert_eq!(may_announce(&copy, "n2", "unknown"), !was_replaced);
                prop_assert!(may_announce(&copy, "n22", "renewed"));
            }
        }
    }
}
