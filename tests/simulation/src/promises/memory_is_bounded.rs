//! Memory use is bounded for the overlay of unapplied changes, the in-memory part of the Raft log, and the waiting
//! requests.

use crate::client::STORM_MAX;
use crate::machine::Machine;
use crate::timers;

/// The most requests that may wait on one node. Each client waits for one request, and may have a reap of a removed
/// file pending too. Requests that a client has abandoned wait until their deadline. Two bursts of requests
/// (`Kind::Storm`) may overlap.
const WAITING_MAX: usize = 4 * (timers::CLIENTS + STORM_MAX as usize);

/// Checks that no overlay data and no request remain once all entries are applied and the clients have stopped.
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
        // The overlay and the in-memory Raft log must each fit into the log on disk.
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
