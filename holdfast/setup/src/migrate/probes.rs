//! Derives the probes of `holdfast migrate --service` from the sockets on which the running services listen.
//!
//! 1. Each service that answers SIP gets a SIP probe. CANCEL is preferred, because a PBX may log a stranger's OPTIONS as
//!    a failed login.
//! 2. If none does, the last service that listens on TCP gets a probe that only connects. The others are spared that,
//!    because a database logs each such connection.
//! 3. Without a SIP probe, the operator must accept a service that has no process. Without any probe, the same goes for
//!    one that listens.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use anyhow::{Result, bail};
use holdfast_cluster::server::services;
use holdfast_system::escape;
use holdfast_system::processes::{Process, socket_inodes};
use procfs::net::{TcpState, UdpState};

use crate::server::preflight::network::is_local;

const SIP_KEY: &str = "health_sip";
/// No other port gets a SIP request, because it may belong to a call or to another protocol.
const SIP_PORTS: RangeInclusive<u16> = 5000..=7999;
/// At most this many sockets of a service are tried.
const TRIED_MAX: usize = 6;
/// From here on, the kernel chooses the ports, so they differ after a restart.
const FIRST_EPHEMERAL: u16 = 32768;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Socket {
    is_tcp: bool,
    address: SocketAddr,
}

/// A probe as a line of a `[[unit]]` table.
struct Candidate {
    /// The line for the cluster.
    line: String,
    /// The line that works on this server now, which may lack the VIP.
    trial: String,
}

/// Returns the line with the probe of each service, or `None` if it gets none. `passes` tries such a line.
pub(crate) fn derive(
    names: &[String],
    vip: IpAddr,
    is_none_accepted: bool,
    passes: &dyn Fn(&str) -> bool,
) -> Result<Vec<Option<String>>> {
    let sockets = names.iter().map(|name| sockets_of(name)).collect::<Result<Vec<_>>>()?;
    let lines = choose(&sockets, vip, is_local(vip), passes);
    let has_sip = lines.iter().flatten().any(|line| line.starts_with(SIP_KEY));
    if !is_none_accepted && !has_sip {
        for (name, sockets) in names.iter().zip(&sockets) {
            let cause = match services::processes(name)?.is_empty() {
                // The checks of the servers report that, with better advice.
                true if !services::exists(name) => continue,
                true => "has no process. Start the PBX with systemctl",
                false if sockets.is_empty() || lines.iter().any(Option::is_some) => continue,
                false => "answers no probe at the VIP or on loopback. Describe it with --units",
            };
            bail!(
                "Holdfast could not notice that the PBX hangs, because {} {cause}, or pass --accept",
                escape::printable(name)
            );
        }
    }
    Ok(lines)
}

fn sockets_of(service: &str) -> Result<Vec<Socket>> {
    let processes = Vec::from_iter(services::processes(service)?.into_iter().map(Process::with_id));
    let owned = socket_inodes(&processes);
    // A kernel without IPv6 lacks two of these tables.
    let udp = [procfs::net::udp(), procfs::net::udp6()]
        .into_iter()
        .flatten()
        .flatten();
    let tcp = [procfs::net::tcp(), procfs::net::tcp6()]
        .into_iter()
        .flatten()
        .flatten();
    let udp = udp.filter(|socket| socket.state == UdpState::Close && owned.contains(&socket.inode));
    let tcp = tcp.filter(|socket| socket.state == TcpState::Listen && owned.contains(&socket.inode));
    let socket = |is_tcp, address| Socket { is_tcp, address };
    let mut all = Vec::from_iter(udp.map(|found| socket(false, found.local_address)));
    all.extend(tcp.map(|found| socket(true, found.local_address)));
    all.retain(|socket| socket.address.port() < FIRST_EPHEMERAL);
    all.sort_by_key(|socket| (socket.address.port() != 5060, *socket));
    Ok(all)
}

