//! Finds the TCP ports on which the critical units listen, so that the daemon can compare them after a move.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::TcpPorts;
use holdfast_system::processes::{Process, socket_inodes};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::pbx::units::Runner;
use crate::sockets::scan::tcp_listeners;

const EVERY: Duration = Duration::from_secs(1);
/// The processes are examined whenever this machine's listening sockets change, and at least this often. A change in a
/// container's own network namespace does not show in those sockets.
const EXAMINE_EVERY: Duration = Duration::from_secs(8);
/// Some sites let the range of ephemeral ports begin at 1024. The ports of SIP and of the web must count there too.
const FIRST_EPHEMERAL_MIN: u16 = 10_000;
const FIRST_EPHEMERAL_MAX: u16 = 32_768;

/// The port of each listening socket, by its inode.
type Sockets = BTreeMap<u64, u16>;

/// Calls `report` with the ports, or with `None` while a unit is down, starting or failing, because its ports mean nothing then.
pub(crate) async fn watch(critical: Vec<Arc<Runner>>, report: impl Fn(Option<TcpPorts>)) {
    let are_up = || critical.iter().all(|runner| runner.is_up());
    let mut examined: Option<(Sockets, Instant)> = None;
    loop {
        tokio::time::sleep(EVERY).await;
        let mut ports = None;
        if are_up()
            && let Ok(Some(sockets)) = spawn_blocking(own_sockets).await
        {
            if (examined.as_ref()).is_some_and(|(known, at)| *known == sockets && at.elapsed() < EXAMINE_EVERY) {
                continue;
            }
            ports = examine(&critical, sockets.clone()).await.filter(|_| are_up());
            examined = Some((sockets, Instant::now()));
        }
        if ports.is_none() {
            examined = None;
        }
        report(ports);
    }
}

fn own_sockets() -> Option<Sockets> {
    let listeners = tcp_listeners().ok()?.into_iter();
    Some(listeners.map(|(inode, address)| (inode, address.port())).collect())
}

async fn examine(critical: &[Arc<Runner>], sockets: Sockets) -> Option<TcpPorts> {
    let mut processes = Vec::new();
    for runner in critical {
        processes.extend(runner.critical_processes().await?);
    }
    let ports = spawn_blocking(move || ports_of(&processes, sockets)).await.ok()?;
    Some(TcpPorts {
        ports: ports.into_iter().map(u32::from).collect(),
    })
}

/// Returns the fixed ports on which these processes listen. `sockets` has the sockets of this agent's network
/// namespace. For a container with its own namespace, the ports inside it count, because Docker listens on a published
/// port whether or not the container does.
fn ports_of(processes: &[Process], mut sockets: Sockets) -> BTreeSet<u16> {
    let network_of = |process: &Process| fs::read_link(process.0.join("ns/net")).ok();
    let mut networks: BTreeSet<PathBuf> = network_of(&Process::with_id("thread-self")).into_iter().collect();
    for process in processes {
        if network_of(process).is_some_and(|network| networks.insert(network)) {
            for table in ["net/tcp", "net/tcp6"] {
                sockets.extend(process.text(table).lines().filter_map(parse_listener));
            }
        }
    }
    let owned = socket_inodes(processes);
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let first_ephemeral = first_ephemeral(&range);
    sockets.retain(|inode, port| owned.contains(inode) && *port < first_ephemeral);
    sockets.into_values().collect()
}

/// Returns the first port that counts as ephemeral. `range` is the text of the setting `ip_local_port_range`.
fn first_ephemeral(range: &str) -> u16 {
    let first = range.split_whitespace().next().and_then(|text| text.parse().ok());
    first
        .unwrap_or(u16::MAX)
        .clamp(FIRST_EPHEMERAL_MIN, FIRST_EPHEMERAL_MAX)
}

/// Returns the inode and the port in a row of `/proc/net/tcp`, if the socket listens.
fn parse_listener(row: &str) -> Option<(u64, u16)> {
    const LISTEN: &str = "0A";
    let fields: Vec<&str> = row.split_whitespace().collect();
    if fields.get(3) != Some(&LISTEN) {
        return None;
    }
    let (_, port) = fields[1].split_once(':')?;
    Some((fields.get(9)?.parse().ok()?, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_the_fixed_ports_of_the_processes_count() {
        let fixed = (7000..8000).find_map(|port| TcpListener::bind(("127.0.0.1", port)).ok());
        let ephemeral = TcpListener::bind("127.0.0.1:0").ok();
        let [fixed, ephemeral] =
            [&fixed, &ephemeral].map(|socket| socket.as_ref().unwrap().local_addr().unwrap().port());
        let ports = ports_of(&[Process::with_id("self")], own_sockets().unwrap());
        assert!(ports.contains(&fixed) && !ports.contains(&ephemeral), "{ports:?}");
        assert!(ports_of(&[], own_sockets().unwrap()).is_empty());

        let table = Process::with_id("thread-self").text("net/tcp");
        let mut listed = table.lines().filter_map(parse_listener);
        let (inode, _) = listed.find(|(_, port)| *port == fixed).unwrap();
        assert_eq!(own_sockets().unwrap()[&inode], fixed);
    }

    #[test]
    fn the_ephemeral_range_follows_the_kernel_but_spares_the_usual_ports() {
        let ranges = ["32768\t60999\n", "15000\t65000\n", "1024\t65535\n", ""];
        assert_eq!(ranges.map(first_ephemeral), [32_768, 15_000, 10_000, 32_768]);
    }
}
