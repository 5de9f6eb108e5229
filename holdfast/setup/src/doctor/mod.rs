//! `holdfast doctor`: checks a node before and after set-up, and says what to change.
//!
//! It changes nothing, and the only other machines that it contacts are the nodes and the archive in the configuration.

mod archive;
mod bundle;
mod disk;
mod docker;
mod finding;
mod licences;
mod log;
mod mtu;
mod network;
mod node;
mod scheduling;
mod security;
pub(crate) mod site;
mod system;
mod timers;
mod units;

use std::path::PathBuf;
use std::time::Duration;

use holdfast_config::Store;

pub(crate) use bundle::Bundle;
pub(crate) use finding::{Report, Status};
pub(crate) use licences::machine_bound_files;
pub(crate) use node::Node;
pub(crate) use site::lacks;

/// Runs every check. `store_path` overrides the configured one, and `wait` is how long to wait for the peers' doctors.
pub(crate) async fn examine(node: &Node, store_path: Option<PathBuf>, wait: Duration) -> Report {
    let mut report = examine_machine(node, store_path);
    report.findings.extend(examine_in_cluster(node, wait).await);
    report.findings.extend(security::check_ca_key(node));
    report.findings.extend(site::check(node));
    report
        .findings
        .extend(node.config().into_iter().flat_map(network::redirects::check));
    report
}

/// Runs the checks that `holdfast setup` has not made before it began. It leaves out the findings about the CA's key
/// and about what the site lacks, because setup gives that advice itself.
pub(crate) async fn examine_after_setup(node: &Node) -> Report {
    let mut findings = examine_in_cluster(node, Duration::ZERO).await;
    findings.extend(node.config().into_iter().flat_map(network::redirects::check));
    Report {
        node: node
            .config()
            .map(|config| config.cluster.nodes[config.this].name.clone()),
        findings,
    }
}

/// Runs the checks that `examine` and `examine_after_setup` share, among them those that need the peers or a daemon.
async fn examine_in_cluster(node: &Node, wait: Duration) -> Vec<finding::Finding> {
    let config = node.config();
    let surveyed = config.into_iter().flat_map(crate::server::survey::of_server);
    let mut findings: Vec<_> = surveyed
        .map(|problem| finding::Check("server").warning(problem.summary + ".", problem.advice))
        .collect();
    findings.extend(config.and_then(scheduling::check));
    findings.extend(security::check(node));
    findings.extend(network::check(node, wait).await);
    findings.extend(docker::check(config).await);
    findings.extend(archive::check(config).await);
    findings.extend(timers::check(node).await);
    findings.extend(log::check(node));
    findings.extend(units::check(node));
    findings.extend(licences::check(node));
    findings.extend(node.cluster_findings(node.recheck().await.as_ref()));
    findings
}

/// Runs the checks that need neither the other nodes nor a daemon.
pub(crate) fn examine_machine(node: &Node, store_path: Option<PathBuf>) -> Report {
    let config = node.config();
    let mut findings = vec![
        system::kernel(),
        system::fuse(),
        system::cgroups(),
        system::clock(),
        system::host_name(),
    ];
    findings.extend(node.configuration_findings());
    let mut store = config.map_or_else(Store::default, |config| config.store.clone());
    store.path = store_path.unwrap_or(store.path);
    // If the configuration's findings already say why the store cannot be used, its disk is not tested.
    if !findings
        .iter()
        .any(|found| found.check == disk::STORE.0 && found.status == Status::Failed)
    {
        findings.extend(disk::check(
            store,
            config.map(|config| config.timers.clone()).unwrap_or_default(),
        ));
    }

    Report {
        node: config.map(|config| config.cluster.nodes[config.this].name.clone()),
        findings,
    }
}
