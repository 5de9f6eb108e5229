//! A suspended node acknowledges nothing. If its PBX is frozen for a hold, that PBX is never thawed once another node
//! has acknowledged a request.

use crate::machine::Machine;
use holdfast_replicator::node::role::Role;

pub const PROMISE: &str = "holds are safe";

pub fn acknowledged(by: u64, machines: &mut [Machine]) -> Result<(), String> {
    let timeline = machines[by as usize - 1].timeline;
    for other in machines
        .iter_mut()
        .filter(|machine| machine.id != by && machine.timeline == timeline)
    {
        other.is_unit_superseded |= other.kernel.is_unit_frozen;
    }
    match machines[by as usize - 1].replica().map(|replica| replica.role()) {
        Some(Role::Suspended { .. }) => Err(format!("n{by} acknowledges a request while its role is suspended")),
        _ => Ok(()),
    }
}

pub fn check(machines: &mut [Machine]) -> Result<(), String> {
    for machine in machines {
        machine.is_unit_superseded &= machine.unit_runs;
        if machine.is_unit_superseded && !machine.kernel.is_unit_frozen {
            return Err(format!("n{} thaws its PBX after another node has served", machine.id));
        }
    }
    Ok(())
}
