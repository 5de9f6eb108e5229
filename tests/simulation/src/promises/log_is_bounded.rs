//! The log takes no more of the disk than was configured, whoever is away and however long a checkpoint takes.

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
