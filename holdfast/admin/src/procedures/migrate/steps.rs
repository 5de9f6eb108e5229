//! The steps of a migration.
//!
//! 1. The old directories are the valid copy until the first one is set aside. That is the point of no return.
//! 2. Before it, a failure starts the old PBX again. A later run stops it and makes the final pass once more.
//! 3. After it, nothing is imported, because a pass would delete what the PBX has written to the cluster.
//! 4. The PBX starts before the peers are prepared. Each stays drained until it has been, and has the new configuration.
//! 5. If the mount point moves, the peers are prepared first. With the units but without that mount point, a peer would
//!    run the PBX on its local directory.

use crate::migrate::Stage;
use crate::runner::{Action, Check, Effect, Mark, Procedure, Step};
use holdfast_status::internal::Key;

/// After the point of no return, a step may meet a daemon that is restarting.
const RETRIES: usize = 5;
/// A restart may have to open a large store, or wait for the operator.
const RESTART_WITHIN_S: u64 = 180;
/// A process that only happened to have a file open has ended by then.
pub(super) const UNUSED_WITHIN_S: u64 = 5;

pub(in crate::procedures) struct Plan<'a> {
    pub names: Vec<&'a str>,
    pub this: usize,
    pub adds_classes: bool,
    pub moves_mount: bool,
    /// The nodes that need a restart before the import.
    pub outdated: Vec<usize>,
    pub starts_pbx: bool,
    /// How far release 5a04c3b has come, if it began this migration.
    pub begun: Option<Stage>,
    /// It has also restarted this node, so the PBX may be serving already.
    pub is_restarted: bool,
}

impl Plan<'_> {
    pub(in crate::procedures) fn procedure(&self) -> Procedure {
        let mut steps = Vec::new();
        if self.begun.is_none() {
            steps.extend(self.preparation());
        }
        let mut old = self.on_old_data();
        let mut new = self.on_new_data();
        // Undoing the migration also starts the PBX that the earlier release has stopped.
        for step in old
            .iter_mut()
            .filter(|it| self.begun == Some(Stage::Import) && !it.undo.is_empty())
        {
            step.mark = Mark::Begun;
        }
        if let Some(stage @ (Stage::Configure | Stage::Start)) = self.begun {
            let is_redone = |step: &Step| match step.actions[..] {
                // The operator may have ended the orders, and this node may be prepared only in part.
                [Action::Give(_)] => !self.is_restarted,
                [Action::Prepare(_) | Action::Configure] => stage == Stage::Configure,
                [Action::EndImport | Action::Restart(_) | Action::Release(_)] => true,
                _ => step.actions.is_empty(),
            };
            for step in old.iter_mut().chain(&mut new) {
                if step.commits.is_some() {
                    (step.commits, step.mark, step.guards) = (Some(Check::Always), Mark::Begun, Vec::new());
                }
                if !is_redone(step) {
                    step.mark = Mark::Done;
                }
            }
        }
        steps.extend(old.into_iter().chain(new));
        // The operator needs to see only what takes long, or what callers notice.
        for step in &mut steps {
            let is_import = step.actions.contains(&Action::Import);
            step.is_minor = !is_import && !matches!(step.effect, Effect::Stops | Effect::Starts);
        }
        Procedure::new("migrate", &[Check::NoOtherProcedure, Check::NoMaintenance], steps)
    }

    fn peers(&self) -> [usize; 2] {
        [1, 2].map(|step| (self.this + step) % 3)
    }

    /// A directory gets its class when it is created, so the classes must be in effect before the import. A daemon of an
    /// older release needs a restart for that, so it is replaced first.
    fn preparation(&self) -> Vec<Step> {
        let own = self.names[self.this].to_owned();
        let mut steps = vec![Step {
            guards: vec![Check::NodesReady],
            ..Step::new("Checking the nodes", [])
        }];
        for node in self.peers().into_iter().chain([self.this]) {
            let name = self.names[node];
            let actions = [Action::SwitchFrom(name.to_owned()), Action::Restart(node)];
            steps.extend(self.outdated.contains(&node).then(|| Step {
                guards: vec![Check::FilesAgree, Check::NodesUp(Vec::new())],
                patience_s: RESTART_WITHIN_S,
                ..Step::until(
                    format!("Restarting Holdfast on {name}"),
                    actions,
                    Check::Restarted(node, None),
                )
            }));
        }
        if self.adds_classes {
            steps.push(Step::new("Noting which directories hold what", [Action::ApplyClasses]));
        }
        steps.push(Step::new(
            "Bringing the PBX's files and images to the other servers",
            [0, 1, 2].map(Action::Equip),
        ));
        let title = format!("Making {own} the active node");
        steps.push(Step::until(
            title,
            [Action::SwitchTo(own.clone())],
            Check::IsActive(own),
        ));
        steps
    }

    fn on_old_data(&self) -> Vec<Step> {
        let mut guards = vec![
            Check::OnlyPbxUsesData,
            Check::VipIsAvailable,
            Check::AcceptsConfiguration,
        ];
        guards.extend((0..3).map(Check::AcceptsMigration));
        let drains = self.peers().map(|node| Key::Drain(self.names[node]).to_string());
        let held = [&[Key::Stop.to_string()], &drains[..]].concat();
        vec![
            Step::new("Importing the data while the PBX runs", [Action::Import]),
            // The question may be open for hours.
            Step::new("Estimating the downtime", [Action::Confirm, Action::SurveyOldPbx]),
            Step {
                undo: vec![Action::Release(held.clone())],
                evidence: Some(Check::IsActive(self.names[self.this].to_owned())).filter(|_| self.begun.is_none()),
                ..Step::new("Holding back the other nodes", [Action::Give(held)])
            },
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
            Step {
                evidence: Some(Check::DataIsUnused),
                is_volatile: true,
                patience_s: UNUSED_WITHIN_S,
                ..Step::new("Making the final pass", [Action::FinalPass])
            },
            Step {
                guards: self.peers().map(Check::Answers).into(),
                commits: Some(Check::DataIsSetAside),
                retries: RETRIES,
                patience_s: 0,
                ..Step::new("Setting the old data aside", [Action::Prepare(self.this)])
            },
        ]
    }

    fn on_new_data(&self) -> Vec<Step> {
        let name = |node: usize| self.names[node];
        let needed = |step| Step {
            retries: RETRIES,
            ..step
        };
        let on_peer = |node, step| Step {
            guards: vec![Check::Answers(node)],
            node: Some(node),
            ..step
        };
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
        let mut steps = vec![needed(Step::new("Ending the import", [Action::EndImport]))];
        if self.moves_mount {
            steps.extend(self.peers().map(prepare));
        }
        steps.extend([
            needed(Step::new(
                "Configuring the mount, the VIP and the units",
                [Action::Configure],
            )),
            needed(Step {
                patience_s: RESTART_WITHIN_S,
                ..restart(self.this)
            }),
            needed(Step {
                effect: Effect::Starts,
                ..start
            }),
            Step::await_start(Check::HasStarted),
        ]);
        for node in self.peers() {
            steps.extend((!self.moves_mount).then(|| prepare(node)));
            steps.extend([on_peer(node, restart(node)), release(node)]);
        }
        steps.push(Step::check_service());
        steps
    }
}
