//! Makes TCP clients reconnect after a failover (docs/internals/adr/0031-tcp-connections.md).
//!
//! While this node serves, it publishes its connections to the daemon, which passes them to the standbys. When it gets
//! a VIP, it provokes a reset of the connections that its peers had, each as soon as its port listens here. All of this
//! runs on the agent's main runtime, apart from the thread that renews the VIPs.

mod tickle;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use holdfast_proto::connections::connections_client::ConnectionsClient;
use holdfast_proto::connections::{ConnectionList, InheritRequest};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tracing::{debug, info, warn};

use crate::address::arrivals::Arrivals;
use crate::clock;
use crate::daemon::follow;
use crate::sockets::{list, scan};

/// The pause after each round of tickle ACKs; see `tickle`. A Linux client answers only one such ACK in 0.5 s. The
/// early rounds cover a lost segment, and the late ones a client that still sent its answer to the old holder.
const TICKLE_PAUSES_MS: [u64; 6] = [100, 150, 300, 600, 2000, 0];
/// How often the listening ports are listed while clients wait for their reset.
const LISTEN_POLL: Duration = Duration::from_millis(50);
/// After this time, the clients of a port that still does not listen are reset anyway, so that they can try another
/// server.
const LISTENS_WITHIN: Duration = Duration::from_secs(300);
/// A scan follows a SYN by this time, in which the handshake has usually ended.
const AFTER_SYN: Duration = Duration::from_millis(20);
/// The least pause between scans, and what each connection adds to it. This bounds the cost of a busy server.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
const SCAN_PAUSE_PER_CONNECTION: Duration = Duration::from_micros(50);
/// Without a SYN, a scan only removes closed connections, which do no harm in the list.
const SCAN_IDLE_EVERY: Duration = Duration::from_secs(10);
/// The interval after a failure, or if new connections cannot be noticed.
const RETRY: Duration = Duration::from_secs(1);
/// A list is withdrawn this long after the VIPs have left, when another node has used it or the clients have given up.
const KEPT_FOR: Duration = Duration::from_secs(600);
const DAEMON_ANSWERS_WITHIN: Duration = Duration::from_secs(2);

type Client = ConnectionsClient<Channel>;

/// Starts the tasks that publish and reset connections. It must be called inside a runtime.
///
/// `socket` is the daemon's. The returned sender takes the VIPs that this node serves, once they are announced. The
/// connections that have no listening socket are reset when `pbx_is_up` is true.
pub(crate) fn start(socket: PathBuf, pbx_is_up: watch::Receiver<bool>) -> watch::Sender<Vec<IpAddr>> {
    let (sender, held) = watch::channel(Vec::new());
    let client = ConnectionsClient::new(follow::endpoint().connect_with_connector_lazy(follow::connector(socket)));
    tokio::spawn(reset_inherited(client.clone(), held.clone(), pbx_is_up));
    tokio::spawn(publish_own(client, held));
    sender
}

/// Destroys this node's sockets that are connected from a VIP, each time that the returned sender becomes true because
/// another node has taken over. Their programs would otherwise wait for many minutes.
pub(crate) fn destroy_after_takeover(vips: Vec<IpAddr>) -> watch::Sender<bool> {
    let (sender, mut is_succeeded) = watch::channel(false);
    tokio::spawn(async move {
        while is_succeeded.changed().await.is_ok() {
            let vips = vips.clone();
            let is_still_so = is_succeeded.clone();
            if *is_succeeded.borrow_and_update()
                && let Ok(Err(error)) = spawn_blocking(move || scan::destroy(&vips, || *is_still_so.borrow())).await
            {
                warn!(%error, "cannot end this node's connections from the VIP");
            }
        }
    });
    sender
}

/// Resets the previous holder's connections to each VIP that this node gains, and stops when it has no VIP left.
async fn reset_inherited(client: Client, mut held: watch::Receiver<Vec<IpAddr>>, pbx_is_up: watch::Receiver<bool>) {
    let mut before = Vec::new();
    let mut rounds = JoinSet::new();
    while held.changed().await.is_ok() {
        let now = held.borrow_and_update().clone();
        while rounds.try_join_next().is_some() {}
        if now.is_empty() {
            rounds.abort_all();
        }
        for vip in now.iter().filter(|vip| !before.contains(*vip)) {
            rounds.spawn(reset_when_ready(client.clone(), *vip, pbx_is_up.clone()));
        }
        before = now;
    }
}

