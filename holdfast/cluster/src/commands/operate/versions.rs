//! `holdfast pbx accept`, and the upgrade that `holdfast pbx restart` runs after an edit of an image.
//!
//! The cluster records which version of the PBX's software the replicated data belongs to, and no node starts another
//! version. `accept` lets the operator name that version.

use std::collections::BTreeSet;

use clap::Args;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;
use holdfast_proto::control::ClusterStatus;
use holdfast_system::escape::printable;

use super::{active_agent, reachable, start};
use crate::client::Daemon;
use crate::error::{Error, Result};
use crate::procedure::upgrade::{self, accept};
use crate::procedure::{Context, Flags};
use crate::terminal::output::say;
use crate::terminal::target::Target;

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
            active_agent(&before).is_some_and(|agent| Problem::find(&agent.notices, Kind::UpgradeUnfinished).is_some());
        if Cluster::of(&before).in_force(Key::Stop).is_some() {
            say("The PBX stays stopped until `holdfast pbx start`.")
        } else if was_unfinished {
            // This also starts it during maintenance.
            start(&self.target).await
        } else {
            say("A node with another version cannot take over. `holdfast status` shows which.")
        }
    }
}

/// Prints an `accept` command for each version that a reachable node offers.
fn list(status: &ClusterStatus) -> Result<()> {
    let lines: BTreeSet<_> = reachable(status)
        .flat_map(|node| {
            let versions = node.agent.iter().flat_map(|agent| &agent.versions);
            versions.map(|version| {
                format!(
                    "holdfast pbx accept {}    # unit {} on {}: {}",
                    version.name, version.unit, node.name, version.description
                )
            })
        })
        .collect();
    if lines.is_empty() {
        return say("No node has another version than the data.");
    }
    lines.iter().try_for_each(|line| say(&printable(line)))
}

/// Returns the versions that the operator has asked for by editing `image:` in the active node's compose files, each as
/// `UNIT/VERSION`. A restart of the PBX makes them the versions of the data. It fails if such an image is missing.
pub(super) fn edits(status: &ClusterStatus) -> Result<Vec<String>> {
    let versions = active_agent(status).into_iter().flat_map(|agent| &agent.versions);
    let edits: Vec<_> = versions.filter(|version| version.is_edit).collect();
    if let Some(edit) = edits.iter().find(|version| !version.lacking_image.is_empty()) {
        let why = format!(
            "{} lacks the image {}; load it first",
            status.active,
            printable(&edit.lacking_image)
        );
        return Err(Error::NotRestarted { why });
    }
    Ok(edits
        .iter()
        .map(|edit| format!("{}/{}", edit.unit, edit.name))
        .collect())
}

/// Runs the upgrade procedure for the versions that `edits` has returned.
pub(super) fn upgrade(target: &Target, edits: Vec<String>) -> anyhow::Result<()> {
    let context = Context::of(target, Flags::default())?.undo_on_interrupt(upgrade::NAME);
    upgrade::run(&context, edits).map(drop)
}
