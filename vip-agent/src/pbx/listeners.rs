//! Finds the ports on which this machine listens, and which of them belong to the PBX.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::Listener;
use holdfast_system::processes::socket_inodes;
use procfs::FromReadSI as _;
use procfs::net::{UdpNetEntries, UdpState};
use tokio::task::spawn_blocking;

use crate::pbx::units::{ClusterView, Runner};

const EVERY: Duration = Duration::from_secs(8);
/// By default the kernel gives the ports from here on to clients.
const FIRST_EPHEMERAL: u32 = 32768;
/// A media server has thousands of ports. The list is sorted with TCP and the lower ports first, so the ports of
/// services stay within this limit.
const REPORTED_MAX: usize = 128;

/// Each listening socket, by its inode.
type Sockets = BTreeMap<u64, Listener>;

/// Scans the sockets every few seconds, and calls `report` each time. A socket is reported only if the previous scan
/// has found it too, so that short-lived ones are left out. The PBX consists of the `critical` units. `report` also gets
/// the number of the last recheck that both scans have followed.
pub(crate) async fn watch(critical: Vec<Arc<Runner>>, cluster: Arc<ClusterView>, report: impl Fn(Vec<Listener>, u64)) {
    let mut known = Sockets::new();
    let mut rechecks = cluster.rechecks();
    let mut answered = 0;
    let mut asked = *rechecks.borrow_and_update();
    while let Ok(mut found) = spawn_blocking(read_sockets).await {
        let mut processes = Vec::new();
        let mut listeners = Vec::new();
        // The owner of a known socket is remembered, so the processes are examined only if there is a new one.
        let has_new = found.keys().any(|inode| !known.contains_key(inode));
        for runner in &critical {
            if has_new {
                processes.extend(runner.processes().await);
            }
            if let Some(compose) = runner.compose() {
                listeners.extend(compose.published_ports().await);
            }
        }
        let owned = spawn_blocking(move || socket_inodes(&processes))
            .await
            .unwrap_or_default();
        for (inode, listener) in &mut found {
            // Docker itself listens on the ports that a container publishes.
            let is_published = listeners
                .iter()
                .any(|published: &Listener| (published.udp, published.port) == (listener.udp, listener.port));
            listener.of_pbx =
                is_published || owned.contains(inode) || known.get(inode).is_some_and(|earlier| earlier.of_pbx);
        }
        listeners.extend(
            found
                .iter()
                .filter(|(inode, _)| known.contains_key(inode))
                .map(|(_, listener)| listener.clone()),
        );
        listeners.sort_by_key(|listener| (listener.udp, listener.port, listener.address.clone(), listener.of_pbx));
        listeners.dedup();
        listeners.truncate(REPORTED_MAX);
        report(listeners, answered);
        known = found;
        if std::mem::replace(&mut answered, asked) == asked {
            let _ = tokio::time::timeout(EVERY, rechecks.changed()).await;
            asked = *rechecks.borrow_and_update();
        }
    }
}

/// Lists the listening sockets below the ephemeral ports. `/proc/net/tcp` is not used, because reading it takes
/// milliseconds. A kernel without IPv6 has no `udp6`.
fn read_sockets() -> Sockets {
    let read = |name| UdpNetEntries::from_file(format!("/proc/thread-self/net/{name}"), procfs::current_system_info());
    let udp = ["udp", "udp6"]
        .into_iter()
        .flat_map(read)
        .flat_map(|table| table.0)
        // An unconnected socket has the state `Close`.
        .filter(|socket| socket.state == UdpState::Close)
        .map(|socket| (true, (socket.inode, socket.local_address)));
    let tcp = crate::sockets::scan::tcp_listeners()
        .into_iter()
        .flatten()
        .map(|found| (false, found));
    let listener = |(udp, (inode, at)): (bool, (u64, SocketAddr))| {
        (
            inode,
            Listener {
                udp,
                address: at.ip().to_canonical().to_string(),
                port: at.port().into(),
                of_pbx: false,
            },
        )
    };
    udp.chain(tcp)
        .map(listener)
        .filter(|(_, listener)| listener.port < FIRST_EPHEMERAL)
        .collect()
}
