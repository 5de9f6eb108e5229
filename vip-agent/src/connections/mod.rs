//! Makes TCP clients reconnect after a failover (docs/adr/0031-tcp-connections.md).
//!
//! While this node serves, it publishes its connections to the daemon, which passes them to the standbys. When it gets
//! a VIP, it provokes a reset of the connections that its peers had. All of this runs on the ordinary runtime.

mod arrivals;
mod list;
mod scan;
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

use crate::follow;
use arrivals::Arrivals;

/// The pauses after the rounds of tickle ACKs. Linux answers one of them in 0.5 s, so the early ones cover a lost
/// segment and the late ones a client that still sent its answer to the old holder.
const TICKLE_PAUSES_MS: [u64; 6] = [100, 150, 300, 600, 2000, 0];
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

/// Must be called inside a runtime. The returned sender takes the VIPs that this node serves, once they are announced.
pub(crate) fn start(socket: PathBuf) -> watch::Sender<Vec<IpAddr>> {
    let (sender, held) = watch::channel(Vec::new());
    let client = ConnectionsClient::new(follow::endpoint().connect_with_connector_lazy(follow::connector(socket)));
    tokio::spawn(reset_inherited(client.clone(), held.clone()));
    tokio::spawn(publish_own(client, held));
    sender
}

async fn reset_inherited(client: Client, mut held: watch::Receiver<Vec<IpAddr>>) {
    let (mut before, mut rounds) = (Vec::new(), JoinSet::new());
    while held.changed().await.is_ok() {
        let now = held.borrow_and_update().clone();
        while rounds.try_join_next().is_some() {}
        if now.is_empty() {
            rounds.abort_all();
        }
        for vip in now.iter().filter(|vip| !before.contains(*vip)) {
            rounds.spawn(reset(client.clone(), *vip));
        }
        before = now;
    }
}

async fn reset(mut client: Client, vip: IpAddr) {
    let mut connections = None;
    for pause_ms in TICKLE_PAUSES_MS {
        if connections.is_none()
            && let Ok(Ok(list)) = timeout(DAEMON_ANSWERS_WITHIN, client.inherit(InheritRequest {})).await
        {
            let all = list::decode(list.get_ref()).into_iter();
            let own: Vec<_> = all.filter(|connection| connection.vip.ip() == vip).collect();
            if own.is_empty() {
                return;
            }
            info!(%vip, connections = own.len(), "resetting the TCP connections of the previous holder");
            connections = Some(own);
        }
        if let Some(connections) = &connections
            && let Err(error) = tickle::tickle(vip, connections).await
        {
            warn!(%vip, %error, "cannot reset the TCP connections of the previous holder");
        }
        sleep(Duration::from_millis(pause_ms)).await;
    }
}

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

async fn keep_publishing(client: &mut Client, vips: &[IpAddr]) {
    let arrivals = Arrivals::open(vips).inspect_err(|error| warn!(%error, "cannot notice new TCP connections at once"));
    let (mut logged, mut is_follow_up_due) = (None, false);
    loop {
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

/// Returns false if it is worth trying again soon. A daemon of an older release lacks the service.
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
