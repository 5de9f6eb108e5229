//! `holdfast pbx restart` after an edit of a compose file's `image:`.
//!
//! The cluster records which images belong to the PBX's data; see docs/upgrades.md. This procedure stops the PBX,
//! *accepts* each edit by recording its image as that of the data, and starts the PBX again.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, Owner};
use holdfast_proto::software::AcceptRequest;
use holdfast_proto::software::software_client::SoftwareClient;
use serde::{Deserialize, Serialize};

use super::session::Session;
use super::{Context, Ended};
use crate::client::outcome::State;
use crate::client::{Daemon, block_on};
use crate::error;
use crate::procedure::job;
use crate::procedure::runner::{Action, Check, Effect, Procedure, Step};

pub const NAME: &str = "upgrade";
const RECORDED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The versions to accept, each as `UNIT/VERSION`.
    edits: Vec<String>,
    /// How many of `edits` are known to have been accepted.
    accepted: usize,
}

/// Asks the daemon to record the named version as the one that belongs to the data.
pub async fn accept(daemon: &Daemon, name: String, force: bool) -> error::Result<()> {
    let mut client = SoftwareClient::new(daemon.channel());
    let answer = daemon.answer(RECORDED_WITHIN, client.accept(AcceptRequest { name, force }));
    answer.await.map(drop)
}

pub fn run(cx: &Context, edits: Vec<String>) -> Result<Ended> {
    let job = Job { edits, accepted: 0 };
    Session::open(cx, NAME)?.begin(procedure(), job, Duration::ZERO, Vec::new())
}

pub fn procedure() -> Procedure {
    let stop = vec![Key::Stop.to_string()];
    let steps = vec![
        Step {
            evidence: Some(Check::PbxStopped),
            undo: vec![Action::Release(stop.clone())],
            undo_evidence: Some(Check::Serving),
            effect: Effect::Stops,
            ..Step::new("Stopping the PBX", [Action::Give(stop.clone())])
        },
        Step {
            commits: Some(Check::EditsAreAccepted),
            retries: 2,
            ..Step::new("Changing to the images that its file names", [Action::AcceptEdits])
        },
        Step {
            effect: Effect::Starts,
            retries: 2,
            ..Step::new("Starting the PBX", [Action::Release(stop)])
        },
        Step::check_service(),
    ];
    Procedure::new("pbx restart", &[Check::NoOtherOutage], steps)
}

impl job::Job for Job {
    const KEY: &str = "Upgrade";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        if *action != Action::AcceptEdits {
            bail!("a change of images has no action {action:?}");
        }
        while let Some(edit) = self.edits.get(self.accepted) {
            if Self::is_pending(cx, edit)? {
                block_on(async { accept(&cx.daemon().await?, edit.clone(), false).await })?;
            }
            self.accepted += 1;
        }
        Ok(())
    }

    /// Checks whether the point of no return has been passed, which it has once the first edit has been accepted.
    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        ensure!(
            *check == Check::EditsAreAccepted,
            "a change of images has no check {check:?}"
        );
        let has_begun = match self.edits.first() {
            Some(first) if self.accepted == 0 => !Self::is_pending(cx, first)?,
            _ => true,
        };
        Ok(State::once(has_begun, "the data has its earlier images"))
    }
}

impl Job {
    /// Returns true if the active node still lists this edit as one to accept. The count in the record is not enough,
    /// because an earlier process may have ended before it could save what it had accepted.
    fn is_pending(cx: &Context, edit: &str) -> Result<bool> {
        let status = cx.status()?;
        let cluster = Cluster::of(&status);
        let agent = cluster.active().and_then(|node| node.agent());
        let mut versions = agent.context("no active node reports its images")?.versions.iter();
        Ok(versions.any(|version| format!("{}/{}", version.unit, version.name) == edit))
    }
}
