//! An engine that is slow only delays a stop or a start. One that hangs for ever lets a real fault move the PBX.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::agent::Agent;
use super::machine::SERVICES;
use super::play_seeds;
use super::vendor::{RECREATE, RESTART, STOP, Step, UPGRADE};
use super::world::World;

/// The longest pause after which the engine must not count as hung.
const PAUSE_MS_MAX: u64 = 18_000;
const FOR_EVER_MS: u64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slowness {
    /// containerd pauses, and with it the lists of containers.
    ContainerdStore,
    /// containerd pauses, and the lists go on showing the earlier state.
    Containerd,
    /// The whole engine pauses.
    Engine,
    /// Every list of containers takes some seconds.
    Lists,
}

const PAUSES: [Slowness; 3] = [Slowness::ContainerdStore, Slowness::Containerd, Slowness::Engine];

/// What happens when the engine becomes slow.
#[derive(Clone, Copy, Debug)]
enum Occasion {
    /// The vendor's script is at this step.
    Script(&'static [Step], usize),
    /// The PBX starts after a failover.
    Takeover,
    /// The vendor's script stops the PBX while the agent is being restarted.
    AgentRestart,
    /// A critical service has crashed, and is restarted in place.
    Crash,
}

impl World {
    fn pause_engine(&self, slowness: Slowness, ms: u64) {
        println!("{} n{}: {slowness:?} is slow, by {ms} ms", self.now(), self.active);
        let mut state = self.docker(self.active).state();
        state.has_containerd_store = slowness == Slowness::ContainerdStore;
        match slowness {
            Slowness::ContainerdStore | Slowness::Containerd => state.containerd_paused_until = self.now() + ms,
            Slowness::Engine => state.paused_until = self.now() + ms,
            Slowness::Lists => state.list_takes_ms = ms,
        }
    }

    fn slow_down(&self, slowness: Slowness, random: &mut StdRng) {
        let ms = match slowness {
            // A start needs several lists, which must fit into its timeout together.
            Slowness::Lists => random.random_range(3000..7000),
            _ => random.random_range(9000..=PAUSE_MS_MAX),
        };
        self.pause_engine(slowness, ms);
    }

    fn crash(&self, service: &str) {
        let mut state = self.docker(self.active).state();
        state.container(service).unwrap().has_processes = false;
    }

    fn recorded_stops(&self) -> usize {
        let keys = SERVICES.map(|name| format!("stopped/pbx/{name}"));
        keys.iter().filter(|key| self.recorded(key).is_some()).count()
    }

    async fn assert_serves_again(&mut self) {
        let is_back = self
            .pass_until(90_000, |world| world.serves() && world.recorded_stops() == 0)
            .await;
        assert!(is_back, "rule 4: the PBX does not come back");
    }

