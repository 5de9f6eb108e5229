//! `holdfast cluster restart`: restarts Holdfast on one node after another, to put a new package or configuration into
//! effect.
//!
//! 1. A step begins only while all three nodes are up and the active one serves.
//! 2. Standbys are restarted first, and each must be ready before the next.
//! 3. There is one switchover, and none if the active node needs no restart.

use std::time::Duration;

use anyhow::{Result, bail};
use holdfast_health::status::Owner;
use serde::{Deserialize, Serialize};

use super::session::Session;
use super::{Context, Ended, cluster};
use crate::client::idle::{self, Interrupts};
use crate::client::outcome::{State, Waiter};
use crate::procedure::job;
use crate::procedure::runner::{Action, Check, Effect, Procedure, Step};

pub const NAME: &str = "restart";
const COMMAND: &str = "cluster restart";

pub struct Restart {
    /// Also restart the nodes that already run the installed release and configuration.
    pub all: bool,
    /// Wait until the PBX has no calls before the switchover.
    pub when_idle: bool,
    /// How long to wait for an idle PBX.
    pub deadline: Option<Duration>,
    /// How long to wait for a node.
    pub timeout: Duration,
}

#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The name of the node that was active when the command began.
    active: String,
    deadline: Option<Duration>,
}

impl Restart {
    pub fn run(&self, cx: &Context) -> Result<Ended> {
        let config = cx.config()?;
        let session = Session::open(cx, NAME)?;
        let mut found = Vec::new();
        if self.when_idle && config.units.iter().all(|unit| unit.calls_command.is_empty()) {
            found.push("--when-idle needs a unit with a `calls_command`; see docs/units.md".to_owned());
        }
        // The steps depend on what the nodes report, so wait until all are up. If the command will be refused anyway,
        // or is a dry run, do not wait, so that the obstacles are reported at once.
        let is_refused = [cluster::files_agree(cx), cluster::judge(cx, cluster::no_maintenance)]
            .iter()
            .any(|state| matches!(state, Ok(State::Failed(_))));
        let skips_wait = is_refused || cx.is_dry_run || !found.is_empty();
        let waiter = Waiter::new(if skips_wait { Duration::ZERO } else { self.timeout });
        let mut nodes = cluster::observe_all(cx)?;
        let are_up = || {
            nodes = cluster::observe_all(cx)?;
            let reasons: Vec<_> = nodes.iter().filter_map(|node| node.unavailable.clone()).collect();
            anyhow::Ok(match reasons.is_empty() {
                true => State::once(nodes.iter().any(|node| node.is_active), "no node is active"),
                false => State::Stalled(reasons.join("; ")),
            })
        };
        found.extend(cx.wait(waiter, are_up)?);
        let names: Vec<_> = config.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
        let due = (0..)
            .zip(&nodes)
            .filter(|(_, node)| self.all || node.outdated.is_some());
        let due: Vec<_> = due.map(|(index, node)| (index, node.instance)).collect();
        let active = nodes.iter().position(|node| node.is_active).unwrap_or(config.this);
        let job = Job {
            active: names[active].to_owned(),
            deadline: self.deadline,
        };
        session.begin(self.procedure(&names, &due, active), job, self.timeout, found)
    }

    /// Returns the steps. `due` has the nodes that need a restart, each with its daemon's present instance, a number
    /// that changes with each start. Nodes are given by their positions in `names`.
    pub fn procedure(&self, names: &[&str], due: &[(usize, u64)], active: usize) -> Procedure {
        let all_up = Check::NodesUp(due.to_vec());
        let name = names[active].to_owned();
        let restart = |&(node, instance): &(usize, u64)| Step {
            guards: vec![all_up.clone()],
            ..Step::until(
                format!("Restarting {}", names[node]),
                [Action::Restart(node)],
                Check::Restarted(node, Some(instance)),
            )
        };
        let mut steps: Vec<_> = due.iter().filter(|(node, _)| *node != active).map(restart).collect();
        if let Some(last) = due.iter().find(|(node, _)| *node == active) {
            if self.when_idle {
                steps.push(Step::new("Waiting for an idle PBX", [Action::AwaitIdle]));
            }
            let has_moved = Check::IsStandby(name.clone());
            steps.extend([
                Step {
                    guards: vec![all_up.clone()],
                    effect: Effect::Interrupts,
                    commits: Some(has_moved.clone()),
                    ..Step::until(
                        format!("Switching over from {name}"),
                        [Action::SwitchFrom(name)],
                        has_moved,
                    )
                },
                Step::check_service(),
                restart(last),
            ]);
        }
        for step in steps.iter_mut().filter(|step| !step.guards.is_empty()) {
            step.patience_s = self.timeout.as_secs();
        }
        steps.push(Step {
            guards: vec![all_up.clone()],
            ..Step::check_service()
        });
        let guards = [Check::NoOtherProcedure, Check::NoMaintenance, Check::FilesAgree];
        Procedure::new(COMMAND, &guards, steps)
    }
}

impl job::Job for Job {
    const KEY: &str = "Restart";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        match action {
            Action::Restart(node) => cluster::restart(cx, *node, false),
            Action::AwaitIdle => cx.unless_aborted(NAME, async {
                let interrupts = Interrupts::Node(&self.active);
                Ok(idle::wait(&cx.socket, COMMAND, interrupts, self.deadline, &cx.show()).await?)
            }),
            _ => bail!("a restart has no action {action:?}"),
        }
    }
}
