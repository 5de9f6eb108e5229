//! Holds the active role through a stall of the disks that no switchover could cure (docs/internals/adr/0038-hold.md).
//!
//! During a *hold* the role is suspended: requests wait instead of failing, and the PBX is kept. These rules apply:
//!
//! 1. The role is suspended, as if the lease had expired, when requests wait and nothing has been committed for a
//!    while. It is also suspended when requests wait for this node's own disk and no standby could take over.
//! 2. No automatic switchover begins while nothing can be committed, because it could not finish. Idle standbys do not
//!    notice that they share a stall, so a leader with a stalled disk gives them an empty entry to write before it
//!    moves the role.
//! 3. A stall that another node shares, or that suspended the role, does not count against the disk afterwards.
//! 4. A leader whose own disk hangs steps down if nothing is committed although both peers have working disks. A peer
//!    that lags may need entries from that disk, but can get them from the third node once that node leads.
//! 5. A leader whose disk hangs also steps down when the hold is over, because its peers may be able to resync each
//!    other.
//!
//! Rules 1 to 3 apply only if a hold is configured.
//!
//! The *gate* tells the FUSE threads whether they may answer requests (see `write::gate`).

use crate::node::Node;
use crate::node::disk::disk_health::Fault;
use crate::node::role::Role;
use holdfast_health::catalog::Grade;
use holdfast_storage::disk::Disk;
use holdfast_storage::meta::Meta;

/// A longer wait for a commit suspends the role even if `disk_stall_ms` is higher, because probes would soon fail.
const COMMIT_WAIT_MAX_MS: u64 = 3000;
/// After this long without a commit, a switchover is not expected to finish, and the PBX's probes may fail.
const COMMIT_LATE_MS: u64 = 500;
/// How long after `disk_stall_ms` a peer whose disk shares the stall is sure to have reported it.
const PEER_REPORT_MS: u64 = 1000;
/// Rule 5 waits at least this long, also without a hold.
const GIVE_UP_MIN_MS: u64 = 30_000;

/// The timers and flags of the rules in this module's header.
#[derive(Default)]
pub(in crate::node) struct Stall {
    /// The commit index at the last tick.
    committed: u64,
    /// How long entries have waited without a commit. It counts ticks, so that a paused machine sees no stall.
    waited_ms: u64,
    /// True if this node's disk did not respond at the last tick.
    pub(in crate::node) is_disk_stalled: bool,
    /// True while the stall suspends the role.
    pub(in crate::node) holds_role: bool,
    /// True if the current stall of this node's disk falls under rule 3.
    is_shared: bool,
    /// True while this node has the role and a stalled disk, and both peers seem to have working ones.
    could_move: bool,
    /// How long this node's disk alone has kept entries from being committed.
    blocked_alone_ms: u64,
}

impl Stall {
    pub(in crate::node) fn is_commit_late(&self) -> bool {
        self.waited_ms >= COMMIT_LATE_MS
    }
}

impl<D: Disk, M: Meta> Node<D, M> {
    /// Applies the rules in this module's header. The node calls this at each tick before `update_disk_trouble`, so
    /// that rule 3 takes effect before the disk is judged.
    pub(in crate::node) fn update_stall(&mut self) {
        let stall_ms = self.config.disk_stall_ms;
        let health = &self.shared.health;
        let fault = health.trouble(stall_ms).map(|trouble| trouble.fault);
        let is_stalled_here = matches!(fault, Some(Fault::Stalled | Fault::Mute));
        let waits_for_own_disk = health.has_read_older_than(stall_ms) || (is_stalled_here && self.sequencer.is_full());
        let is_incurable_here = waits_for_own_disk && self.successor(Grade::Broken).is_none();
        let do_peers_suffice = is_stalled_here && self.do_peer_disks_suffice();
        self.stall.is_disk_stalled = is_stalled_here;
        self.advertise();

        // Measure how long entries have waited for a commit. Without a lease, the network may be the cause, so that
        // time does not count.
        let stall = &mut self.stall;
        let core = &mut self.core;
        let has_advanced = stall.committed != core.committed();
        stall.committed = core.committed();
        let has_lease = self.now.boot_ms < core.lease_until_ms();
        let is_waiting = has_lease && !has_advanced && core.committed() < core.last();
        stall.waited_ms = if is_waiting {
            stall.waited_ms + self.config.tick_ms
        } else {
            0
        };

        // Rules 4 and 5: step down if this node's disk keeps the cluster from committing.
        let is_blocked = is_waiting && is_stalled_here;
        stall.blocked_alone_ms = if is_blocked && core.could_peers_continue() {
            stall.blocked_alone_ms + self.config.tick_ms
        } else {
            0
        };
        let hold_is_over = stall.waited_ms >= GIVE_UP_MIN_MS.max(self.config.grace_ms + self.config.hold_ms + stall_ms);
        let blocks_healthy_peers = stall.blocked_alone_ms >= stall_ms + PEER_REPORT_MS;
        let is_blocked_after_hold = is_blocked && hold_is_over && core.survivor().is_none();
        if blocks_healthy_peers || is_blocked_after_hold {
            tracing::warn!(
                "this node's disk does not respond; it gives up the leadership so that the others can go on"
            );
            core.step_down();
        }
        if self.config.hold_ms == 0 {
            return;
        }

        // Rule 1: suspend the role. `step_role` reads the flag in the next round.
        let lacks_commit = stall.waited_ms >= stall_ms.min(COMMIT_WAIT_MAX_MS) && self.sequencer.waiting() > 0;
        let has_role = matches!(self.role, Role::Active { .. } | Role::Suspended { .. });
        stall.holds_role = has_role && has_lease && core.is_leader() && (lacks_commit || is_incurable_here);

        // Rule 2: when a move first seems possible, append an empty entry to test the standbys' disks.
        let could_move = has_role && do_peers_suffice;
        let could_move_before = std::mem::replace(&mut stall.could_move, could_move);
        if could_move && !could_move_before {
            core.begin_section_now();
            // The pause is long enough for the entry to be committed, or to count as late below.
            self.moves.postpone(self.now.boot_ms + 2 * COMMIT_LATE_MS);
        }
        // The disks of a shared array do not all return at the same moment.
        if stall.is_commit_late() && is_stalled_here {
            self.moves.postpone(self.now.boot_ms + stall_ms);
        }

        // Rule 3: when a shared stall ends, trust the disk again at once.
        if is_stalled_here {
            stall.is_shared |= stall.holds_role || core.is_peer_stalled();
        } else if std::mem::take(&mut stall.is_shared) {
            self.shared.health.forget_slow_writes();
            self.disk_distrusted_until_ms = 0;
        }
    }

    /// Returns how long a suspended role lasts.
    pub(super) fn suspension_ms(&self) -> u64 {
        self.config.grace_ms + self.config.hold_ms
    }

    /// Runs or stops the clock by which requests expire. With a hold configured, it runs only while requests can be
    /// answered, so that none fails during the hold.
    pub(super) fn update_deadline_clock(&self, lease_until_ms: u64) {
        let clock = &self.shared.gate.deadlines;
        let now_ms = self.now.boot_ms;
        match self.role {
            _ if self.config.hold_ms == 0 => {}
            Role::Active { .. } | Role::HandOver { .. } => clock.run_until(now_ms, lease_until_ms),
            Role::Suspended { .. } => clock.run_until(now_ms, 0),
            Role::None | Role::Promoting { .. } | Role::Lost { .. } => clock.reset(),
        }
    }
}
