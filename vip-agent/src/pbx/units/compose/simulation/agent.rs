//! One run of vip-agent on a simulated server. The core, the owner, its task and the client for Docker are the real
//! ones.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::{Unit, UnitControl};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use vip_agent_core::{Check, Core, Duty, Event, Outcome, Policy, Seen, Verb};

use super::machine::{FILE, Machine, SERVICES};
use super::world::GRACE_MS;
use crate::error::Error;
use crate::pbx::software::{MISSING, Surveyed};
use crate::pbx::units::compose::Compose;
use crate::pbx::units::compose::driver::Driver;
use crate::pbx::units::compose::engine::Engine;
use crate::pbx::units::compose::host::Host as _;
use crate::pbx::units::kind::UnitKind as _;
use crate::pbx::units::{Binds, ClusterView, UnitContext};

/// A running agent. Dropping it simulates a crash.
pub(super) struct Agent {
    pub core: Core,
    pub cluster: Arc<ClusterView>,
    pub compose: Arc<Compose>,
    pub surveyed: Arc<Mutex<Surveyed>>,
    /// The owner's task does not run while this is true.
    pub is_stalled: watch::Sender<bool>,
    machine: Arc<Machine>,
    events: (mpsc::UnboundedSender<Event>, mpsc::UnboundedReceiver<Event>),
    tasks: JoinSet<()>,
    jobs: Vec<(Verb, AbortHandle)>,
}

impl Agent {
    pub(super) fn start(machine: &Arc<Machine>) -> Self {
        let config = holdfast_config::Compose {
            file: FILE.into(),
            project: None,
            non_critical: vec![SERVICES[2].into()],
            critical_services: Vec::new(),
            docker_socket: Some(machine.socket.clone()),
        };
        let unit = Unit {
            compare: vec![FILE.into()],
            ..Unit::new("pbx", UnitControl::Compose(config.clone()))
        };
        let mut context = UnitContext::for_socket(&machine.socket);
        context.binds = Binds::new("/srv/pbx".as_ref(), &context.run, context.cluster.clone()).into();
        let (compose, driver) = Driver::new(&unit, &config, &context, Engine::new(&config), machine.clone());
        let policy = Policy {
            vip: None,
            additional_vips: Vec::new(),
            vip_command_attempts: 0,
            units: vec![unit.clone()],
            grace: Duration::from_millis(GRACE_MS),
        };
        let mut this = Self {
            core: Core::new(policy, machine.now()),
            cluster: context.cluster,
            compose: compose.into(),
            surveyed: Arc::default(),
            is_stalled: watch::Sender::new(false),
            machine: machine.clone(),
            events: mpsc::unbounded_channel(),
            tasks: JoinSet::new(),
            jobs: Vec::new(),
        };
        let events = this.events.0.clone();
        this.compose.report_interventions(move |service, intervention| {
            drop(events.send(Event::Intervened {
                unit: 0,
                service: Some(service),
                intervention,
            }));
        });
        let mut driver = Box::pin(driver.run());
        let mut is_stalled = this.is_stalled.subscribe();
        this.tasks.spawn(async move {
            while is_stalled.wait_for(|is_stalled| !is_stalled).await.is_ok() {
                tokio::select! { biased; _ = is_stalled.changed() => {}, () = &mut driver => return }
            }
        });
        let compose = this.compose.clone();
        let surveyed = this.surveyed.clone();
        let docker = machine.docker.clone();
        let mut changes = this.cluster.version_changes();
        this.tasks.spawn(async move {
            loop {
                *surveyed.lock() = compose.survey().await;
                tokio::select! { biased; _ = changes.changed() => {}, () = docker.sleep(5000) => {} }
            }
        });
        this
    }

