//! `holdfast drill --all`: each node runs the PBX and fails once, and the first one is active again at the end.
//!
//! A step begins only while every node is ready, and the first failure ends the tour. No order is stored, so an
//! interrupted tour leaves nothing to undo.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_daemon::report::Kind;
use holdfast_daemon::report::view::{Cluster, Node};
use holdfast_proto::control::SwitchoverRequest;
use holdfast_proto::failover::{DrillRequest, DrillResult};
use serde_json::json;

use super::{Drill, confirm, to_json, to_text};
use crate::local::{Daemon, block_on};
use crate::orders;
use crate::outcome::{Show, State, WaitForPbx, Waiter, every_node_ready};
use crate::output::say;
use crate::switchover::switch;

const REJOINS_WITHIN: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Fail(String),
    SwitchTo(String),
}

struct Tour {
    first: String,
    remaining: Vec<String>,
}

impl Tour {
    /// A drill cannot choose who is elected. If that node has had its turn, a switchover leads to the next one.
    fn next(&mut self, active: &str) -> Option<Step> {
        if let Some(at) = self.remaining.iter().position(|node| node == active) {
            return Some(Step::Fail(self.remaining.remove(at)));
        }
        let to = self.remaining.first().unwrap_or(&self.first);
        (to != active).then(|| Step::SwitchTo(to.clone()))
    }
}

pub(super) fn run(drill: &Drill) -> Result<ExitCode> {
    let socket = drill.target.resolve()?;
    let status = block_on(async { Daemon::connect(socket.clone()).await?.cluster().await })?;
    let first = &status.active;
    let check = Waiter::new(Duration::ZERO).run(
        &socket,
        |_| Ok(()),
        |cluster| match all_ready(cluster, first) {
            State::Stalled(why) => State::Failed(why),
            state => state,
        },
    );
    block_on(check).context("the drill is refused, and nothing was changed")?;
    if !drill.yes {
        confirm("each node in turn")?;
    }
    let remaining = Cluster::of(&status)
        .nodes
        .iter()
        .filter(|node| !node.never_serves())
        .map(|node| node.name.to_owned())
        .collect();
    let mut results = Vec::new();
    let error = follow(
        drill,
        Tour {
            first: first.clone(),
            remaining,
        },
        &mut results,
    )
    .err()
    .map(|error| format!("{error:#}"));
    let drills = Vec::from_iter(results.iter().map(to_json));
    say(&match &error {
        _ if drill.json => format!(
            "{:#}",
            json!({"passed": error.is_none(), "error": error, "from": first, "drills": drills})
        ),
        None => format!("Every node passed, and {first} is active again."),
        Some(why) => format!("The drill of all nodes FAILED and was ended: {why}."),
    })?;
    Ok(ExitCode::from(u8::from(error.is_some())))
}

fn follow(drill: &Drill, mut tour: Tour, results: &mut Vec<DrillResult>) -> Result<()> {
    let show: Show = if drill.json { |_| Ok(()) } else { say };
    let (socket, mut active) = (drill.target.resolve()?, tour.first.clone());
    loop {
        block_on(Waiter::new(REJOINS_WITHIN).run(&socket, show, |cluster| all_ready(cluster, &active)))?;
        active = match tour.next(&active) {
            None => return Ok(()),
            Some(Step::Fail(active)) => {
                let result = drill.call(DrillRequest { active, dry_run: false })?;
                show(&to_text(&result))?;
                results.push(result.clone());
                let DrillResult { from, to, failure, .. } = result;
                let successor = if to.is_empty() { "no node" } else { &to };
                ensure!(failure.is_empty(), "{successor} took over from {from}: {failure}");
                to
            }
            Some(Step::SwitchTo(to)) => {
                let request = SwitchoverRequest {
                    to: to.clone(),
                    force: false,
                };
                block_on(switch(&socket, request, &WaitForPbx::default(), show))?;
                to
            }
        };
    }
}

fn all_ready(cluster: &Cluster<'_>, active: &str) -> State {
    let obstacles = [
        (
            orders::STOP,
            "a stopped PBX proves nothing, so run `holdfast pbx start` first",
        ),
        (
            orders::MAINTENANCE,
            "a PBX that fails would not be moved, so run `holdfast maintenance off` first",
        ),
    ];
    if let Some((_, why)) = obstacles
        .iter()
        .find(|(order, _)| orders::in_force(&cluster.orders, order).is_some())
    {
        return State::Failed((*why).to_owned());
    }
    let is_blocked = |node: &Node<'_>| node.notices().any(|notice| notice.id == Kind::VipServiceBlocked);
    let has_failed = |node: &&Node<'_>| {
        node.name != active && (is_blocked(node) || node.agent().is_some_and(|agent| !agent.failed_unit.is_empty()))
    };
    if let Some(node) = cluster.nodes.iter().find(has_failed) {
        return State::Failed(format!("the PBX has failed on {}: {}", node.name, node.why_not_ready()));
    }
    match every_node_ready(cluster) {
        State::Good(_) if cluster.status.active != active => State::Stalled(format!("{active} is no longer active")),
        state => state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_elected_each_node_fails_once_and_the_first_returns() {
        let nodes = ["n1", "n2", "n3"].map(str::to_owned);
        for (first, elections) in nodes.iter().flat_map(|first| (0..8).map(move |bits| (first, bits))) {
            let mut tour = Tour {
                first: first.clone(),
                remaining: nodes.to_vec(),
            };
            let (mut active, mut failed) = (first.clone(), Vec::new());
            for _ in 0..5 {
                match tour.next(&active) {
                    Some(Step::Fail(node)) => {
                        assert_eq!(node, active);
                        let mut standbys = nodes.iter().filter(|other| **other != node);
                        active = standbys.nth((elections >> failed.len()) & 1).unwrap().clone();
                        failed.push(node);
                    }
                    Some(Step::SwitchTo(node)) => active = node,
                    None => {}
                }
            }
            failed.sort();
            assert_eq!((tour.next(&active), &active, &failed[..]), (None, first, &nodes[..]));
        }
    }
}
