//! Two machines never answer for the VIP. An address behind a closed gate does not answer.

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
