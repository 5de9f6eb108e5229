//! The checks and warnings of `holdfast recover --alone`, which lets the last node serve without a quorum. They look
//! for signs that the other nodes still serve, because two sets of data can never be merged.

use std::io::ErrorKind;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::client::block_on;
use holdfast_config::{Config, Node, same_network};
use holdfast_system::{escape, interfaces};

use crate::install;
use crate::server::preflight::network::{connect, is_local, networks};

/// Fails unless this node can serve and no other host seems to. Returns warnings about machines that are still on.
pub(super) fn check(config: &Config) -> Result<String> {
    let own = &config.cluster.nodes[config.this];
    ensure!(
        !config.never_serves(),
        "{} has priority 0, so it cannot serve. Install the PBX here, remove its `priority` from {} and restart \
         vip-agent. Or use --force and add a PBX server. Nothing was changed{}",
        own.name,
        escape::path(&config.file),
        remote_warning(config)
    );
    // Silence from the other nodes means something only if this node's own network works.
    ensure!(
        is_local(own.address),
        "this machine does not have {}, so it cannot look for the other nodes. Fix its network. Nothing was changed",
        own.address
    );
    let interfaces = interfaces::list().context("listing the network interfaces")?;
    let mut with_address = interfaces
        .iter()
        .filter(|interface| interface.addresses.contains(&own.address));
    if let Some(interface) = with_address.find(|interface| !interface.has_link) {
        bail!(
            "{} has no link, so this node cannot look for the other nodes, which may still be serving. Check its cable \
             and its switch port. Nothing was changed",
            escape::printable(&interface.name)
        );
    }
    let [one, other] = [1, 2].map(|step| check_peer(own, &config.cluster.nodes[(config.this + step) % 3]));
    let warnings = block_on(async { tokio::try_join!(one, other) })?;
    if let Some(vip) = &config.vip {
        // Where a cloud's API moves the address, the network itself answers ARP requests for it.
        let trusts_arp = vip.probe && vip.commands.acquire.is_empty();
        for address in vip
            .addresses()
            .into_iter()
            .map(|vip| vip.address)
            .filter(|address| !is_local(*address))
        {
            let is_held = if trusts_arp {
                install::is_in_use(address)?
            } else {
                install::answers(address)?
            };
            ensure!(
                !is_held,
                "another host holds the VIP {address}, so the PBX may still be running. Find that host first. Nothing was changed"
            );
        }
    }
    Ok(warnings.0 + &warnings.1 + &remote_warning(config))
}

/// Returns a warning unless all three nodes and the VIP are in this node's network. If the other nodes are behind a
/// router or a tunnel, their silence does not prove that they are off.
pub(super) fn remote_warning(config: &Config) -> String {
    let [own, one, other] = [0, 1, 2].map(|step| &config.cluster.nodes[(config.this + step) % 3]);
    let is_shared = |(address, prefix)| {
        [own, one, other]
            .iter()
            .all(|node| same_network(address, prefix, node.address))
    };
    // A node that cannot find its own network gets the warning too.
    if networks()
        .find(|(address, _)| *address == own.address)
        .is_some_and(is_shared)
        && config
            .vip
            .as_ref()
            .is_none_or(|vip| is_shared((vip.address, vip.prefix)))
    {
        return String::new();
    }
    format!(
        "\nWARNING: from another network, this node cannot tell a lost site from a cut link, so the site may still be serving. \
         Both {} and {} must be off. See docs/networks.md#the-site-is-lost.",
        one.name, other.name
    )
}

/// Fails if the peer's daemon answers. Returns a warning if its machine is on, and otherwise an empty text.
async fn check_peer(own: &Node, peer: &Node) -> Result<String> {
    let (name, address) = (&peer.name, peer.address);
    match tokio::join!(
        connect(own.address, peer.replication()),
        connect(own.address, peer.control())
    ) {
        (Ok(()), _) | (_, Ok(())) => bail!(
            "{name} ({address}) still answers. Start this node again and see `holdfast status`: if the two form a \
             quorum, nothing is lost. If they cannot, switch {name} off first. Nothing was changed"
        ),
        (Err(error), _) if error.kind() == ErrorKind::ConnectionRefused => Ok(format!(
            "\nWARNING: the machine at {address} is on, but Holdfast does not answer there. If that is {name} with its \
             store, start Holdfast there or fix its firewall instead."
        )),
        _ => Ok(String::new()),
    }
}
