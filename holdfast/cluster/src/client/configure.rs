//! The client's side of `holdfast config apply`: its time limit, and the description of what has failed on which node.

use std::time::Duration;

use holdfast_proto::configure::ApplyAnswer;

/// The time limit for applying a configuration. The daemon waits up to ten minutes for units that must stop.
pub const WITHIN: Duration = Duration::from_secs(12 * 60);

/// Returns a line for each error and new warning that a node has found in the configuration.
pub fn findings(answer: &ApplyAnswer) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &answer.nodes {
        for finding in node.prepared.iter().flat_map(|prepared| &prepared.findings) {
            lines.push(format!(
                "{}: {}",
                node.node,
                holdfast_system::escape::printable(finding)
            ));
        }
    }
    lines
}

/// Returns a line for each failure, and then one about the state in which that leaves the nodes. The list is empty
/// after a success.
pub fn problems(answer: &ApplyAnswer) -> Vec<String> {
    let mut problems = Vec::new();
    for node in &answer.nodes {
        let refusal = node.prepared.as_ref().map(|prepared| &prepared.refusal);
        let reload = node.activated.as_ref().map(|activated| &activated.problem);
        let reasons = [Some(&node.error), refusal, reload].into_iter().flatten();
        problems.extend(
            reasons
                .filter(|why| !why.is_empty())
                .map(|why| format!("{}: {why}", node.node)),
        );
    }
    if !problems.is_empty() && answer.committed {
        problems.push("The change is decided, but it is not in effect everywhere yet. See `holdfast status`.".into());
    } else if !problems.is_empty() {
        problems.push("Nothing was changed on any node.".into());
    }
    problems
}