    pub(super) fn handle(&mut self, event: Event) {
        if let Event::Facts(facts) = &event {
            self.cluster.update_records(facts);
        }
        let duties = self.core.step(self.machine.now(), event);
        self.cluster.set_role_state(self.core.role_state());
        for duty in duties {
            let Duty::Unit { unit, job, verb } = duty else { continue };
            let compose = self.compose.clone();
            let machine = self.machine.clone();
            let events = self.events.0.clone();
            let task = self.tasks.spawn(async move {
                let outcome = perform(&compose, &machine, verb).await;
                drop(events.send(Event::Unit { unit, job, outcome }));
            });
            if !matches!(verb, Verb::Look | Verb::Check) {
                println!(
                    "{} {:?}: {verb:?}",
                    self.machine.now().boot.0,
                    self.machine.socket.file_name().unwrap()
                );
                let ends = |earlier: Verb| {
                    matches!(verb, Verb::Stop | Verb::Kill | Verb::Abort)
                        || (verb, earlier) == (Verb::Freeze, Verb::Freeze)
                };
                self.jobs
                    .extract_if(.., |job| ends(job.0))
                    .for_each(|job| job.1.abort());
                self.jobs.push((verb, task));
            }
        }
    }

    pub(super) fn handle_outcomes(&mut self) {
        while let Ok(event) = self.events.1.try_recv() {
            self.handle(event);
        }
        while let Some(ended) = self.tasks.try_join_next() {
            assert!(!ended.is_err_and(|error| error.is_panic()));
        }
    }

    /// Returns true if `holdfast status` would show that this node could take over.
    pub(super) fn could_take_over(&self) -> bool {
        let surveyed = self.surveyed.lock();
        let faults = self.core.faults(self.machine.now());
        faults
            .iter()
            .chain(&surveyed.problems)
            .all(|fault| fault.finding.is_none())
            && surveyed.software.iter().all(|item| item.digest != MISSING)
    }
}

/// Does what `Runner` does, with the simulated kernel's freezer.
async fn perform(compose: &Compose, machine: &Machine, verb: Verb) -> Outcome {
    let text = |done: Result<(), Error>| done.map_err(|error| error.sentence());
    let started = |done| text(done).map_or_else(Outcome::StartFailed, |()| Outcome::Started);
    let freeze = |cgroups: Option<Vec<PathBuf>>| {
        let cgroups = cgroups.ok_or(Error::unhealthy("nothing runs"))?;
        machine.change(
            |id| cgroups.contains(&id.into()),
            |container| container.is_frozen = true,
        );
        Ok(())
    };
    let is_held = || {
        compose.cgroups().is_some_and(|all| {
            all.iter().all(|id| {
                machine
                    .docker
                    .state()
                    .container(id.to_str().unwrap())
                    .unwrap()
                    .is_frozen
            })
        })
    };
    let seen = match verb {
        Verb::Start => return started(compose.start().await),
        Verb::RestartService(_) | Verb::RestartServiceGracefully(_) => {
            return started(compose.restart_part(verb).await);
        }
        Verb::Stop => return Outcome::Stopped(text(compose.stop(Duration::ZERO).await)),
        Verb::Abort => return Outcome::Stopped(text(compose.kill().await.and(compose.stop(Duration::ZERO).await))),
        Verb::Kill => return Outcome::Killed(text(compose.kill().await)),
        Verb::Freeze => return Outcome::Freezer(text(compose.freeze(freeze).await)),
        Verb::Thaw => {
            machine.change(|_| true, |container| container.is_frozen = false);
            return Outcome::Freezer(Ok(()));
        }
        Verb::Look => compose.runs().await.map(|runs| match runs {
            true if is_held() => Seen::Frozen.into(),
            true => Seen::Running.into(),
            false => Seen::NotRunning.into(),
        }),
        Verb::Check => compose.check().await,
        Verb::Revive => unreachable!(),
    };
    let mut check = Check {
        engine_error: compose.engine_error(),
        ..seen.unwrap_or_else(|error| Seen::Unclear(error.sentence()).into())
    };
    compose.add_interventions(&mut check.services).await;
    check.is_script_at_work = check.seen == Seen::Running && compose.is_script_at_work().await;
    Outcome::Checked(check)
}
