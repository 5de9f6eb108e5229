//! An entry that was acknowledged as durable survives all crashes. Every later active node has it, and it is eventually
//! committed.

use super::OneOrder;
use crate::replica::Replica;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct DurableStays {
    /// The index and term of each entry that was acknowledged as durable and has not been seen committed yet.
    acknowledged: BTreeMap<u64, u64>,
}

impl DurableStays {
    pub fn acknowledged(&mut self, index: u64, term: u64, order: &OneOrder) -> Result<(), String> {
        match order.term(index) {
            Some(committed) if committed == term => Ok(()),
            Some(committed) => Err(format!(
                "entry {index} of term {term} is acknowledged as durable; one of term {committed} is committed there"
            )),
            None => {
                self.acknowledged.insert(index, term);
                Ok(())
            }
        }
    }

    /// Checks the entry that has just been committed. `disks` is the number of nodes that have synced it, or `None` if
    /// that count is unreliable, as it is after a crash.
    pub fn committed(&mut self, index: u64, term: u64, disks: Option<usize>) -> Result<(), String> {
        if let Some(disks) = disks.filter(|disks| *disks < 2) {
            return Err(format!(
                "entry {index} of term {term} is called committed, and is on {disks} disk"
            ));
        }
        match self.acknowledged.remove(&index) {
            Some(acknowledged) if acknowledged != term => Err(format!(
                "entry {index} of term {acknowledged} was acknowledged as durable; one of term {term} was committed there"
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a node which becomes active has every committed entry and every entry that was acknowledged as
    /// durable.
    pub fn promoted(&self, replica: &Replica, order: &OneOrder) -> Result<(), String> {
        let last = replica.core().last();
        if last < order.last() {
            return Err(format!(
                "n{} becomes active with a log that ends at {last}, {} is committed",
                replica.id,
                order.last()
            ));
        }
        for (index, term) in &self.acknowledged {
            let held = replica.core().term_at(*index);
            if held != Some(*term) {
                return Err(format!(
                    "n{} becomes active without entry {index} of term {term}, which was acknowledged as durable; it has {held:?} there",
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
                "entry {index} of term {term} was acknowledged as durable and is nowhere at the end"
            )),
        }
    }
}
