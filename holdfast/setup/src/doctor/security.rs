//! Checks for files that would let another user become root, and for a key that would let an intruder on this node act
//! as any node of the cluster.

use std::collections::BTreeSet;

use holdfast_system::directories::entries;
use holdfast_system::escape;

use super::Node;
use super::finding::{Finding, SECURITY};
use crate::server::exposure;

pub(super) fn check(node: &Node) -> Vec<Finding> {
    let exposed = node.review.iter().flat_map(exposure::find);
    exposed.map(|what| SECURITY.warning(what, exposure::ADVICE)).collect()
}

/// Warns if the private key of the cluster's certificate authority is still next to the configuration or the CA's
/// certificate.
pub(super) fn check_ca_key(node: &Node) -> Vec<Finding> {
    let mut findings = Vec::new();
    let directory = node.file.with_file_name("");
    let others = node.config().map(|config| config.tls.ca.with_file_name(""));
    let places: BTreeSet<_> = [directory.join("ca"), directory].into_iter().chain(others).collect();
    for key in places
        .iter()
        .flat_map(|place| entries(place))
        .filter(|path| path.ends_with("ca.key"))
    {
        findings.push(SECURITY.warning(
            format!(
                "The CA's key is still on this node, in {}. Whoever has it can act as any node.",
                escape::path(key)
            ),
            "Move it to a safe place off the nodes. You need it to replace a node and to renew certificates.",
        ));
    }
    findings
}
