//! What is sequenced and not applied, what Raft's log has in memory, and the requests that wait, stay below their bounds.

use crate::client::STORM_MAX;
use crate::machine::Machine;
use crate::timers;

/// Each client waits for one request, and what it removed is reaped beside; those that it gave up with their node wait until their deadline.
/// Two storms may be there at once.
const WAITING_MAX: usize = 4 * (timers::CLIENTS + STORM_MAX as usize);

/// With everything applied and nobody asking, nothing stays behind.
pub fn at_the_end(machines: &[Machine]) -> Result<(), String> {
    for machine in machines {
        let Some(replica) = machine.replica() else { continue };
        let (pending, waiting) = (replica.store.overlay.pending_bytes(), replica.node.waiting_requests());
        if pending > 0 || waiting > 0 {
            return Err(format!(
                "n{} keeps {pending} bytes and {waiting} requests for ever",
                machine.id
            ));
        }
    }
    Ok(())
}

pub fn check(machines: &[Machine]) -> Result<(), String> {
    for machine in machines {
        let Some(replica) = machine.replica() else { continue };
        // All of it has to fit into the log on disk.
        let log = machine.geometry.total_bytes();
        let (pending, held) = (
            replica.store.overlay.pending_bytes(),
            replica.core().held_bytes() as u64,
        );
        if pending > log || held > log {
            return Err(format!(
                "n{} holds {pending} bytes in its overlay and {held} of Raft's log, which is {log} long",
                machine.id
            ));
        }
        let waiting = replica.node.waiting_requests();
        if waiting > WAITING_MAX {
            return Err(format!("{waiting} requests wait on n{}", machine.id));
        }
    }
    Ok(())
}
