//! The commands of `holdfast config` that compare and change the configuration of all nodes.

mod apply;
mod diff;
mod keep_calls;
mod timers;
mod update;

use anyhow::{bail, ensure};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::{Daemon, block_on};
use holdfast_cluster::error::Result;
use holdfast_config::{Config, Review};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::view::Cluster;
use holdfast_proto::configure::Change;
use holdfast_proto::configure::coordinator_client::CoordinatorClient;
use holdfast_proto::control::ClusterStatus;
use holdfast_system::escape::printable;
use tonic::transport::Channel;

pub use apply::Apply;
pub use diff::Diff;
use holdfast_cluster::terminal::target::Target;
pub use {keep_calls::KeepCalls, timers::SetTimers, update::UpdateProfile};

/// The largest answer that is accepted. It fits the settings of three nodes, each from a file of the largest size.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Connects to the daemon's configuration service. The socket is taken from `--config` even if other keys in that file
/// are invalid, because these commands are needed most when the file has an error.
pub async fn connect(target: &Target) -> Result<(Daemon, CoordinatorClient<Channel>)> {
    let review = target.config.as_deref().and_then(|file| Review::of_file(file).ok());
    let review = review.filter(|review| review.is_valid("socket"));
    let socket = review.and_then(|review| Some(review.draft()?.socket.clone()));
    let daemon = Daemon::connect(socket.map_or_else(|| target.resolve(), Ok)?).await?;
    let client = CoordinatorClient::new(daemon.channel()).max_decoding_message_size(ANSWER_BYTES_MAX);
    Ok((daemon, client))
}

/// Returns the cluster's status if a command may change the configuration of all nodes. It fails if a node is
/// unreachable or has a pending edit or restart, because the command must not also put an edit into effect that the
/// operator has not applied.
fn status_for_change(config: &Config) -> anyhow::Result<ClusterStatus> {
    let status = block_on(Nodes(config).status(config.this))?;
    for node in Cluster::of(&status).nodes {
        let name = node.name;
        ensure!(
            node.reachable,
            "{name} does not answer. This command needs all three nodes. Nothing was changed"
        );
        let is_unfinished = |problem: &Problem| matches!(problem.kind, Kind::ConfigPending | Kind::RestartPending);
        if let Some(problem) = node.problems().find(is_unfinished) {
            bail!(printable(&format!(
                "{name}: {}. Finish that first; see `holdfast status`. Nothing was changed",
                problem.summary
            )));
        }
    }
    Ok(status)
}

fn value(text: &str) -> String {
    if text.is_empty() {
        "(not set)".to_owned()
    } else {
        printable(text)
    }
}

/// Formats one indented line for each change. A unit that is added or removed gets no lines for its keys.
fn change_lines<'a>(changes: impl IntoIterator<Item = &'a Change>) -> String {
    let changes: Vec<&Change> = changes.into_iter().collect();
    let line = |change: &&Change| {
        format!(
            "    {}: {} -> {}\n",
            printable(&change.key),
            value(&change.from),
            value(&change.to)
        )
    };
    let is_shown = |change: &&&Change| {
        let Some(unit) = unit_of(&change.key) else { return true };
        // Every unit has this key, so it appears and disappears with the unit.
        let marker = changes.iter().find(|other| other.key == format!("{unit}.critical"));
        marker.is_none_or(|marker| !marker.from.is_empty() && !marker.to.is_empty())
    };
    changes.iter().filter(is_shown).map(line).collect()
}

/// Returns the part of a key that names a unit, such as `unit.pbx` for `unit.pbx.start`. A name that contains dots is
/// in quotes.
fn unit_of(key: &str) -> Option<&str> {
    let rest = key.strip_prefix("unit.")?;
    let name_len = if rest.starts_with('"') {
        rest.find("\".")? + 1
    } else {
        rest.find('.')?
    };
    Some(&key[.."unit.".len() + name_len])
}
