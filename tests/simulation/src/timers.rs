//! The timers of the simulated nodes. They start from the defaults of the configuration. Each run chooses its own hold,
//! and some scenarios change other timers.

use holdfast_config::Timers;
use holdfast_replicator::NodeId;
use holdfast_replicator::node::{Config, Limits};
use holdfast_replicator::write::space::Floors;
use holdfast_storage::log::Thresholds;

pub const TICK_MS: u64 = 50;
pub const DRIFT_PERMILLE: u64 = 10;
pub const UNCLEAN_WAIT_MS: u64 = 10_000;
pub const VALID_MS: u64 = 1000;
pub const RENEW_EVERY_MS: u64 = 200;
pub const RENEW_MIN_LEASE_MS: u64 = 550;
/// How long a new active node waits for the old VIP to expire: `VALID_MS` + 300 ms of slack for the kernel −
/// `RENEW_MIN_LEASE_MS`.
pub const VIP_WAIT_MS: u64 = 750;

pub const UNITS_STOP_MS: u64 = 5000;

pub const CLIENTS: usize = 4;
pub const DEADLINE_MS: u64 = 8000;

/// Returns a node's configuration. `seed` also decides whether the apply worker reads most entries back from the log,
/// as it does when it falls behind.
pub fn node_config(id: u64, timers: &Timers, priority: u32, seed: u64) -> Config {
    Config {
        id: NodeId(id),
        names: (1..=3).map(|id| (NodeId(id), format!("n{id}"))).collect(),
        tick_ms: TICK_MS,
        heartbeat_ticks: timers.heartbeat_ticks,
        election_ticks: timers.election_ticks,
        lease_ms: timers.lease().as_millis() as u64,
        grace_ms: timers.grace.as_millis() as u64,
        hold_ms: timers.hold.as_millis() as u64,
        unclean_wait_ms: UNCLEAN_WAIT_MS,
        vip_wait_ms: VIP_WAIT_MS,
        units_stop_ms: UNITS_STOP_MS,
        disk_stall_ms: timers.disk_stall.as_millis() as u64,
        needs_agent: true,
        has_vip: true,
        never_serves: priority == 0,
        seed,
        was_member: false,
        // The node scales these floors down when a fault makes its volume small.
        floors: Floors {
            snapshots_bytes: 4 << 30,
            logs_bytes: 2 << 30,
            recordings_bytes: 1 << 30,
        },
        // The limits are small, because a simulated disk holds a few MiB and a run lasts about a minute.
        limits: Limits {
            apply_queue_bytes: [16 << 10, 256 << 10, 64 << 20][(seed % 3) as usize],
            in_flight_bytes: 0,
            checkpoint_room_bytes: 256 << 10,
            idle_checkpoint_polls: 20,
            // With an even seed, every whole block that qualifies bypasses the log.
            placement: Thresholds {
                write_bytes: 0,
                after_bytes: if seed.is_multiple_of(2) { 0 } else { 20_000 },
            },
        },
        observe: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_are_the_defaults_of_the_configuration() {
        let timers = Timers::default();
        assert_eq!(timers.tick.as_millis() as u64, TICK_MS);
        assert_eq!(timers.unclean_wait.as_millis() as u64, UNCLEAN_WAIT_MS);
    }
}
