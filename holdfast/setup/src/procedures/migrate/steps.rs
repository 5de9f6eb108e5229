//! Lists the steps of `holdfast migrate`. `holdfast_cluster::procedure::runner` explains what a step consists of.
//!
//! The data is imported in *passes*, of which the final one is made while the PBX is stopped. Each node is then
//! *prepared*: the PBX's own services are disabled there, and its old directories are *set aside*, which means renamed.
//!
//! 1. The old directories are the valid copy until the first one is set aside. That is the point of no return.
//! 2. Before that point, a failure starts the old PBX again. A later run stops it and makes the final pass once more.
//! 3. After that point, nothing is imported, because a pass would delete what the PBX has written to the cluster.
//! 4. The PBX starts before the peers are prepared. Each peer stays drained until it is prepared and has the new
//!    configuration.
//! 5. If the mount point moves, the peers are prepared first. With the units but without that mount point, a peer would
//!    run the PBX on its local directory.

use std::time::Duration;

use holdfast_cluster::procedure::runner::{Action, Check, Effect, Procedure, Step};
use holdfast_health::status::Key;

/// Steps after the point of no return are tried again, because they may meet a daemon that is restarting.
const RETRIES: usize = 5;
/// A restart may have to open a large store, or wait for the operator.
const RESTART_WITHIN_S: u64 = 180;
/// How long to wait until nothing uses the data. A process that only happened to have a file open has ended by then.
const UNUSED_WITHIN_S: u64 = 5;

/// The facts that determine the steps of one migration.
pub struct Plan<'a> {
    /// The names of the nodes. `this` and `outdated` are positions in this list.
    pub names: Vec<&'a str>,
    pub this: usize,
    /// The configuration lacks classes that the PBX's directories need.
    pub adds_classes: bool,
    /// The election timeout that is applied together with the classes.
    pub new_timeout: Option<Duration>,
    /// The PBX's one directory becomes the mount point, instead of getting a bind.
    pub moves_mount: bool,
    /// The nodes that need a restart before the import.
    pub outdated: Vec<usize>,
    /// The PBX is started at the end. One that was not running stays stopped.
    pub starts_pbx: bool,
}

