//! What was acknowledged as received stays as long as one of the nodes that had it keeps it, in memory or on its disk; so no
//! single node's loss takes it. The stated exception: after the configured wait the durable logs alone decide.

use super::timeline::on;
use crate::machine::Machine;
use crate::replica::Replica;
use crate::timers;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct ReceivedStays {
    timeline: usize,
    /// Index to term, of what isn't committed yet.
    acknowledged: BTreeMap<u64, u64>,
    /// Acknowledged, and lost with all nodes that held it, or where the durable logs alone decided.
    pub lost: u64,
    /// Processes that have ended.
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

    /// Two have it by then, unless a process has ended since the entry was made (`ends`: how many had by then).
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
        for replica in replicas.filter(|replica| replica.core().is_forgetful()) {
            let Some(decided_ms) = replica.core().durable_alone_ms() else {
                continue;
            };
            let waited_ms = decided_ms.saturating_sub(replica.began_ms);
            if waited_ms < timers::FORGETFUL_WAIT_MS {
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

    /// A process, or its disk, is gone.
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