/// Gets the previous holder's connections to the VIP from the daemon, and retries until it answers. A daemon that is
/// being resynced has none.
async fn inherit(mut client: Client, vip: IpAddr) -> Vec<list::Connection> {
    loop {
        match timeout(DAEMON_ANSWERS_WITHIN, client.inherit(InheritRequest {})).await {
            Ok(Ok(list)) => {
                return list::decode(list.get_ref())
                    .into_iter()
                    .filter(|connection| connection.vip.ip() == vip)
                    .collect();
            }
            Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => return Vec::new(),
            _ => sleep(SCAN_PAUSE).await,
        }
    }
}

/// Resets each inherited connection once its client could connect again. A phone reconnects once when it is reset, and
/// if that is refused, it waits for up to five minutes.
async fn reset_when_ready(client: Client, vip: IpAddr, pbx_is_up: watch::Receiver<bool>) {
    let mut waiting = inherit(client, vip).await;
    let mut resets = JoinSet::new();
    let began = clock::now().boot;
    while !waiting.is_empty() {
        let listeners = spawn_blocking(scan::Listeners::list).await.ok().and_then(Result::ok);
        let is_up = *pbx_is_up.borrow();
        let is_late = clock::now().boot.since(began) >= LISTENS_WITHIN;
        let is_ready = |connection: &list::Connection| {
            listeners
                .as_ref()
                .filter(|_| connection.has_listener)
                .map_or(is_up, |all| all.accept(connection.vip))
        };
        let ready: Vec<_> = waiting
            .extract_if(.., |connection| is_late || is_ready(connection))
            .collect();
        if !ready.is_empty() {
            resets.spawn(reset(vip, ready));
        }
        sleep(LISTEN_POLL).await;
    }
    resets.join_all().await;
}

async fn reset(vip: IpAddr, connections: Vec<list::Connection>) {
    info!(%vip, connections = connections.len(), "resetting the TCP connections of the previous holder");
    for pause_ms in TICKLE_PAUSES_MS {
        if let Err(error) = tickle::tickle(vip, &connections).await {
            warn!(%vip, %error, "cannot reset the TCP connections of the previous holder");
        }
        sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// Keeps the daemon's list of this node's connections current, for the VIPs in `held`.
async fn publish_own(mut client: Client, mut held: watch::Receiver<Vec<IpAddr>>) {
    loop {
        let vips = held.borrow_and_update().clone();
        let work = async {
            if vips.is_empty() {
                // The last list stays, because the next holder has yet to use it.
                sleep(KEPT_FOR).await;
                publish(&mut client, ConnectionList::default()).await;
            } else {
                keep_publishing(&mut client, &vips).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            changed = held.changed() => if changed.is_err() { return },
            () = work => {}
        }
    }
}

/// Scans and publishes the connections after each SYN, and otherwise at long intervals. It never returns.
async fn keep_publishing(client: &mut Client, vips: &[IpAddr]) {
    let arrivals =
        Arrivals::of_syns(vips).inspect_err(|error| warn!(%error, "cannot notice new TCP connections at once"));
    let mut logged = None;
    let mut is_follow_up_due = false;
    loop {
        // Discard the earlier SYNs before the scan, so that one that arrives during it causes another scan.
        arrivals.iter().for_each(Arrivals::forget);
        let addresses = vips.to_vec();
        let found = spawn_blocking(move || scan::scan(&addresses)).await.unwrap_or_default();
        if let Some(problem) = found.problem.filter(|problem| logged.as_ref() != Some(problem)) {
            warn!("some TCP connections would not be reset after a failover: {problem}");
            logged = Some(problem);
        }
        let is_published = publish(client, list::encode(&found.connections)).await;
        sleep(SCAN_PAUSE + SCAN_PAUSE_PER_CONNECTION * found.connections.len() as u32).await;
        let Ok(arrivals) = &arrivals else {
            sleep(RETRY).await;
            continue;
        };
        // A handshake with a SYN cookie leaves no trace until it ends, so one more scan follows each SYN.
        let limit = if is_published && !is_follow_up_due {
            SCAN_IDLE_EVERY
        } else {
            RETRY
        };
        is_follow_up_due = timeout(limit, arrivals.wait()).await.is_ok();
        sleep(AFTER_SYN).await;
    }
}

/// Sends the list to the daemon. Returns false if it is worth trying again soon, which it is not if the daemon is being
/// resynced and lacks the service.
async fn publish(client: &mut Client, list: ConnectionList) -> bool {
    match timeout(DAEMON_ANSWERS_WITHIN, client.publish(list)).await {
        Ok(Ok(_)) => true,
        Ok(Err(status)) => {
            debug!(%status, "the daemon did not take the list of TCP connections");
            status.code() == tonic::Code::Unimplemented
        }
        Err(_) => false,
    }
}