/// Applies rules 1 and 2 to the sockets of each service.
fn choose(services: &[Vec<Socket>], vip: IpAddr, has_vip: bool, passes: &dyn Fn(&str) -> bool) -> Vec<Option<String>> {
    let first_passing =
        |candidates: Vec<Candidate>| Some(candidates.into_iter().find(|probe| passes(&probe.trial))?.line);
    let mut lines = Vec::from_iter(services.iter().map(|sockets| first_passing(sip(sockets, vip, has_vip))));
    if lines.iter().all(Option::is_none) {
        for (line, sockets) in lines.iter_mut().zip(services).rev() {
            *line = first_passing(tcp(sockets, vip));
            if line.is_some() {
                break;
            }
        }
    }
    lines
}

fn sip(sockets: &[Socket], vip: IpAddr, has_vip: bool) -> Vec<Candidate> {
    let mut candidates = Vec::new();
    let likely = sockets
        .iter()
        .filter(|socket| SIP_PORTS.contains(&socket.address.port()));
    // On TCP, only the usual ports are tried, because databases listen in the same range.
    let likely = likely.filter(|socket| !socket.is_tcp || (5060..=5199).contains(&socket.address.port()));
    for socket in likely.take(TRIED_MAX) {
        let Some(now) = reachable(socket.address, vip) else {
            continue;
        };
        let target = match socket.address.ip().is_unspecified() {
            true => SocketAddr::new(vip, now.port()),
            false => now,
        };
        let trial = if has_vip { target } else { now };
        let transports = if socket.is_tcp { &["tcp", "tls"][..] } else { &["udp"] };
        for transport in transports {
            candidates.extend([";method=CANCEL", ""].map(|method| Candidate {
                line: format!("{SIP_KEY} = \"{transport}:{target}{method}\""),
                trial: format!("{SIP_KEY} = \"{transport}:{trial}{method}\""),
            }));
        }
    }
    candidates
}

fn tcp(sockets: &[Socket], vip: IpAddr) -> Vec<Candidate> {
    let candidate = |socket: &Socket| {
        let line = format!("health_tcp = \"{}\"", reachable(socket.address, vip)?);
        Some(Candidate {
            trial: line.clone(),
            line,
        })
    };
    let listening = sockets.iter().filter(|socket| socket.is_tcp);
    listening.filter_map(candidate).take(TRIED_MAX).collect()
}

/// Returns an address of this socket that is the same on every node: the VIP or a loopback address.
fn reachable(socket: SocketAddr, vip: IpAddr) -> Option<SocketAddr> {
    let address = match socket.ip().to_canonical() {
        any if any.is_unspecified() && vip.is_ipv4() => Ipv4Addr::LOCALHOST.into(),
        any if any.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        bound if bound.is_loopback() || bound == vip => bound,
        _ => return None,
    };
    Some(SocketAddr::new(address, socket.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each service is a list of addresses, with `t` before those of TCP. A probe passes if its line has `answered`.
    fn probes(services: &[&str], has_vip: bool, answered: &str) -> Vec<String> {
        let socket = |word: &str| Socket {
            is_tcp: word.starts_with('t'),
            address: word.trim_start_matches('t').parse().unwrap(),
        };
        let sockets = Vec::from_iter(
            services
                .iter()
                .map(|list| list.split_whitespace().map(socket).collect()),
        );
        let lines = choose(&sockets, [10, 0, 0, 130].into(), has_vip, &|line| {
            line.contains(answered)
        });
        lines.into_iter().map(Option::unwrap_or_default).collect()
    }

    #[test]
    fn a_service_that_answers_sip_is_probed_at_the_vip() {
        let services = ["t0.0.0.0:5432", "0.0.0.0:5000 0.0.0.0:5080"];
        let cancel = r#"health_sip = "udp:10.0.0.130:5080;method=CANCEL""#;
        assert_eq!(probes(&services, true, "130:5080"), ["", cancel]);
        assert_eq!(probes(&services, false, "127.0.0.1:5080"), ["", cancel]);
        let options = r#"health_sip = "tls:10.0.0.130:5061""#;
        assert_eq!(probes(&["t10.0.0.130:5061"], true, options), [options]);
    }

    #[test]
    fn without_sip_only_the_last_listener_at_a_common_address_is_probed() {
        let services = ["t0.0.0.0:3306", "t[::]:8080", "t10.0.0.131:80", ""];
        let expected = ["", r#"health_tcp = "127.0.0.1:8080""#, "", ""];
        assert_eq!(probes(&services, true, "health_tcp"), expected);
    }
}
