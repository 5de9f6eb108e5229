//! Two machines of one timeline (see `timeline`) never answer for the VIP at the same time. A machine whose gate
//! (packet filter) has closed does not answer, even if it still has the address.

use crate::machine::Machine;

pub fn check<'a>(machines: impl Iterator<Item = &'a Machine>, now_us: u64) -> Result<(), String> {
    let held: Vec<String> = machines
        .filter(|machine| machine.answers_for_vip(now_us))
        .map(|machine| format!("n{}", machine.id))
        .collect();
    if held.len() > 1 {
        return Err(format!("{} both have the address", held.join(" and ")));
    }
    Ok(())
}
