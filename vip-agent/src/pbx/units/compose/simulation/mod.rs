//! Plays the vendor's `stop`, `restart` and `upgrade` against fake engines, with a lost lease, a failover or a restart
//! of the agent at each step. Time is simulated. These rules must always hold:
//!
//! 1. Without the role, containers are frozen or killed by the fencing deadline, even if Docker and the owner's task
//!    hang. The agent starts none on data of another version.
//! 2. A requested stop is no fault, and is not undone once a quorum has recorded it.
//! 3. A standby that could take over can start the PBX.
//! 4. A slow engine causes neither a restart nor a failover (`slow`).
//! 5. An upgrade of a stopped PBX ends, and older software does not stay on converted data (`upgrades`).
//!
//! `HOLDFAST_COMPOSE_SEEDS=FIRST..END` chooses other seeds. A seed also selects the step, the disruption and the
//! engines' faults.

mod agent;
mod machine;
mod slow;
mod upgrades;
mod vendor;
mod world;

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use holdfast_fake_docker::Faults;
use holdfast_health::catalog::Kind;
use holdfast_proto::control::Role;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::agent::Agent;
use self::machine::SERVICES;
use self::vendor::{HALF_CONVERTED, RESTART, STOP, Step, UPGRADE};
use self::world::{GRACE_MS, LEASE_MS, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disruption {
    LostLease,
    Failover,
    AgentRestart,
}

/// A script, the step during which the disruption comes, and how the engines behave meanwhile.
type Case = (&'static [Step], usize, Disruption, Faults);

fn cases() -> Vec<Case> {
    let mut all = Vec::new();
    for faults in [Faults::None, Faults::Delays, Faults::Failures] {
        for script in [STOP, RESTART, UPGRADE] {
            let disruptions = [Disruption::LostLease, Disruption::Failover, Disruption::AgentRestart];
            all.extend(
                (0..script.len()).flat_map(|step| disruptions.map(|disruption| (script, step, disruption, faults))),
            );
        }
    }
    all
}

impl World {
    async fn serving(seed: u64) -> Self {
        let mut world = Self::new(seed);
        assert!(world.pass_until(5000, Self::serves).await);
        world.pass(2000).await;
        world
    }

    async fn finish<T>(&mut self, task: tokio::task::JoinHandle<T>) -> T {
        assert!(
            self.pass_until(120_000, |_| task.is_finished()).await,
            "the script hangs"
        );
        task.await.unwrap()
    }

    /// Plays these steps of a release's script to their end. Returns true if they have succeeded.
    async fn run_script(&mut self, release: &str, steps: &'static [Step]) -> bool {
        let script = tokio::spawn(self.vendor(release).play(steps));
        let outcome = self.finish(script).await;
        outcome
            .inspect_err(|refusal| println!("the script has failed: {refusal:?}"))
            .is_ok()
    }

    fn set_faults(&self, faults: Faults) {
        self.nodes
            .iter()
            .for_each(|node| node.machine.docker.state().faults = faults);
    }

    async fn inject(&mut self, disruption: Disruption, random: &mut StdRng) {
        let node = self.active;
        if disruption == Disruption::AgentRestart {
            println!("{} n{node}: the agent ends", self.now());
            self.nodes[node].agent = None;
            self.pass(random.random_range(200..2500)).await;
            self.nodes[node].agent = Some(Agent::start(&self.nodes[node].machine));
            return self.pass(1000).await;
        }
        self.set_role(Role::Suspended, Some(LEASE_MS + GRACE_MS));
        self.pass(if disruption == Disruption::Failover {
            LEASE_MS
        } else {
            LEASE_MS + GRACE_MS - 100
        })
        .await;
        if random.random() {
            self.docker(node).state().paused_until = self.now() + 4000;
            self.agent(node).is_stalled.send_replace(true);
        }
        if disruption == Disruption::Failover {
            self.fail_over();
        }
        self.pass(1000).await;
        self.agent(node).is_stalled.send_replace(false);
        self.pass(random.random_range(0..6000)).await;
        if disruption == Disruption::LostLease {
            self.set_role(Role::Active, None);
        }
    }

    /// Plays the operator: it follows the manual's steps after an upgrade that may have failed, until the PBX serves.
    async fn operate(&mut self) {
        self.finish(tokio::spawn(self.vendor("").remove_converter()))
            .await
            .unwrap();
        self.pass(6000).await;
        if self.recorded("upgrade/pbx").is_some() {
            assert!(self.run_script("", &[Step::Stop]).await);
            self.pass(6000).await;
            let version = self.data.lock().version.replace(HALF_CONVERTED, "1");
            self.data.lock().version.clone_from(&version);
            let offered = self.agent(self.active).surveyed.lock().versions.clone();
            self.record(
                offered
                    .into_iter()
                    .find(|offer| offer.name == version)
                    .expect("the data's version is offered")
                    .records,
            );
        }
        self.record(
            SERVICES
                .map(|name| (format!("stopped/pbx/{name}"), String::new()))
                .into(),
        );
        self.revision += 1;
        assert!(
            self.pass_until(90_000, Self::serves).await,
            "the PBX does not come back"
        );
    }
}

async fn play(seed: u64, (script, step, disruption, faults): Case) {
    let (mut world, random) = (World::serving(seed).await, &mut StdRng::seed_from_u64(seed));
    world.nodes[1].is_full = disruption != Disruption::Failover && random.random_ratio(1, 3);
    world.set_faults(faults);
    let is_going_on = world.run_script("2", &script[..step]).await;
    let rest = tokio::spawn(world.vendor("2").play(if is_going_on { &script[step..] } else { &[] }));
    world.pass(random.random_range(0..1500)).await;
    world.inject(disruption, random).await;
    let _ = world.finish(rest).await;
    world.set_faults(Faults::None);
    world.pass(6000).await;
    // An engine that fails, and a hold that cannot freeze the unit, are faults of their own.
    if faults < Faults::Failures && disruption == Disruption::AgentRestart {
        assert!(!world.has_seen_fault, "rule 2: the script has counted as a fault");
        let is_recorded = SERVICES
            .iter()
            .all(|name| world.recorded(&format!("stopped/pbx/{name}")).is_some());
        assert!(script != STOP || is_recorded, "rule 2: the stop is not recorded");
    }
    world.operate().await;

    // A standby has two rounds of its survey to learn of a change.
    world.pass(11_000).await;
    let standby = 1 - world.active;
    if !world.agent(standby).could_take_over() {
        world
            .docker(standby)
            .state()
            .images
            .iter_mut()
            .for_each(|image| image.is_unpacked = true);
        assert!(
            world
                .pass_until(40_000, |world| world.agent(standby).could_take_over())
                .await,
            "the standby stays unready"
        );
    }
    world.fail_over();
    assert!(
        world.pass_until(10_000, World::serves).await,
        "rule 3: the standby could not start the PBX"
    );
}

/// Plays each case once, or the seeds that `HOLDFAST_COMPOSE_SEEDS` names.
fn play_seeds<C: Copy + Debug>(cases: &[C], play: impl AsyncFn(u64, C)) {
    let chosen = std::env::var("HOLDFAST_COMPOSE_SEEDS").unwrap_or_default();
    let seeds = match chosen.split_once("..") {
        Some((first, end)) => first.parse().unwrap()..end.parse().unwrap(),
        None => 0..cases.len(),
    };
    let mut failed = Vec::new();
    for seed in seeds {
        let case = cases[seed % cases.len()];
        println!("seed {seed}: {case:?}");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        if catch_unwind(AssertUnwindSafe(|| runtime.block_on(play(seed as u64, case)))).is_err() {
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

#[test]
fn the_vendors_scripts_survive_a_mishap_at_every_step() {
    play_seeds(&cases(), play);
}

#[tokio::test]
async fn upgrades_leave_the_previous_copy_and_an_old_file_is_reported() {
    let mut world = World::serving(0).await;
    for release in ["2", "3", "4", "5"] {
        assert!(world.run_script(release, UPGRADE).await);
        world.pass(11_000).await;
        assert!(world.serves() && !world.has_seen_fault);
        // The site's own container keeps the first copy.
        let _ = world
            .docker(1)
            .state()
            .create("site", serde_json::json!({"Image": "pbx:22"}));
    }
    world.fail_over();
    world.pass(40_000).await;
    let images = |node: usize| {
        Vec::from_iter(
            world
                .docker(node)
                .state()
                .images
                .iter()
                .map(|image| image.version.clone()),
        )
        .join(" ")
    };
    assert_eq!([images(0), images(1)], ["db 1 2 3 4 5", "db 1 2 4 5"]);
    let advice = |world: &World| {
        let problems = &world.agent(1).surveyed.lock().problems;
        let problem = problems.iter().find(|problem| problem.kind == Kind::VersionDiffers)?;
        Some(problem.advice.clone())
    };
    assert!(advice(&world).unwrap().contains("`holdfast pbx sync --force` on n0"));
    for (file, is_outdated) in [("1, edited", true), ("5", false), ("5, edited", false), ("4", true)] {
        *world.nodes[1].machine.file.lock() = file.into();
        world.pass(6000).await;
        assert_eq!(advice(&world).is_some(), is_outdated, "{file}");
    }
    // Another service's new image does not make the old file the right one.
    let machine = world.nodes[1].machine.clone();
    machine.docker.state().load("db:14", "newer", true);
    let replace = async move {
        machine
            .create(machine::FILE, "database", &serde_json::Value::Null)
            .await
            .unwrap();
        machine.docker.state().start("database").unwrap();
    };
    world.finish(tokio::spawn(replace)).await;
    world.pass(11_000).await;
    assert!(world.register["images/pbx"].1.contains("newer") && advice(&world).is_some());
}

#[tokio::test]
async fn a_stop_outlasts_a_slow_engine_and_a_standby_runs_nothing() {
    let mut world = World::serving(0).await;
    let [active, standby] = [0, 1].map(|node| world.docker(node).clone());
    let paused_until = world.now() + 12_000;
    let stop = async move {
        active
            .stop("calls", 0)
            .await
            .map(|()| active.state().paused_until = paused_until)
    };
    world.finish(tokio::spawn(stop)).await.unwrap();
    standby.state().start("calls").unwrap();
    world.pass(50).await;
    assert!(!standby.state().container("calls").unwrap().has_processes);
    world.pass(15_000).await;
    assert!(world.recorded("stopped/pbx/calls").is_some() && !world.has_seen_fault);
}

#[tokio::test]
async fn a_container_that_ignores_its_stop_signal_gets_its_grace_period_within_the_stop_timeout() {
    // The unit's stop timeout is 30 s. The database stops last, so it could take all the time that is left.
    for (stop_grace_period_s, killed_after_s) in [(None, 10), (Some(3), 3), (Some(20), 20), (Some(3600), 25)] {
        let mut world = World::serving(0).await;
        let docker = world.docker(0).clone();
        {
            let mut state = docker.state();
            let database = state.container("database").unwrap();
            database.ignores_stop_signal = true;
            database.config["StopTimeout"] = serde_json::json!(stop_grace_period_s);
            state.emit("database", "update", &[]);
        }
        world.stop_pbx();
        world.pass(killed_after_s * 1000).await;
        assert!(world.runs("database"), "{stop_grace_period_s:?}");
        world.pass(2500).await;
        assert!(!world.runs("database"), "{stop_grace_period_s:?}");
    }
}
