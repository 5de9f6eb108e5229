//! The changes of `holdfast config update`: gives all nodes the files of a profile, and then applies the configuration
//! that has its units. The files come first, because the nodes refuse units whose programs they lack.
//!
//! The point of no return is the change of the configuration. Before it, a failure puts the previous files back.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::configure::{findings, problems};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::State;
use holdfast_cluster::procedure::runner::{Action, Check, Effect, Procedure, Step, Superseded};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended, cluster, job};
use holdfast_cluster::terminal::output::note;
use holdfast_config::{Config, text};
use holdfast_health::status::Owner;
use holdfast_proto::configure::ApplyRequest;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape;
use serde::{Deserialize, Serialize};

pub const NAME: &str = "update";

#[derive(Serialize, Deserialize)]
pub struct Job {
    /// All of the profile's files. The unchanged ones are among them, so that they reach a node that has missed some.
    pub files: Vec<File>,
    /// This node's configuration before the update.
    pub previous: String,
    /// The configuration after the update, or `None` if it stays.
    pub text: Option<String>,
    /// The configuration has been seen to change. If it is the previous one again, the operator has put that back.
    pub has_changed: bool,
}

#[derive(Serialize, Deserialize)]
pub struct File {
    pub path: String,
    pub mode: u32,
    pub contents: String,
    /// `None` for a new file, which an undo leaves in place.
    pub previous: Option<String>,
}

/// Returns the steps. `interrupts` is true if the new configuration restarts a critical unit.
pub fn procedure(changes_config: bool, interrupts: bool) -> Procedure {
    let mut steps = vec![Step {
        undo: vec![Action::RestoreProfileFiles],
        ..Step::new("Installing the profile's files", [Action::InstallProfileFiles])
    }];
    steps.extend(changes_config.then(|| Step {
        commits: Some(Check::ConfigurationHasChanged),
        effect: if interrupts { Effect::Interrupts } else { Effect::None },
        ..Step::new("Applying the configuration", [Action::ApplyProfile])
    }));
    steps.extend(interrupts.then(Step::check_service));
    steps.iter_mut().for_each(|step| step.is_silent = true);
    Procedure::new("config update", &[Check::NoOtherOutage], steps)
}

impl job::Job for Job {
    const KEY: &str = "Update";

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        ensure!(
            *check == Check::ConfigurationHasChanged,
            "an update has no check {check:?}"
        );
        // The daemon completes an apply whose command has ended. A dry run waits for that, whatever its own verdict is.
        if read_config(cx)? == self.previous {
            let _ = block_on(cluster::apply(cx, &self.previous, true));
        }
        self.has_changed |= read_config(cx)? != self.previous;
        Ok(State::once(
            self.has_changed,
            "this node has the previous configuration",
        ))
    }

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        let config = &cx.config()?;
        match (action, &self.text) {
            (Action::InstallProfileFiles, _) => self.distribute(cx, config, |file| Some(&file.contents)),
            (Action::RestoreProfileFiles, _) => self.distribute(cx, config, |file| file.previous.as_ref()),
            (Action::ApplyProfile, Some(text)) => self.apply(cx, config, text),
            _ => bail!("an update has no action {action:?}"),
        }
    }
}

impl Job {
    /// Runs the update. It replaces an unfinished one that has changed the configuration, because this one may correct it.
    pub fn run(self, cx: &Context, interrupts: bool) -> Result<Ended> {
        let session = Session::open(cx, NAME)?;
        // An update that is undone changes the files from which this one was planned.
        let earlier = session.earlier_record()?;
        ensure!(
            !session.has_waited && earlier.is_none_or(|record| record.progress.is_committed),
            "an earlier update had not ended. Run `holdfast procedure continue`, and repeat the command"
        );
        ensure!(
            read_config(cx)? == self.previous,
            "the configuration was edited in the meantime. Nothing was changed"
        );
        let procedure = procedure(self.text.is_some(), interrupts);
        session.begin(procedure, self, Duration::ZERO, Vec::new())
    }

    /// Gives all nodes one version of the files. It continues after a failure, so that as few nodes as possible end up
    /// different, and returns the last error.
    fn distribute(&self, cx: &Context, config: &Config, version: fn(&File) -> Option<&String>) -> Result<()> {
        let files = Vec::from_iter(self.files.iter().filter_map(|file| {
            Some(SharedFile {
                path: file.path.clone(),
                mode: file.mode,
                contents: version(file)?.clone().into(),
            })
        }));
        let nodes = Nodes(config);
        let mut outcome = Ok(());
        for node in 0..config.cluster.nodes.len() {
            match block_on(nodes.replace_files(node, files.clone())) {
                Ok(notes) => {
                    for note in notes {
                        cx.say(&format!("{}: {note}", nodes.name(node)));
                    }
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns true if the operator has written the `present` configuration, which a repeated step must not replace.
    fn is_overruled_by(&self, present: &str) -> bool {
        self.text.as_deref() != Some(present) && (self.has_changed || present != self.previous)
    }

    fn apply(&self, cx: &Context, config: &Config, text: &str) -> Result<()> {
        let present = read_config(cx)?;
        if self.is_overruled_by(&present) {
            return Err(Superseded("the configuration was edited during the update. Repeat the command".into()).into());
        }
        if present == self.previous {
            // vip-agent raises an alarm if it finds a unit running on a standby, so services that become units stop there.
            for node in (0..config.cluster.nodes.len()).filter(|node| *node != config.this) {
                block_on(Nodes(config).stop_new_services(node, text.to_owned()))?;
            }
        }
        let request = ApplyRequest {
            text: Some(text.to_owned()),
            of_procedure: cx.is_unattended,
            ..ApplyRequest::default()
        };
        let answer = block_on(cluster::request_apply(cx, request))?;
        let findings = findings(&answer);
        let problems = problems(&answer);
        ensure!(
            problems.is_empty(),
            "the update is not complete. Correct the cause, and repeat the command.\n{}",
            [findings, problems].concat().join("\n")
        );
        findings.iter().for_each(|finding| note(finding));
        Ok(())
    }
}

fn read_config(cx: &Context) -> Result<String> {
    text::read(&cx.config_file).with_context(|| format!("reading {}", escape::path(&cx.config_file)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_apply_replaces_neither_an_edit_nor_a_rollback() {
        for (has_changed, expected) in [(false, [false, false, true]), (true, [true, false, true])] {
            let job = Job {
                files: Vec::new(),
                previous: "old".to_owned(),
                text: Some("new".to_owned()),
                has_changed,
            };
            assert_eq!(["old", "new", "edited"].map(|text| job.is_overruled_by(text)), expected);
        }
    }
}
