//! The vendor's upgrade after `holdfast pbx stop`, and starts by hand of the image that it has replaced.

use holdfast_fake_docker::Faults;
use holdfast_health::catalog::Kind;

use super::machine::SERVICES;
use super::play_seeds;
use super::vendor::{Step, UPGRADE};
use super::world::World;

impl World {
    async fn stopped(seed: u64) -> Self {
        let mut world = Self::serving(seed).await;
        world.stop_pbx();
        assert!(world.pass_until(30_000, Self::is_idle).await);
        world.pass(3000).await;
        world
    }

    fn is_idle(&self) -> bool {
        let state = self.docker(self.active).state();
        state.containers.iter().all(|container| !container.has_processes)
    }
}

#[test]
fn an_upgrade_of_a_stopped_pbx_is_recorded_and_leaves_it_stopped() {
    let cases = [[Faults::None].as_slice(), &[Faults::Delays; 11]].concat();
    play_seeds(&cases, async |seed, faults| {
        let mut world = World::stopped(seed).await;
        world.set_faults(faults);
        let has_succeeded = world.run_script("2", UPGRADE).await;
        world.set_faults(Faults::None);
        assert_eq!(world.data.lock().version, "2", "the converter was ended");
        assert!(world.pass_until(15_000, World::is_idle).await, "the PBX keeps running");
        world.pass(10_000).await;
        assert!(world.is_idle());
        // A conversion whose events may have been missed is left to the operator, as with a PBX that runs.
        if world.recorded("upgrade/pbx").is_some() {
            assert!(world.docker(world.active).state().has_ended_streams);
            world.start_pbx();
            world.operate().await;
            return;
        }
        assert!(has_succeeded, "the script has failed");
        world.start_pbx();
        assert!(world.pass_until(20_000, World::serves).await);
        assert_eq!(world.data.lock().version, "2");
    });
}

#[tokio::test]
async fn a_stopped_pbx_spares_no_start_by_hand_and_another_stop_ends_a_converter() {
    let mut world = World::stopped(0).await;
    world.run_script("1", &[Step::Start]).await;
    assert!(world.pass_until(5000, World::is_idle).await);

    assert!(
        world
            .run_script("2", &[Step::Down, Step::Pull, Step::BeginConversion, Step::Wait])
            .await
    );
    assert!(!world.is_idle());
    world.stop_pbx();
    assert!(world.pass_until(15_000, World::is_idle).await);
    assert!(world.recorded("upgrade/pbx").is_some());
}

#[tokio::test]
async fn a_node_without_the_new_image_has_no_old_container_and_ends_one_that_is_created() {
    let mut world = World::serving(0).await;
    world.pass(11_000).await;
    let standby = world.nodes[1].machine.clone();
    let has_container = || standby.docker.state().container(SERVICES[1]).is_ok();
    assert!(has_container());
    world.nodes[1].gets_no_images = true;
    assert!(world.run_script("2", UPGRADE).await);
    world.pass(1000).await;
    assert!(!has_container());

    world.fail_over();
    world.pass(5000).await;
    assert!(!world.run_script("1", &[Step::Start]).await);
    world.run_script("1", &[Step::Up]).await;
    world.pass(6000).await;
    assert!(!world.runs(SERVICES[1]));
    let problems = world.agent(1).surveyed.lock().problems.clone();
    assert!(problems.iter().any(|problem| problem.kind == Kind::VersionDiffers));

    world.nodes[1].gets_no_images = false;
    world.operate().await;
    assert_eq!(world.data.lock().version, "2");
}

#[tokio::test]
async fn an_image_that_docker_describes_as_empty_counts_as_missing_and_hides_no_other() {
    let mut world = World::serving(0).await;
    world.nodes[1].gets_no_images = true;
    assert!(world.run_script("2", UPGRADE).await);
    {
        let mut standby = world.docker(1).state();
        standby.load("pbx:22", "2", true);
        standby.images.last_mut().unwrap().is_described_as_empty = true;
    }
    world.pass(11_000).await;
    assert!(!world.agent(1).could_take_over());
    let images = world.agent(1).surveyed.lock().images.clone();
    assert!(images.iter().any(|image| image.name == "pbx:22" && image.id.is_empty()));

    world.nodes[1].gets_no_images = false;
    assert!(world.pass_until(40_000, |world| world.agent(1).could_take_over()).await);
}
