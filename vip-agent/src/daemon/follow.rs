//! Keeps the connection to the daemon, and reconnects for as long as the agent runs.
//!
//! The daemon streams its *facts*, such as this node's role, the lease and the operator's orders. They become events
//! for the core. The agent streams its reports back.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use holdfast_proto::control::AgentReport;
use holdfast_proto::control::agent_client::AgentClient;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tonic::Status;
use tonic::transport::{Endpoint, Uri};
use tracing::{info, warn};
use vip_agent_core::reach::Input;
use vip_agent_core::{AddressEvent, Event, Facts};

use crate::clock;
use crate::daemon::exit::{Daemon, PeerProcess, exited};
use crate::pbx::units::ClusterView;

/// The pause before a new attempt to connect. It doubles after each failure, up to `LONGEST_WAIT`.
const FIRST_WAIT: Duration = Duration::from_millis(50);
const LONGEST_WAIT: Duration = Duration::from_millis(500);
const REPORT_AT_LEAST_EVERY: Duration = Duration::from_secs(1);

type AnyError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct Follower {
    pub socket: PathBuf,
    pub reports: watch::Receiver<AgentReport>,
    pub events: mpsc::UnboundedSender<Event>,
    /// Receives the peers' results of the reachability checks.
    pub reach: mpsc::UnboundedSender<Input>,
    /// Receives each new `config_revision`.
    pub reload_requests: watch::Sender<u64>,
    pub cluster: Arc<ClusterView>,
}

impl Follower {
    pub(crate) async fn run(self) {
        let mut wait = FIRST_WAIT;
        let mut logged = String::new();
        let mut daemon = None;
        loop {
            let why = match self.run_connection(&mut wait, &mut daemon).await {
                Ok(()) => "the daemon closed the connection".to_owned(),
                Err(error) => root_cause(error.as_ref()),
            };
            if self.events.send(Event::Disconnected).is_err() {
                return;
            }
            // Without the daemon, nothing is known about the peers.
            self.send_peer_state((false, false));
            if why != logged {
                warn!(
                    "not connected to the daemon at {}: {why}; retrying",
                    self.socket.display()
                );
                logged = why;
            }
            // The socket closes a moment before the process has ended, so the pause is used to watch for that end.
            if let Ok(boot) = tokio::time::timeout(wait, exited(daemon.as_ref())).await {
                daemon = None;
                let _ = self.events.send(Event::DaemonExited { boot });
            }
            wait = (wait * 2).min(LONGEST_WAIT);
        }
    }

    /// Connects, and passes on the daemon's facts until the connection ends. It resets `wait` once it is connected, and
    /// sets `daemon` to the process that sends the facts.
    async fn run_connection(&self, wait: &mut Duration, daemon: &mut Option<Daemon>) -> Result<(), AnyError> {
        let stream = UnixStream::connect(&self.socket).await?;
        let mut process = Some(PeerProcess::of(&stream));
        // The channel gets this one connection, because another one could lead to another process.
        let mut stream = Some(TokioIo::new(stream));
        let connector = tower::service_fn(move |_: Uri| {
            std::future::ready(
                stream
                    .take()
                    .ok_or(std::io::Error::from(std::io::ErrorKind::NotConnected)),
            )
        });
        let channel = endpoint().connect_with_connector(connector).await?;
        let reports = outgoing(self.reports.clone());
        let mut facts = AgentClient::new(channel).follow(reports).await?.into_inner();
        info!("connected to the daemon at {}", self.socket.display());
        *wait = FIRST_WAIT;
        let mut peers = (false, false);
        let mut peer_reach = Vec::new();
        while let Some(message) = facts.message().await? {
            if let Some(process) = process.take() {
                *daemon = process.and_then(|process| process.into_daemon(&message));
            }
            if peer_reach != message.peer_reach {
                peer_reach.clone_from(&message.peer_reach);
                let _ = self.reach.send(Input::Peers(peer_reach.clone()));
            }
            let facts = Facts::new(&message, clock::now().boot);
            if self.events.send(Event::Facts(facts)).is_err() {
                break;
            }
            if peers != (message.vip_served_elsewhere, message.vip_unanswered) {
                peers = (message.vip_served_elsewhere, message.vip_unanswered);
                self.send_peer_state(peers);
            }
            self.cluster.request_recheck(message.recheck);
            if message.config_revision != 0 && message.config_revision != *self.reload_requests.borrow() {
                self.reload_requests.send_replace(message.config_revision);
            }
        }
        Ok(())
    }

    /// Tells the core whether a peer serves the VIP, and whether the peers' probes of the VIP go unanswered.
    fn send_peer_state(&self, (serve_vip, get_no_answer): (bool, bool)) {
        // Sending fails only when the agent is exiting.
        let _ = self.events.send(Event::Address(AddressEvent::Peers {
            serve_vip,
            get_no_answer,
        }));
    }
}

/// Returns the gRPC endpoint for the daemon's Unix socket. The host name is a placeholder, because a URI needs one.
pub(crate) fn endpoint() -> Endpoint {
    Endpoint::from_static("http://daemon.local")
}

pub(crate) fn connector(
    socket: PathBuf,
) -> impl tower::Service<Uri, Response = TokioIo<UnixStream>, Error = std::io::Error, Future: Send> + Send + 'static {
    tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    })
}

/// Returns a stream that yields the newest report at once, then after each change, and at least once a second.
fn outgoing(reports: watch::Receiver<AgentReport>) -> impl futures::Stream<Item = AgentReport> {
    stream::unfold((reports, true), |(mut reports, first)| async move {
        if !first {
            // Neither outcome matters: a change and the time out both mean that it is time to report.
            let _ = tokio::time::timeout(REPORT_AT_LEAST_EVERY, reports.changed()).await;
        }
        if reports.has_changed().is_err() {
            return None;
        }
        let report = reports.borrow_and_update().clone();
        Some((report, (reports, false)))
    })
}

/// Returns the text of the innermost cause. The errors around it only describe what the transport was doing.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    match (error.source(), error.downcast_ref::<Status>()) {
        (Some(cause), _) => root_cause(cause),
        (None, Some(status)) if status.message().is_empty() => status.code().description().to_owned(),
        (None, Some(status)) => status.message().to_owned(),
        (None, None) => error.to_string(),
    }
}
