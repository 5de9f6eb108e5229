//! The log never takes more disk space than configured, even if a node is down or a checkpoint is slow.

use crate::machine::Machine;

pub fn check(machines: &[Machine]) -> Result<(), String> {
    for machine in machines {
        let (bytes, most) = (machine.disk.log_bytes(), machine.geometry.total_bytes());
        if bytes > most {
            return Err(format!("n{}'s log takes {bytes} bytes of {most}", machine.id));
        }
    }
    Ok(())
}
