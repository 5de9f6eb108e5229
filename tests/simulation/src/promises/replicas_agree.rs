//! Replicas at the same log index have the same state. During a run, the results of the product's check entries are
//! compared. At the end, all keys are compared.

use crate::look;
use crate::machine::Machine;
use holdfast_storage::integrity::check::{Found, Part};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct ReplicasAgree {
    /// For the index of each check entry, the first node that reported a result, and that result.
    found: BTreeMap<u64, (u64, Found)>,
    pub compared: u64,
}

impl ReplicasAgree {
    /// Compares a replica's result of a check with the first result for the same entry. A failed check and a result
    /// that reports damage are skipped. So is a replica that was tampered with, or that may have wrong data with valid
    /// checksums.
    pub fn found(&mut self, machine: &Machine, part: Part) -> Result<(), String> {
        let Ok(found) = part.found else { return Ok(()) };
        // A digest includes the marks of damaged blocks, so it may differ on a replica with corruption.
        let is_digest = found.hash.len() != blake3::OUT_LEN;
        let may_differ = machine.is_tampered || machine.corruption.has_unverified();
        if found.is_damaged() || may_differ || (is_digest && !machine.corruption.is_empty()) {
            return Ok(());
        }
        let (node, known) = self
            .found
            .entry(part.index.0)
            .or_insert_with(|| (machine.id, found.clone()));
        if *node != machine.id {
            self.compared += 1;
        }
        if known.hash != found.hash {
            let what = difference(known, &found);
            return Err(format!(
                "n{node} and n{} differ at entry {}: {what}",
                machine.id, part.index
            ));
        }
        Ok(())
    }
}

fn difference(one: &Found, other: &Found) -> String {
    let keys = |of: &Found| BTreeMap::from_iter(of.keys.iter().cloned());
    let (ones, others) = (keys(one), keys(other));
    let mut all = ones.keys().chain(others.keys());
    if let Some(key) = all.find(|key| ones.get(*key) != others.get(*key)) {
        return format!("key {key:?}: {:?} and {:?}", ones.get(key), others.get(key));
    }
    let block = one.sums.iter().zip(&other.sums).position(|(one, other)| one != other);
    block.map_or("a digest".into(), |block| format!("block {block} of that part"))
}

/// Checks that all undamaged replicas have the same keys. All of them must have applied the same entries.
pub fn at_the_end(machines: &[Machine]) -> Result<(), String> {
    let mut first = None;
    for machine in machines
        .iter()
        .filter(|machine| machine.corruption.is_empty() && !machine.is_tampered)
    {
        let Some(replica) = machine.replica() else { continue };
        let hash = look::hash(&replica.store)?;
        let (node, known) = *first.get_or_insert((machine.id, hash));
        if known != hash {
            return Err(format!("n{node} and n{} hold different keys at the end", machine.id));
        }
    }
    Ok(())
}
