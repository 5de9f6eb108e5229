//! Checks the replication and control ports in both directions, the round trip, the path MTU, the peers' clocks and the
//! interface of the VIP.

mod distance;
mod listener;
mod peer;
pub(super) mod redirects;

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use holdfast_config::{Config, defaults};
use holdfast_system::interfaces;

use super::finding::{Check, Finding};
use super::node::Node;
use crate::server::preflight::network::{choose, is_local};
use listener::Listener;
use peer::Probe;

pub(super) const PORTS: Check = Check("ports");
pub(super) const VIP: Check = Check("vip");
const MTU: Check = Check("path-mtu");

/// Tests the network to both peers at the same time. `wait` is how long to wait for the doctors on the peers, which
/// answer in place of daemons that are stopped.
pub(super) async fn check(node: &Node, wait: Duration) -> Vec<Finding> {
    let Some(config) = node.config() else {
        return without_configuration(node);
    };
    let own = &config.cluster.nodes[config.this];
    if !is_local(own.address) {
        let summary = format!(
            "The network was not tested, because this machine does not have the address {}.",
            own.address
        );
        return vec![PORTS.skipped(summary, format!("Run doctor on {}.", own.name))];
    }
    let listener = if node.is_daemon_stopped() {
        Some(Listener::open(own).await)
    } else {
        None
    };
    let views = node.status.iter().flat_map(|status| &status.nodes);
    let is_alone = views
        .clone()
        .any(|view| view.reachable && view.status.as_ref().is_some_and(|status| status.alone));
    let probe = |index: usize| {
        let peer = &config.cluster.nodes[(config.this + index) % 3];
        let probe = Probe {
            config,
            peer,
            listener: listener.as_ref(),
            has_certificates: node.is_valid("tls"),
        };
        let is_lost = is_alone
            && views
                .clone()
                .nth((config.this + index) % 3)
                .is_some_and(|view| !view.reachable);
        async move {
            if peer.removed {
                Vec::new()
            } else if is_lost {
                vec![PORTS.skipped(
                    format!("{} was given up with `holdfast recover --alone`.", peer.name),
                    "Keep it off until its store is erased.",
                )]
            } else {
                probe.run(wait).await
            }
        }
    };
    let (mut findings, more) = tokio::join!(probe(1), probe(2));
    findings.extend(more);
    // Group the findings of both peers by their check.
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.check));
    findings.extend(vip(config, node));
    findings
}

/// Reports that the network was not tested. On a machine that is not set up, it checks that the default ports are free.
fn without_configuration(node: &Node) -> Vec<Finding> {
    let summary = "The connections to the other nodes, the path MTU and the VIP need a valid configuration.";
    let mut findings = vec![PORTS.skipped(summary, "")];
    if node.review.is_none() && node.is_daemon_stopped() {
        for port in [defaults::REPLICATION_PORT, defaults::CONTROL_PORT] {
            findings.push(match TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)) {
                Ok(_) => PORTS.ok(format!("The default port {port} is free.")),
                Err(error) => PORTS.warning(
                    format!("The default port {port} cannot be used: {error}."),
                    "Stop the process that `ss -ltnp` names, or give `holdfast init` other ports.",
                ),
            });
        }
    }
    findings
}

/// Checks the VIP's interface, and that this machine does not have the VIP while its daemon is stopped. Returns `None`
/// if the interface is missing, which the configuration's findings report.
fn vip(config: &Config, node: &Node) -> Option<Finding> {
    let Some(vip) = &config.vip else {
        return Some(VIP.skipped("No VIP is configured.", ""));
    };
    let interfaces = interfaces::list().ok().filter(|_| node.is_valid("vip"))?;
    let interface = choose(vip, &interfaces).ok()?;
    let name = &interface.name;
    let address = vip.address;
    let holder = interfaces
        .iter()
        .find(|interface| interface.addresses.contains(&address));
    Some(match holder {
        _ if !interface.has_link => VIP.failed(
            format!("The VIP's interface {name} is down or has no carrier."),
            format!("Run `ip link set {name} up`, and check its cable and its switch port."),
        ),
        Some(holder) if node.is_daemon_stopped() => VIP.failed(
            format!(
                "The VIP {address} is on {}, although the daemon is not running.",
                holder.name
            ),
            "Remove it from the static network configuration, and from Pacemaker or keepalived.",
        ),
        _ => VIP.ok(format!(
            "The VIP {address}/{} belongs on {name}, whose link is up.",
            vip.prefix
        )),
    })
}
