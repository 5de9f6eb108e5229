//! Within a timeline (see `timeline`), at most one node at a time accepts changes and answers requests. A node does so
//! if its role allows it and its lease is valid by its own clock.

use crate::machine::Machine;

pub fn check<'a>(machines: impl Iterator<Item = &'a Machine>, now_us: u64) -> Result<(), String> {
    let writers: Vec<String> = machines
        .filter(|machine| writes(machine, now_us))
        .map(|machine| {
            let role = machine.replica().map(|replica| replica.role());
            format!("n{} ({role:?})", machine.id)
        })
        .collect();
    if writers.len() > 1 {
        return Err(format!("{} both accept changes", writers.join(" and ")));
    }
    Ok(())
}

/// A node that acknowledges a request does so under its lease, so no other node accepts changes at that moment.
pub fn acknowledged(by: u64, machines: &[Machine], now_us: u64) -> Result<(), String> {
    match super::timeline::on(machines[by as usize - 1].timeline, machines)
        .find(|machine| machine.id != by && writes(machine, now_us))
    {
        Some(other) => Err(format!(
            "n{by} acknowledges a request while n{} accepts changes",
            other.id
        )),
        None => Ok(()),
    }
}

pub(super) fn writes(machine: &Machine, now_us: u64) -> bool {
    let replica = machine.replica();
    replica.is_some_and(|replica| replica.may_answer(machine.clock.at_ms(now_us)))
}
