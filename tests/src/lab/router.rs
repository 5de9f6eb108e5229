//! A router that maps a public address one-to-one to the VIP, and a network for phones behind it.
//!
//! The phones have a route to the public address only. Like a real router, this one learns of a failover through ARP
//! and nothing else. All addresses exist only inside the lab's namespaces.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::names::{INTERFACE, LabId, NODES};
use super::net::{COMMAND_LIMIT, ip, plug_in};
use super::netns::Netns;
use crate::process::run_with_input;
use crate::signals;

/// The address under which the phones know the PBX.
pub const PUBLIC_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 10);
/// The address that all phones share.
pub const PHONES_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const OUTSIDE_INTERFACE: &str = "wan0";

/// Adds the router to a running lab and returns the phones' namespace. Both are removed with the lab.
pub fn add(id: &LabId) -> Result<Netns> {
    let _no_cleanup = signals::before_cleaning_up()?;
    let (router, phones) = (id.namespace("router"), id.namespace("phones"));
    plug_in(id, "router")?;
    for command in [
        format!("netns add {phones}"),
        format!("link add {OUTSIDE_INTERFACE} netns {router} type veth peer name {INTERFACE} netns {phones}"),
        format!("-n {router} addr add {OUTSIDE_ADDRESS}/24 dev {OUTSIDE_INTERFACE}"),
        format!("-n {router} link set {OUTSIDE_INTERFACE} up"),
        format!("-n {phones} addr add {PHONES_ADDRESS}/24 dev {INTERFACE}"),
        format!("-n {phones} link set {INTERFACE} up"),
        format!("-n {phones} route add {PUBLIC_ADDRESS} via {OUTSIDE_ADDRESS}"),
    ] {
        ip(&command)?;
    }
    for node in NODES {
        let (node, gateway) = (id.namespace(node), id.address("router"));
        ip(&format!("-n {node} route add {PHONES_ADDRESS} via {gateway}"))?;
    }
    translate(&Netns::named(router), id.vip())?;
    Ok(Netns::named(phones))
}

/// Sets up NAT between the public address and the VIP. The translation is stateless, so it never changes a port and
/// never looks into SIP messages.
fn translate(router: &Netns, vip: Ipv4Addr) -> Result<()> {
    router.run(|| fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("enabling forwarding on the router"))?;
    let rules = format!(
        "table ip router {{
            chain inbound {{
                type filter hook prerouting priority raw
                ip daddr {PUBLIC_ADDRESS} ip daddr set {vip}
            }}
            chain outbound {{
                type filter hook postrouting priority filter
                oifname {OUTSIDE_INTERFACE} ip saddr {vip} ip saddr set {PUBLIC_ADDRESS}
            }}
        }}\n"
    );
    let mut nft = Command::new("nft");
    router.enter(nft.args(["--file", "-"]))?;
    let output = run_with_input(&mut nft, rules.as_bytes(), COMMAND_LIMIT)?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "loading the router's rules: {message}");
    Ok(())
}
