//! The daemon's latest message about the role and the lease (`Facts`), and what it allows at a given time
//! (`LeaseState`).
//!
//! A daemon that hangs or a connection that is cut needs no case of its own, because the last known lease expires.
//! docs/internals/glossary.md defines lease, gate, grace period, hold and register.

use std::collections::HashMap;
use std::time::Duration;

use holdfast_health::placement::Intent;
use holdfast_proto::control::LeaseFacts;
pub use holdfast_proto::control::Role;

use crate::clock::BootMs;

/// The operator's orders in force, as far as they concern the PBX. A revision rises each time its command is given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Orders {
    /// `holdfast pbx stop` is in force.
    pub stopped: bool,
    /// This node may have missed an order, so no unit starts yet.
    pub unconfirmed: bool,
    pub maintenance: bool,
    /// This rises with both `holdfast pbx stop` and `holdfast pbx start`.
    pub stop_revision: u64,
    pub restart_revision: u64,
    pub clear_revision: u64,
}

impl Orders {
    /// Returns what `holdfast_health::placement::place` has decided for the PBX, which the daemon sends as these two
    /// flags.
    pub(crate) fn intent(self) -> Intent {
        Intent::from_flags(self.stopped, self.maintenance)
    }
}

/// One message of the daemon to the agent, and the time of its arrival. Other crates have unrelated types of this name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub struct Facts {
    /// A node without a role counts as `Standby`, even if it is starting, catching up, a candidate or halted.
    pub role: Role,
    /// The Raft term of the role.
    pub term: u64,
    /// When the lease ends, or `None` without a lease.
    pub lease_until: Option<BootMs>,
    /// The part of the lease after this time may be used for the VIP only behind a gate. With `None`, no part needs
    /// one.
    pub gate_needed_after: Option<BootMs>,
    /// The previous holder of the VIP has certainly lost it from this time on.
    pub vip_not_before: BootMs,
    /// The file system is mounted and serves requests.
    pub writable: bool,
    /// The name of the active node. It is empty if none is known.
    pub active: String,
    /// When the grace period of a suspended role ends.
    pub grace_until: Option<BootMs>,
    /// How long the PBX is kept frozen after the grace period.
    pub hold: Duration,
    /// The role is suspended because the disks stall. The lease is still renewed.
    pub stalled: bool,
    /// Identifies the role's mount by the daemon's start and the role epoch.
    pub mount: (u64, u64),
    /// When this message arrived.
    pub heard: BootMs,
    pub orders: Orders,
    /// Another node is active, and its PBX has been healthy for a whole restart window.
    pub stable_elsewhere: bool,
    /// The name of this node.
    pub node: String,
    /// The values in the register that agents have written, such as the history of each probe.
    pub records: HashMap<String, String>,
    /// The revision of each `holdfast pbx restart NAME`, by `UNIT` or `UNIT/SERVICE`.
    pub part_restarts: HashMap<String, u64>,
    /// The daemon has started with an empty store.
    pub began_empty: bool,
    /// The lease is that of `holdfast recover --alone`, not of a quorum.
    pub is_alone: bool,
    /// Programs have just read many files or set their permissions.
    pub mount_is_scanned: bool,
    /// Writes fail for lack of space.
    pub is_full: bool,
    /// Writes have waited for their commit so long that a probe may fail for that reason.
    pub writes_wait: bool,
    /// The previous active node has not handed this role over.
    pub follows_loss: bool,
}

impl Facts {
    /// Converts the daemon's message, in which a time of zero means "none".
    pub fn new(wire: &LeaseFacts, heard: BootMs) -> Self {
        let instant = |ms: u64| (ms > 0).then_some(BootMs(ms));
        Self {
            role: match wire.role() {
                role @ (Role::Promoting | Role::Active | Role::Suspended | Role::Lost | Role::Handover) => role,
                _ => Role::Standby,
            },
            term: wire.term,
            lease_until: instant(wire.lease_until_ms.max(wire.gated_lease_until_ms)),
            gate_needed_after: (wire.gated_lease_until_ms > wire.lease_until_ms).then_some(BootMs(wire.lease_until_ms)),
            vip_not_before: BootMs(wire.vip_not_before_ms),
            writable: wire.writable,
            active: wire.active.clone(),
            grace_until: instant(wire.grace_until_ms),
            hold: Duration::from_millis(wire.hold_ms),
            stalled: wire.stalled,
            mount: (wire.boot, wire.role_epoch()),
            heard,
            orders: Orders {
                stopped: wire.pbx_stopped,
                unconfirmed: wire.orders_unconfirmed,
                maintenance: wire.maintenance,
                stop_revision: wire.stop_revision,
                restart_revision: wire.restart_revision,
                clear_revision: wire.clear_revision,
            },
            stable_elsewhere: wire.pbx_stable_elsewhere,
            node: wire.node.clone(),
            records: wire.records.clone(),
            part_restarts: wire.part_restarts.clone(),
            began_empty: wire.began_empty,
            is_alone: wire.alone,
            mount_is_scanned: wire.mount_is_scanned,
            is_full: wire.is_full,
            writes_wait: wire.writes_wait,
            follows_loss: wire.follows_loss,
        }
    }

