//! Finds what must change in a server's own settings before it can be a node, and makes the changes that need no
//! confirmation. It covers the firewall, the network files and fail2ban, whose *jails* each watch a log and ban
//! addresses. Commands such as `setup`, `migrate`, `node prepare`, `doctor` and `status` share this code.

use std::net::IpAddr;

use anyhow::Result;
use holdfast_cluster::server::is_in_servers_network;
use holdfast_config::{Config, Vip};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_system::{escape, interfaces};

use crate::server::fail2ban::{Fail2ban, Jails};
use crate::server::{firewall, network_files};

/// Examines this server, and returns a problem for each setting that must change.
pub(crate) fn of_server(config: &Config) -> Vec<Problem> {
    let mut found = with_jails(config, &Fail2ban::find().map_or(Ok(Jails::default()), |it| it.jails()));
    // Status does not show the remaining problems, so they have no id.
    let mut add = |what: String, advice: String| found.push(Problem::new(Kind::Unclassified, what).advise(advice));
    if let Some(what) =
        firewall::fault(config).unwrap_or_else(|error| Some(format!("the firewall cannot be read: {error:#}")))
    {
        add(
            what,
            "Run `holdfast node prepare --open-ports` on that node.".to_owned(),
        );
    }
    let own = &config.cluster.nodes[config.this];
    if config.vip.is_none() && is_used_by_phones(own.address) {
        add(
            format!(
                "a PBX answers at {}, which is {}'s only address and so cannot become the VIP",
                own.address, own.name
            ),
            "If phones use it, give the node another one; see \"Change addresses\" in docs/operations.md.".to_owned(),
        );
    }
    found
}

/// Returns the problems of `of_server` as lines for the operator.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let line = |problem: &Problem| format!("WARNING: {}. {}", problem.summary, problem.advice);
    of_server(config).iter().map(line).collect()
}

/// Returns true if the interface with this address has no other of its family, apart from link-local IPv6 addresses.
pub(crate) fn is_only_address(own: IpAddr) -> bool {
    let is_candidate = |address: &&IpAddr| match address {
        IpAddr::V4(_) => own.is_ipv4(),
        IpAddr::V6(address) => own.is_ipv6() && !address.is_unicast_link_local(),
    };
    let mut all = interfaces::list().into_iter().flatten();
    all.any(|it| it.addresses.contains(&own) && it.addresses.iter().filter(is_candidate).count() == 1)
}

/// Guesses whether phones use the address. Returns true if `is_only_address` holds for it, and a program has a socket
/// on one of the usual SIP ports, at any address.
pub(crate) fn is_used_by_phones(own: IpAddr) -> bool {
    // The second column is the local address and port in hexadecimal, as in `0: 00000000:13C4 00000000:0000 07 …`.
    let port = |line: &str| u16::from_str_radix(line.split_whitespace().nth(1)?.rsplit(':').next()?, 16).ok();
    let tables = ["udp", "udp6", "tcp", "tcp6"]
        .map(|name| std::fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
    is_only_address(own) && tables.concat().lines().filter_map(port).any(is_usual_sip_port)
}

fn is_usual_sip_port(port: u16) -> bool {
    matches!(port, 5060..=5080 | 5160 | 5161)
}

/// Returns the problems of `of_server` that `holdfast status` also shows: network files that assign a VIP, and faults
/// in fail2ban's `jails`. The caller supplies the jails, so this starts no program.
pub fn with_jails(config: &Config, jails: &Result<Jails>) -> Vec<Problem> {
    let mut found = Vec::new();
    // The server's network files do not apply to a process in another network namespace.
    for vip in config
        .vip
        .iter()
        .flat_map(Vip::addresses)
        .filter(|_| is_in_servers_network())
    {
        found.extend(
            network_files::with_address(vip.address)
                .iter()
                .map(escape::path)
                .map(|file| {
                    let summary = format!("{file} gives this node the VIP {} at every boot", vip.address);
                    Problem::new(Kind::VipInNetworkFile, summary).about(&file)
                }),
        );
        if network_files::is_remembered(vip.address) {
            let address = vip.address.to_string();
            let summary = format!(
                "until the next boot, the network manager gives this node the VIP {address} whenever its link comes back"
            );
            let advice = "Drain that node with `holdfast node drain`, and reboot it.";
            found.push(
                Problem::new(Kind::VipInNetworkFile, summary)
                    .about(&address)
                    .advise(advice),
            );
        }
    }
    let fault = match jails {
        Ok(jails) => jails.fault(config),
        Err(error) => Some(format!("fail2ban's settings cannot be read: {error:#}")),
    };
    found.extend(fault.map(|what| Problem::new(Kind::Fail2banUnprepared, what)));
    found
}

/// Makes the changes that need no confirmation from the operator, and returns a sentence about each. `pbx_jails` names
/// the jails that read a replicated log on other nodes. `may_interrupt` allows a reload of the network.
pub fn prepare(config: &Config, pbx_jails: &[String], may_interrupt: bool) -> Result<Vec<String>> {
    let mut notes = prepare_fail2ban(config, pbx_jails)?;
    if let Some(vips) = &config.vip {
        notes.extend(network_files::remove_vips(config, vips, may_interrupt)?);
    }
    Ok(notes)
}

/// The part of `prepare` that may precede a migration, during which the old PBX still needs its address at boot.
pub(crate) fn prepare_fail2ban(config: &Config, pbx_jails: &[String]) -> Result<Vec<String>> {
    let has_changed = Fail2ban::find().map_or(Ok(false), |it| it.prepare(config, pbx_jails))?;
    Ok(Vec::from_iter(
        has_changed.then(|| "fail2ban now exempts the cluster's addresses.".to_owned()),
    ))
}

/// Turns a failure of `prepare` into a warning, for a procedure that can continue without its changes.
pub(crate) fn or_warning(prepared: Result<Vec<String>>) -> Vec<String> {
    prepared.unwrap_or_else(|error| {
        vec![format!(
            "WARNING: {error:#}. Fix that, and run `holdfast node prepare`."
        )]
    })
}
