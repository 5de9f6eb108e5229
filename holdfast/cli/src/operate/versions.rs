//! `holdfast pbx accept`: names the version that the data has.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use holdfast_admin::outcome::is_healthy;
use holdfast_daemon::report::Kind;
use holdfast_daemon::report::internal::{Key, UnitState};
use holdfast_daemon::report::view::Cluster;
use holdfast_proto::control::ClusterStatus;
use holdfast_proto::software::AcceptRequest;
use holdfast_proto::software::software_client::SoftwareClient;

use super::{active_agent, give, reachable, wait_for_pbx};
use crate::error::{Error, Result};
use crate::escape::printable;
use crate::local::{Daemon, Target};
use crate::output::say;

const RECORDED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Accept {
    /// A version from the list, or UNIT/VERSION
    version: Option<String>,
    /// Accept a version that is older than the data
    #[arg(long, requires = "version")]
    force: bool,
    #[command(flatten)]
    target: Target,
}

impl Accept {
    pub(super) async fn run(self) -> Result<()> {
        let daemon = Daemon::connect(self.target.resolve()?).await?;
        let before = daemon.cluster().await?;
        let Some(name) = self.version else {
            return list(&before);
        };
        accept(&daemon, name.clone(), self.force).await?;
        say(&printable(&format!(
            "The data has version {name}, and no node starts another one."
        )))?;
        let was_unfinished =
            active_agent(&before).is_some_and(|agent| agent.notices.iter().any(|it| it.id == Kind::UpgradeUnfinished));
        if Cluster::of(&before).in_force(Key::Stop).is_some() {
            say("The PBX stays stopped until `holdfast pbx start`.")
        } else if was_unfinished {
            // This also starts it during maintenance.
            give(&self.target, &[(Key::Stop, false)]).await?;
            wait_for_pbx(&daemon, "The PBX is running.", is_healthy).await
        } else {
            say("A node with another version cannot take over. `holdfast status` shows which.")
        }
    }
}

async fn accept(daemon: &Daemon, name: String, force: bool) -> Result<()> {
    let mut client = SoftwareClient::new(daemon.channel());
    daemon
        .answer(RECORDED_WITHIN, client.accept(AcceptRequest { name, force }))
        .await
        .map(drop)
}

fn list(status: &ClusterStatus) -> Result<()> {
    let lines = BTreeSet::from_iter(reachable(status).flat_map(|node| {
        let versions = node.agent.iter().flat_map(|agent| &agent.versions);
        versions.map(|it| {
            format!(
                "holdfast pbx accept {}    # unit {} on {}: {}",
                it.name, it.unit, node.name, it.description
            )
        })
    }));
    if lines.is_empty() {
        return say("No node has another version than the data.");
    }
    lines.iter().try_for_each(|line| say(&printable(line)))
}

/// Editing a compose file's `image:` and then restarting the PBX names the version too. This leaves the PBX stopped.
pub(super) async fn accept_edits(target: &Target, status: &ClusterStatus) -> Result<()> {
    let versions = active_agent(status).into_iter().flat_map(|agent| &agent.versions);
    let edits = Vec::from_iter(versions.filter(|it| it.is_edit));
    if let Some(edit) = edits.iter().find(|it| !it.lacking_image.is_empty()) {
        let why = format!(
            "{} lacks the image {}; load it first",
            status.active,
            printable(&edit.lacking_image)
        );
        return Err(Error::NotRestarted { why });
    }
    if edits.is_empty() {
        return Ok(());
    }
    let (daemon, _) = give(target, &[(Key::Stop, true)]).await?;
    let is_stopped = |agent: &holdfast_proto::control::AgentReport| {
        agent.units.iter().all(|unit| unit.state() == UnitState::Stopped)
    };
    wait_for_pbx(
        &daemon,
        "The PBX is stopped, and changes to the images that its file names.",
        is_stopped,
    )
    .await?;
    for edit in edits {
        accept(&daemon, format!("{}/{}", edit.unit, edit.name), false)
            .await
            .map_err(|error| Error::Failed {
                why: format!("{error}. The PBX stays stopped until `holdfast pbx start`"),
            })?;
    }
    Ok(())
}
