//! Within a time limit after the last fault, one node serves with the VIP and the PBX, and all three replicas have
//! caught up and are identical.

use super::{Judge, memory_is_bounded, orders_keep_to_their_history, replicas_agree};
use crate::machine::Machine;
use crate::world::World;
use holdfast_replicator::node::role::Role;

impl World {
    /// Returns the active node if it has the VIP and runs the PBX.
    fn serving(&self) -> Result<u64, String> {
        let active = |id: &u64| {
            let machine = &self.machines[*id as usize - 1];
            let role = machine.replica().map(|replica| replica.role());
            matches!(role, Some(Role::Active { .. })) && machine.kernel.holds(self.now_us) && machine.unit_runs
        };
        (1..=3)
            .find(active)
            .ok_or_else(|| format!("no node is active with the address and the PBX; {}", self.objections()))
    }

    fn objections(&self) -> String {
        let of = |machine: &Machine| {
            let now_ms = machine.clock.at_ms(self.now_us);
            let seen = machine
                .replica()
                .map(|replica| format!("{:?}", replica.node.view().findings));
            let seen = seen.unwrap_or_else(|| "its replica doesn't run".into());
            Some(format!(
                "n{}: {}; {}",
                machine.id,
                machine.agent.as_ref()?.objections(now_ms),
                seen
            ))
        };
        self.machines.iter().filter_map(of).collect::<Vec<_>>().join("; ")
    }

    /// Checks that the cluster has recovered fully. An error says what is still missing.
    pub(crate) fn is_well(&self) -> Result<(), String> {
        self.copies_have_ended()?;
        let active = self.serving()?;
        if self.has_survivor() {
            return Err("the quorum has not returned after a node served alone".into());
        }
        if self.is_split() {
            return Err("a store still has the data of another side".into());
        }
        let last = self.machines[active as usize - 1]
            .replica()
            .map_or(0, |replica| replica.core().last());
        for machine in &self.machines {
            let id = machine.id;
            let replica = machine.replica().ok_or_else(|| format!("n{id} doesn't run"))?;
            if let Some(why) = replica.halted() {
                return Err(format!("n{id} has halted: {why}"));
            }
            let (applied, unclean_start) = (replica.store.applied().0, replica.core().has_unclean_start());
            if applied != last || unclean_start || !replica.is_redone() {
                let active = self.machines[active as usize - 1].replica();
                let needs = active.is_some_and(|replica| replica.node.view().needs_copy(id));
                let first = active.map_or(0, |replica| replica.core().first());
                return Err(format!(
                    "n{id} has applied {applied} of {last}, its log ends at {}, forgetful {unclean_start}; the active node's begins at {first}, needs a copy {needs}",
                    replica.core().last()
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn judge_the_end(&mut self) {
        let now_us = self.now_us;
        let (order, received) = (
            self.timeline(1).durable.at_the_end(),
            self.timeline(1).received.at_the_end(),
        );
        self.measure_logs();
        let repaired = self.scrub();
        let agree = replicas_agree::at_the_end(&self.machines);
        let judge: &mut Judge = &mut self.judge;
        judge.judge(now_us, "what is durable stays", order);
        judge.judge(now_us, "what is received stays", received);
        judge.judge(now_us, "corruption is repaired", repaired);
        judge.judge(now_us, "replicas agree", agree);
        judge.judge(
            now_us,
            "memory is bounded",
            memory_is_bounded::at_the_end(&self.machines),
        );
        for id in 1..=3 {
            let orders = self.check_orders(id);
            self.judge.judge(now_us, orders_keep_to_their_history::PROMISE, orders);
            let is_compared = self.compare_with_history(id) || self.timeline(id).order.last() == 0;
            if !is_compared && !self.machines[id as usize - 1].has_faulty_reads {
                self.judge
                    .blame(now_us, "files have their history", format!("n{id}'s can't be compared"));
            }
        }
    }
}
