//! Carries out one run: first the faults, then the recovery and the final checks.

use holdfast_health::catalog::Findings;

use super::clock::SECOND;
use super::figures::Figures;
use super::plan::Plan;
use super::promises::{Broken, addresses_converge};
use super::random::Random;
use super::scenarios::Scenario;
use super::world::{Options, What, Whom, World};
use super::{operator, timers};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Some node must serve within this time, counted from the end of the faults plus `unavoidable_wait_us`.
const SERVES_WITHIN_US: u64 = 40 * SECOND;
/// All three replicas must have caught up within this time, counted from the end of the faults plus
/// `unavoidable_wait_us`.
const WELL_WITHIN_US: u64 = 120 * SECOND;
/// After this many scrubs, each followed by its repairs, no corrupt block may remain.
const SCRUBS: u32 = 5;

#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub broken: Option<Broken>,
    /// The most recent faults and their consequences, for the failure report.
    pub story: Vec<String>,
    /// A hash of all events of the run.
    pub trace: String,
    pub figures: Figures,
    /// The numbers of the planned faults.
    pub planned: Vec<u32>,
}

pub fn run(options: &Options) -> Outcome {
    let mut world = World::new(options, Plan::drawn(options.seed));
    world.has_register = world.plan.has_orders();
    let mut random = Random::of(options.seed, 24);
    if random.chance(350) {
        let mut priorities = random.one_of(&[[1, 1, 0], [2, 1, 0], [3, 2, 1]]);
        priorities.rotate_left(random.between(0, 3) as usize);
        world.set_priorities(priorities);
        world.failback_after_ms = random.chance(400).then_some(3000);
    }
    judge(options, world, |world| {
        world.run_until(world.plan.ends_us, |_| false);
        recover(world);
    })
}

/// Plays a scenario instead of random faults. A failed assertion in it counts as a broken promise.
pub fn run_scenario(options: &Options, scenario: &Scenario) -> Outcome {
    let mut world = world_without_faults(options);
    world.tell(scenario.name);
    judge(options, world, |world| {
        (scenario.play)(world);
        recover(world);
    })
}

pub(super) fn world_without_faults(options: &Options) -> World {
    let no_faults = Plan {
        faults: Vec::new(),
        ends_us: 0,
    };
    let mut world = World::new(options, no_faults);
    world.calm = true;
    world.set_hold(0);
    world.vip_mix.has_flaky_gates = false;
    world
}

/// Plays a run, and counts a panic as a broken promise.
pub(super) fn judge(options: &Options, mut world: World, play: impl FnOnce(&mut World)) -> Outcome {
    let ended = catch_unwind(AssertUnwindSafe(|| play(&mut world)));
    if let Err(why) = ended {
        let text = why
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| why.downcast_ref::<&str>().map(ToString::to_string));
        let now_us = world.now_us;
        world.judge.blame(now_us, "nothing panics", text.unwrap_or_default());
    }
    world.figures.simulated_us = world.now_us;
    world.figures.lost = world.judge.timelines.iter().map(|it| it.received.lost).sum();
    world.figures.checks = world.judge.timelines.iter().map(|it| it.agree.compared).sum();
    Outcome {
        seed: options.seed,
        broken: world.judge.broken.clone(),
        story: world.story.iter().cloned().collect(),
        trace: world.trace.hash(),
        figures: world.figures.clone(),
        planned: world.plan.faults.iter().map(|fault| fault.number).collect(),
    }
}

/// Ends the faults, and requires a full recovery.
fn recover(world: &mut World) {
    if world.judge.broken.is_some() {
        return;
    }
    world.calm_down();
    let calm_us = world.now_us;
    let began = calm_us + world.unavoidable_wait_us();
    world.run_until(began + SERVES_WITHIN_US, |world| {
        world.addresses_have_converged().is_ok()
    });
    let converged = world.addresses_have_converged();
    world.judge.judge(world.now_us, addresses_converge::PROMISE, converged);
    let acknowledged = |world: &World| world.figures.received + world.figures.durable;
    let before = acknowledged(world);
    let serves = world.run_until(began + SERVES_WITHIN_US, |world| acknowledged(world) > before + 20);
    if !serves {
        let why = world.is_well().err().unwrap_or_default();
        return world.judge.blame(
            world.now_us,
            "it recovers",
            format!("nothing is acknowledged any more: {why}"),
        );
    }
    if let Some(id) = world.hung_disk() {
        world.crash(id, true, 1000);
        world.replace_disk(id);
    }
    world.clients.quiet = true;
    let well = world.run_until(began + WELL_WITHIN_US, |world| {
        world.clients.are_done() && world.is_well().is_ok()
    });
    if !well {
        let why = world.is_well().err().unwrap_or_default();
        return world.judge.blame(world.now_us, "it recovers", why);
    }
    world.figures.well_after_us = world.now_us - calm_us;
    for _ in 0..SCRUBS {
        if world.scrub().is_ok() {
            break;
        }
        world.run_until(world.now_us + 2 * SECOND, |_| false);
        world.run_until(world.now_us + WELL_WITHIN_US, |world| world.is_well().is_ok());
    }
    world.settle_divergence();
    world.judge_the_end();
}

impl World {
    /// Returns for how long the product or the operator must wait before the recovery can begin.
    fn unavoidable_wait_us(&self) -> u64 {
        // After an unclean shutdown, a node may wait for the node with the hung disk before it votes. It gives up once
        // there has been no leader for three times `UNCLEAN_WAIT_MS`.
        let for_a_vote_us = 3000 * timers::UNCLEAN_WAIT_MS;
        match self.hung_disk() {
            Some(id) => for_a_vote_us + self.machines[id as usize - 1].timers.hold.as_micros() as u64,
            None if self.operator.may_recover => operator::PATIENCE_US,
            None => 0,
        }
    }

    /// Stops all faults, heals the network and the disks, and starts the processes that are down. A disk that hangs
    /// permanently stays hung.
    fn calm_down(&mut self) {
        self.calm = true;
        self.tell("faults have stopped");
        self.net.heal();
        self.clients.rest_until_us = 0;
        self.schedule(5 * SECOND, Whom::World, What::UnblockResync);
        self.schedule(SECOND, Whom::World, What::Operate);
        for id in 1..=3 {
            if self.machines[id as usize - 1].findings != Findings::NONE {
                self.set_findings(id, Findings::NONE);
            }
            // A frozen process stays frozen until its time is over. Otherwise new events would overtake those that were
            // postponed for it.
            let machine = &mut self.machines[id as usize - 1];
            (machine.disk_held_us, machine.away_until_us, machine.pbx_broken_until_us) = (0, 0, 0);
            machine.disk.lives();
            machine.disk.clear_faults();
            let halted = machine
                .replica()
                // A node halts on purpose if a forced recovery has superseded its store. The simulated operator checks
                // such nodes.
                .filter(|replica| replica.shared.lineage.outlived().is_none())
                .and_then(|replica| replica.halted().map(str::to_owned));
            let ill = machine.has_faulty_reads || machine.disk.is_harmed();
            if let Some(why) = halted.filter(|_| !ill) {
                let facts = format!("n{id} has, beside a sound disk: {why}");
                self.judge.blame(self.now_us, "no node halts for nothing", facts);
                return;
            }
            machine.has_faulty_reads = false;
            if ill {
                self.end(id, false);
            }
            self.schedule(1000, Whom::World, What::Start(id));
            self.schedule(1000, Whom::World, What::StartAgent(id));
        }
    }
}