    async fn assert_stays_stopped(&mut self) {
        let is_recorded = self
            .pass_until(60_000, |world| world.recorded_stops() == SERVICES.len())
            .await;
        assert!(is_recorded, "rule 2: the stop is not recorded");
    }
}

async fn play(seed: u64, (occasion, slowness): (Occasion, Slowness)) {
    let mut world = World::serving(seed).await;
    let random = &mut StdRng::seed_from_u64(seed);
    match occasion {
        Occasion::Script(script, step) => {
            assert!(world.run_script("2", &script[..step]).await);
            let rest = tokio::spawn(world.vendor("2").play(&script[step..]));
            world.pass(random.random_range(0..1200)).await;
            world.slow_down(slowness, random);
            world.finish(rest).await.expect("rule 4: the script has failed");
            if script == STOP {
                world.assert_stays_stopped().await;
            } else {
                world.assert_serves_again().await;
            }
        }
        Occasion::Takeover => {
            // The standby may or may not have created its containers yet.
            world.pass(random.random_range(0..8000)).await;
            world.fail_over();
            world.pass(random.random_range(0..400)).await;
            world.slow_down(slowness, random);
            world.assert_serves_again().await;
        }
        Occasion::AgentRestart => {
            world.nodes[0].agent = None;
            let stop = tokio::spawn(world.vendor("2").play(STOP));
            world.pass(random.random_range(0..2000)).await;
            world.slow_down(slowness, random);
            world.nodes[0].agent = Some(Agent::start(&world.nodes[0].machine));
            world.finish(stop).await.unwrap();
            world.assert_stays_stopped().await;
        }
        Occasion::Crash => {
            world.crash("calls");
            world.pass(random.random_range(0..2000)).await;
            world.slow_down(slowness, random);
            world.assert_serves_again().await;
        }
    }
    // A check that was under way may still bring a fault.
    world.pass(PAUSE_MS_MAX).await;
    assert_eq!(world.failure, None, "rule 4: the node has failed");
    let is_restart_due = matches!(occasion, Occasion::Crash);
    assert_eq!(
        world.has_seen_fault, is_restart_due,
        "rule 4: whether a fault was counted"
    );
    assert_eq!(
        world.recorded("upgrade/pbx"),
        None,
        "rule 4: the upgrade counts as unfinished"
    );
}

#[test]
fn a_slow_engine_only_delays_stops_and_starts() {
    let mut occasions = vec![
        Occasion::Takeover,
        Occasion::Script(STOP, 0),
        Occasion::AgentRestart,
        Occasion::Crash,
    ];
    for script in [RESTART, RECREATE, UPGRADE] {
        occasions.extend((0..script.len()).map(|step| Occasion::Script(script, step)));
    }
    let mut cases = Vec::new();
    for occasion in occasions {
        cases.extend(PAUSES.map(|slowness| (occasion, slowness)));
        cases.push((occasion, Slowness::Lists));
    }
    play_seeds(&cases, play);
}

#[tokio::test]
async fn a_stop_under_way_outlasts_an_engine_that_counts_as_hung() {
    for slowness in PAUSES {
        let mut world = World::serving(0).await;
        let docker = world.docker(0).clone();
        let stop = tokio::spawn(async move { docker.stop("calls", 10_000).await });
        // This sends the signal, and no time passes.
        tokio::task::yield_now().await;
        world.pause_engine(slowness, 45_000);
        world.pass(40_000).await;
        assert!(world.agent(0).compose.engine_error().is_some(), "{slowness:?}");
        world.finish(stop).await.unwrap();
        world.pass(10_000).await;
        assert!(world.recorded("stopped/pbx/calls").is_some(), "{slowness:?}");
        assert!(world.failure.is_none() && !world.has_seen_fault, "{slowness:?}");
    }
}

#[tokio::test]
async fn a_hung_engine_fails_the_node_after_a_crash_and_during_a_start() {
    for slowness in PAUSES {
        for is_starting in [false, true] {
            let mut world = World::serving(0).await;
            if is_starting {
                world.fail_over();
            } else {
                world.crash("calls");
            }
            world.pause_engine(slowness, FOR_EVER_MS);
            let has_failed = world.pass_until(35_000, |world| world.failure.is_some()).await;
            assert!(has_failed, "{slowness:?}, starting: {is_starting}");
        }
    }
}

#[tokio::test]
async fn a_slow_list_delays_neither_a_graceful_stop_nor_a_kill_for_long() {
    for is_graceful in [true, false] {
        let mut world = World::serving(0).await;
        let docker = world.docker(0).clone();
        world.pause_engine(Slowness::Lists, PAUSE_MS_MAX);
        if is_graceful {
            world.stop_pbx();
        } else {
            world.fail_over();
        }
        world.pass(8000).await;
        for name in SERVICES {
            let expected = if is_graceful { 0 } else { 137 };
            assert_eq!(
                docker.state().container(name).unwrap().exit_code,
                Some(expected),
                "{name}"
            );
        }
        assert!(is_graceful || world.agent(0).core.role_state().is_fenced);
    }
}
