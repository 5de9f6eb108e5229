//! An entry that was acknowledged as received survives as long as one node still has it, in memory or on disk. The
//! failure of a single node therefore does not lose it, unless that node was serving alone.
//!
//! There is one documented exception. After an unclean shutdown, a node waits `forgetful_wait_ms` for the third node.
//! It then allows an election based only on the durable logs, which may lack such entries.

use super::timeline::on;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::timers;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct ReceivedStays {
    timeline: usize,
    /// The index and term of each entry that was acknowledged as received and is not committed yet.
    acknowledged: BTreeMap<u64, u64>,
    /// The number of acknowledged entries that were lost with all nodes that had them, or that were uncommitted when an
    /// election relied only on the durable logs.
    pub lost: u64,
    /// The number of times that a process has ended or a store was lost.
    pub ends: u64,
}

fn holds(machine: &Machine, index: u64, term: u64) -> bool {
    let held = match machine.replica() {
        Some(replica) => replica.core().term_at(index),
        None => machine.stored.get(&index).copied(),
    };
    held == Some(term)
}

impl ReceivedStays {
    pub fn of(timeline: usize) -> Self {
        Self {
            timeline,
            ..Self::default()
        }
    }

    /// Checks that two nodes have an entry when it is acknowledged. The check is skipped if a process has ended since
    /// the entry was sequenced. `ends` is the value that `self.ends` had when the entry was sequenced.
    pub fn acknowledged(&mut self, index: u64, term: u64, machines: &[Machine], ends: u64) -> Result<(), String> {
        self.acknowledged.insert(index, term);
        let holders = on(self.timeline, machines)
            .filter(|machine| holds(machine, index, term))
            .count();
        if holders >= 2 || self.ends > ends {
            return Ok(());
        }
        Err(format!(
            "entry {index} of term {term} is acknowledged as received, and {holders} of the nodes have it"
        ))
    }

    pub fn indexes(&self) -> impl Iterator<Item = u64> + '_ {
        self.acknowledged.keys().copied()
    }

    pub fn look<'a>(&mut self, machines: impl Iterator<Item = &'a Machine>) -> Result<(), String> {
        let replicas = machines.filter_map(Machine::replica);
        for replica in replicas.filter(|replica| replica.core().has_unclean_start()) {
            let Some(decided_ms) = replica.core().durable_alone_ms() else {
                continue;
            };
            let waited_ms = decided_ms.saturating_sub(replica.began_ms);
            if waited_ms < timers::UNCLEAN_WAIT_MS {
                return Err(format!(
                    "n{} lets the durable logs alone decide {waited_ms} ms after its start",
                    replica.id
                ));
            }
            self.lost += self.acknowledged.len() as u64;
            self.acknowledged.clear();
        }
        Ok(())
    }

    /// Call this when a process has ended or a store is lost. Entries that no node has any more are counted as lost.
    pub fn ended(&mut self, machines: &[Machine]) {
        self.ends += 1;
        let before = self.acknowledged.len();
        self.acknowledged
            .retain(|index, term| on(self.timeline, machines).any(|machine| holds(machine, *index, *term)));
        self.lost += (before - self.acknowledged.len()) as u64;
    }

    pub fn committed(&mut self, index: u64, term: u64) -> Result<(), String> {
        match self.acknowledged.remove(&index) {
            Some(acknowledged) if acknowledged != term => Err(format!(
                "entry {index} of term {acknowledged} was acknowledged as received; one of term {term} was committed there"
            )),
            _ => Ok(()),
        }
    }

    pub fn promoted(&self, replica: &Replica) -> Result<(), String> {
        for (index, term) in &self.acknowledged {
            let held = replica.core().term_at(*index);
            if held != Some(*term) {
                return Err(format!(
                    "n{} becomes active without entry {index} of term {term}, which was acknowledged as received and isn't lost; it has {held:?} there",
                    replica.id
                ));
            }
        }
        Ok(())
    }

    pub fn at_the_end(&self) -> Result<(), String> {
        match self.acknowledged.first_key_value() {
            None => Ok(()),
            Some((index, term)) => Err(format!(
                "entry {index} of term {term} was acknowledged as received and is nowhere at the end"
            )),
        }
    }
}