    pub fn lease_left(&self, now: BootMs) -> Duration {
        self.lease_until.map_or(Duration::ZERO, |until| until.since(now))
    }

    /// Returns what these facts allow at `now`.
    ///
    /// Without a lease, the node is `Suspended` for the grace period, then `Held` for `self.hold`, and then `Lost`.
    /// Unless the daemon has named the end of the grace period, `grace` counts from the end of the lease, or from the
    /// arrival of the facts if they have no lease.
    pub fn lease_state(&self, now: BootMs, grace: Duration) -> LeaseState {
        let has_lease = self.lease_left(now) > Duration::ZERO;
        let default_grace_end = self.lease_until.unwrap_or(self.heard).plus(grace);
        let without_lease = |grace_end: BootMs| {
            if now < grace_end {
                LeaseState::Suspended
            } else if now < grace_end.plus(self.hold) {
                LeaseState::Held
            } else {
                LeaseState::Lost
            }
        };
        match self.role {
            Role::Lost => LeaseState::Lost,
            Role::Suspended => match without_lease(self.grace_until.unwrap_or(default_grace_end)) {
                // The lease is renewed while the disks stall. No other node can serve then, so the PBX keeps running.
                LeaseState::Held if self.lease_until.is_some() && now < default_grace_end && !self.orders.stopped => {
                    LeaseState::Suspended
                }
                lease_state => lease_state,
            },
            Role::Promoting | Role::Active if has_lease => LeaseState::Holding,
            Role::Handover if has_lease => LeaseState::Handover,
            // The lease has expired without newer facts, or a promotion has no lease yet.
            Role::Promoting | Role::Active | Role::Handover => without_lease(default_grace_end),
            _ => LeaseState::Idle,
        }
    }
}

/// What the node may hold at this moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// No facts have arrived since this agent started.
    Waiting,
    /// The node has no role, so neither the VIP nor the PBX belongs here.
    Idle,
    /// The lease is valid, so the VIP and the PBX belong here. This is unrelated to a hold, which is `Held`.
    Holding,
    /// Writes wait and the PBX is not touched. The VIP stays only while the lease is valid.
    Suspended,
    /// The grace period is over and no successor is known. The VIP is removed, and the PBX is frozen.
    Held,
    /// The role is over. The VIP is removed, and the PBX is killed.
    Lost,
    /// The lease is valid, and a switchover to another node is in progress.
    Handover,
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(3);

    fn facts(role: Role, lease_until: u64) -> Facts {
        Facts {
            role,
            term: 7,
            lease_until: (lease_until > 0).then_some(BootMs(lease_until)),
            writable: true,
            heard: BootMs(1000),
            ..Facts::default()
        }
    }

    #[test]
    fn the_last_lease_applies_while_the_daemon_is_silent() {
        let facts = facts(Role::Active, 2000);
        assert_eq!(facts.lease_state(BootMs(1999), GRACE), LeaseState::Holding);
        assert_eq!(facts.lease_state(BootMs(2000), GRACE), LeaseState::Suspended);
        assert_eq!(facts.lease_state(BootMs(4999), GRACE), LeaseState::Suspended);
        assert_eq!(facts.lease_state(BootMs(5000), GRACE), LeaseState::Lost);
    }

    #[test]
    fn the_daemons_own_end_of_the_grace_counts() {
        let facts = Facts {
            grace_until: Some(BootMs(2500)),
            ..facts(Role::Suspended, 0)
        };
        assert_eq!(facts.lease_state(BootMs(2499), GRACE), LeaseState::Suspended);
        assert_eq!(facts.lease_state(BootMs(2500), GRACE), LeaseState::Lost);
    }

    #[test]
    fn a_promotion_that_has_no_lease_yet_holds_nothing() {
        assert_eq!(
            facts(Role::Promoting, 0).lease_state(BootMs(1001), GRACE),
            LeaseState::Suspended
        );
    }

    #[test]
    fn a_handover_without_a_lease_has_no_file_system_to_stop_on() {
        let facts = facts(Role::Handover, 1500);
        assert_eq!(facts.lease_state(BootMs(1400), GRACE), LeaseState::Handover);
        assert_eq!(facts.lease_state(BootMs(1600), GRACE), LeaseState::Suspended);
        assert_eq!(facts.lease_state(BootMs(4600), GRACE), LeaseState::Lost);
    }
}
