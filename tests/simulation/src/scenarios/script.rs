//! The actions, queries and assertions that scenarios use.

use crate::clock::SECOND;
use crate::replica::Replica;
use crate::timers;
use crate::world::World;
use holdfast_replicator::node::role::Role;

pub const NODES: [u64; 3] = [1, 2, 3];
/// A fault that lasts this long ends only when the scenario heals it.
pub const FOR_GOOD: u64 = u64::MAX / 2;
/// The time allowed for a failover, including a restart, a few split votes and a mount. It is shorter than the wait for
/// the third node after an unclean shutdown.
pub const FAILOVER_US: u64 = 9 * SECOND;
pub const UNCLEAN_WAIT_US: u64 = timers::UNCLEAN_WAIT_MS * 1000;

impl World {
    pub(crate) fn replica(&self, id: u64) -> &Replica {
        self.machines[id as usize - 1].replica().expect("it runs")
    }

    pub(super) fn any_replica(&self, is: impl Fn(&Replica) -> bool) -> bool {
        self.machines.iter().filter_map(|machine| machine.replica()).any(is)
    }

    /// Returns the node that is active and holds the lease.
    pub(crate) fn active(&self) -> Option<u64> {
        let mut machines = self.machines.iter();
        machines.find_map(|machine| {
            let replica = machine.replica()?;
            let answers = replica.may_answer(machine.clock.at_ms(self.now_us));
            (answers && matches!(replica.role(), Role::Active { .. })).then_some(machine.id)
        })
    }

    /// Returns the two other nodes in random order.
    pub(super) fn others(&mut self, id: u64) -> (u64, u64) {
        let one = self.random.one_of(&[id % 3 + 1, (id + 1) % 3 + 1]);
        (one, 6 - id - one)
    }

    pub(crate) fn run_for(&mut self, us: u64) {
        self.run_until(self.now_us + us, |_| false);
    }

    pub(super) fn run_between(&mut self, least_us: u64, most_us: u64) {
        let us = self.random.between(least_us, most_us);
        self.run_for(us);
    }

    pub(super) fn expect_within(&mut self, us: u64, what: &str, is_so: impl Fn(&Self) -> bool) {
        assert!(
            self.run_until(self.now_us + us, is_so),
            "expected within {us} µs: {what}"
        );
    }

    /// Waits until some node acknowledges writes as durable, and returns it.
    pub(super) fn expect_service(&mut self, within_us: u64) -> u64 {
        let before = self.figures.durable;
        let serves = |world: &Self| world.figures.durable > before + 3 && world.active().is_some();
        self.expect_within(within_us, "a node acknowledges durable writes", serves);
        self.active().expect("seen just now")
    }

    /// Waits until all three nodes run, have the active node's committed entries and could take over. Returns the
    /// active one.
    pub(super) fn expect_recovery(&mut self) -> u64 {
        self.expect_service(FAILOVER_US + UNCLEAN_WAIT_US);
        self.expect_within(6 * FAILOVER_US, "all nodes have caught up", |world| {
            let Some(active) = world.active() else { return false };
            let committed = world.replica(active).core().committed();
            world.machines.iter().all(|machine| {
                let core = machine.replica().map(Replica::core);
                core.is_some_and(|core| {
                    core.leader() == Some(active)
                        && !core.has_unclean_start()
                        && (core.is_eligible() || (machine.priority == 0 && core.has_settled()))
                        && core.durable() >= committed
                })
            })
        });
        self.active().expect("seen just now")
    }

    /// Waits until a node other than `old` is active, and returns it.
    pub(super) fn expect_successor(&mut self, old: u64) -> u64 {
        let is_replaced = |world: &Self| world.active().is_some_and(|id| id != old);
        self.expect_within(2 * FAILOVER_US, "another node is active", is_replaced);
        self.active().expect("seen just now")
    }

    /// Sets how long a suspended node may keep its PBX frozen. This takes effect at each daemon's next start.
    pub(crate) fn set_hold(&mut self, us: u64) {
        for machine in &mut self.machines {
            machine.timers.hold = std::time::Duration::from_micros(us);
        }
    }

    /// Sets the priorities of nodes 1 to 3. Call this before the daemons start.
    pub(crate) fn set_priorities(&mut self, priorities: [u32; 3]) {
        for (machine, priority) in self.machines.iter_mut().zip(priorities) {
            machine.priority = priority;
        }
    }

    pub(crate) fn cut_off(&mut self, id: u64) {
        self.isolate(id, FOR_GOOD);
    }

    pub(crate) fn cut_power(&mut self, id: u64) {
        self.end(id, true);
    }

    pub(crate) fn boot(&mut self, id: u64) {
        self.start_agent(id);
        self.start(id);
    }

    pub(super) fn hang_disk(&mut self, id: u64, us: u64) {
        self.machines[id as usize - 1].disk_held_us = self.now_us + us;
    }

    pub(super) fn restore_everything(&mut self) {
        self.net.heal();
        NODES.into_iter().for_each(|id| self.boot(id));
    }

    pub(super) fn expect_nothing_lost(&self) {
        assert_eq!(
            self.timeline(1).received.lost,
            0,
            "an acknowledged write was lost although a node had it"
        );
    }
}