impl Plan<'_> {
    pub fn procedure(&self) -> Procedure {
        let mut steps = self.preparation();
        steps.extend(self.on_old_data());
        steps.extend(self.on_new_data());
        // The operator needs to see only the steps that take long, or that callers notice.
        for step in &mut steps {
            let is_import = step.actions.contains(&Action::Import);
            let changes_timers = self.new_timeout.is_some() && step.actions.contains(&Action::ApplyClasses);
            step.is_minor = !is_import && !changes_timers && !matches!(step.effect, Effect::Stops | Effect::Starts);
        }
        Procedure::new("migrate", &[Check::NoOtherProcedure, Check::NoMaintenance], steps)
    }

    fn peers(&self) -> [usize; 2] {
        [1, 2].map(|step| (self.this + step) % 3)
    }

    /// Returns the steps before the import.
    ///
    /// A directory gets its class when it is created, so the classes must be in effect before the import. The
    /// outdated nodes are restarted first. New timers need a restart of
    /// every node, which callers do not notice while the PBX runs outside the cluster.
    fn preparation(&self) -> Vec<Step> {
        let own = self.names[self.this].to_owned();
        let mut steps = vec![Step {
            guards: vec![Check::NodesReady],
            ..Step::new("Checking the nodes", [])
        }];
        let restart = |node: usize| {
            let name = self.names[node];
            Step {
                guards: vec![Check::FilesAgree, Check::NodesUp(Vec::new())],
                patience_s: RESTART_WITHIN_S,
                ..Step::until(
                    format!("Restarting Holdfast on {name}"),
                    [Action::SwitchFrom(name.to_owned()), Action::Restart(node)],
                    Check::Restarted(node, None),
                )
            }
        };
        let all = || self.peers().into_iter().chain([self.this]);
        steps.extend(all().filter(|node| self.outdated.contains(node)).map(restart));
        if let Some(timeout) = self.new_timeout {
            let title = format!(
                "Setting the timers to {} s, because this PBX restores its calls",
                timeout.as_secs()
            );
            steps.push(Step::new(title, [Action::ApplyClasses]));
            steps.extend(all().map(restart));
        } else if self.adds_classes {
            steps.push(Step::new("Noting which directories hold what", [Action::ApplyClasses]));
        }
        steps.push(Step::new(
            "Bringing the PBX's files and images to the other servers",
            [0, 1, 2].map(Action::Provision),
        ));
        let title = format!("Making {own} the active node");
        steps.push(Step::until(
            title,
            [Action::SwitchTo(own.clone())],
            Check::IsActive(own),
        ));
        steps
    }

    /// Returns the steps from the import up to the point of no return, during which the old directories are valid.
    fn on_old_data(&self) -> Vec<Step> {
        let mut guards = vec![
            Check::OnlyPbxUsesData,
            Check::VipIsAvailable,
            Check::AcceptsConfiguration,
        ];
        guards.extend((0..3).map(Check::AcceptsMigration));
        // These orders keep the active role on this node, and keep the cluster from starting its own PBX too early.
        let drains = self.peers().map(|node| Key::Drain(self.names[node]).to_string());
        let orders = [&[Key::Stop.to_string()], &drains[..]].concat();
        vec![
            Step::new("Importing the data while the PBX runs", [Action::Import]),
            // The question may stay open for hours, so the old PBX is examined again after the answer.
            Step::new("Estimating the downtime", [Action::Confirm, Action::SurveyOldPbx]),
            Step {
                undo: vec![Action::Release(orders.clone())],
                evidence: Some(Check::IsActive(self.names[self.this].to_owned())),
                ..Step::new("Holding back the other nodes", [Action::Give(orders)])
            },
            super::own_jobs::guard_step(),
            Step {
                guards,
                evidence: Some(Check::DataIsUnused),
                undo: vec![Action::StartOldPbx],
                undo_evidence: Some(Check::OldPbxRuns),
                effect: Effect::Stops,
                is_volatile: true,
                patience_s: UNUSED_WITHIN_S,
                ..Step::new("Stopping the PBX", [Action::DisableOldPbx, Action::StopOldPbx])
            },
            final_pass(),
            Step {
                guards: self.peers().map(Check::Answers).into(),
                commits: Some(Check::DataIsSetAside),
                retries: RETRIES,
                patience_s: 0,
                ..Step::new("Setting the old data aside", [Action::Prepare(self.this)])
            },
        ]
    }

    /// Returns the steps after the point of no return, during which the cluster's copy is valid.
    fn on_new_data(&self) -> Vec<Step> {
        let name = |node: usize| self.names[node];
        let restart = |node| {
            Step::until(
                format!("Putting the configuration into effect on {}", name(node)),
                [Action::Restart(node)],
                Check::Migrated(node),
            )
        };
        let prepare = |node| {
            on_peer(
                node,
                Step::new(format!("Preparing {}", name(node)), [Action::Prepare(node)]),
            )
        };
        let release = |node| Step {
            node: Some(node),
            ..Step::new(
                format!("Letting {} take over again", name(node)),
                [Action::Release(vec![Key::Drain(name(node)).to_string()])],
            )
        };
        let start = match self.starts_pbx {
            true => Step::new("Starting the PBX", [Action::Release(vec![Key::Stop.to_string()])]),
            false => Step::new("Leaving the PBX stopped, as it was", []),
        };
        let mut steps = vec![with_retries(Step::new("Ending the import", [Action::EndImport]))];
        if self.moves_mount {
            steps.extend(self.peers().map(prepare));
        }
        steps.extend([
            with_retries(Step::new(
                "Configuring the mount, the VIP and the units",
                [Action::Configure],
            )),
            with_retries(Step {
                patience_s: RESTART_WITHIN_S,
                ..restart(self.this)
            }),
            with_retries(Step {
                effect: Effect::Starts,
                ..start
            }),
            Step::await_start(Check::HasStarted),
        ]);
        for node in self.peers() {
            if !self.moves_mount {
                steps.push(prepare(node));
            }
            let jobs = Step::new(
                format!("Installing the jobs on {}", name(node)),
                [Action::InstallJobs(node)],
            );
            steps.extend([on_peer(node, restart(node)), on_peer(node, jobs), release(node)]);
        }
        steps.push(Step::check_service());
        steps
    }
}

pub(super) fn with_retries(step: Step) -> Step {
    Step {
        retries: RETRIES,
        ..step
    }
}

/// Returns the step as one that concerns this peer, which must answer.
pub(super) fn on_peer(node: usize, step: Step) -> Step {
    Step {
        guards: vec![Check::Answers(node)],
        node: Some(node),
        ..step
    }
}

pub(super) fn final_pass() -> Step {
    Step {
        evidence: Some(Check::DataIsUnused),
        is_volatile: true,
        patience_s: UNUSED_WITHIN_S,
        ..Step::new("Making the final pass", [Action::FinalPass])
    }
}
