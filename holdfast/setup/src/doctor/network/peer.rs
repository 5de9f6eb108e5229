//! Tests the network between this node and one peer: both ports in both directions, TLS, the round trip, the path MTU
//! and the difference between the clocks.
//!
//! To test the way back, the peer's daemon is asked to connect to this node. While the daemons are stopped, `holdfast
//! doctor --wait` runs on all nodes at once, and each doctor listens on its daemon's ports and notes who connects.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use holdfast_config::{Config, Node};
use holdfast_health::status::words;
use holdfast_proto::control::NodeStatusRequest;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::diagnostics::diagnostics_client::DiagnosticsClient;
use holdfast_proto::diagnostics::{ConnectBackAnswer, ConnectBackRequest};
use holdfast_system::clock::{Stopwatch, unix_ms};
use tokio::time::timeout;
use tonic::transport::Channel;

use super::super::finding::{Check, Finding};
use super::super::mtu::{self, PathMtu};
use super::super::system::CLOCK;
use super::listener::Listener;
use super::{MTU, PORTS};
use crate::server::preflight::network::{connect, round_trip};

const TLS: Check = Check("tls");
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The peer needs up to three seconds to find that a port is blocked.
const CONNECT_BACK_WITHIN: Duration = Duration::from_secs(7);
const RETRY_EVERY: Duration = Duration::from_millis(500);
/// The padding makes a request fill several packets of the largest size, even with jumbo frames.
const PADDING_BYTES: usize = 48 << 10;
const CLOCKS_APART_MS: u64 = 1000;

pub(super) struct Probe<'a> {
    pub(super) config: &'a Config,
    pub(super) peer: &'a Node,
    /// The stand-in for this node's daemon, if that is stopped.
    pub(super) listener: Option<&'a Listener>,
    pub(super) has_certificates: bool,
}

/// What the peer's daemon answered.
struct Answers {
    /// The peer's clock minus ours, and the uncertainty of that difference, in milliseconds.
    clock_ms: (i64, u64),
    /// The result of the peer's connections to this node. It is `None` if the peer is being
    /// resynced, or if the large packets were lost.
    back: Option<ConnectBackAnswer>,
    /// The padded request has timed out, although a small one was answered.
    lost_large_packets: bool,
}

/// Why a request to the peer's daemon has failed, although its port accepts connections.
struct NoAnswer {
    why: String,
    /// The peer took part in a TLS handshake, which a waiting doctor never does.
    speaks_tls: bool,
}

impl NoAnswer {
    fn connecting(error: &anyhow::Error) -> Self {
        let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
        Self {
            why: error.root_cause().to_string(),
            // tokio-rustls gives this kind to every TLS error.
            speaks_tls: causes.any(|cause| cause.kind() == ErrorKind::InvalidData),
        }
    }
}

impl Probe<'_> {
    fn own(&self) -> &Node {
        &self.config.cluster.nodes[self.config.this]
    }

    /// Runs all tests. The path MTU is measured on another thread in the meantime.
    pub(super) async fn run(&self, wait: Duration) -> Vec<Finding> {
        let from = self.own().address;
        let to = self.peer.address;
        let path = tokio::task::spawn_blocking(move || mtu::measure(from, to));
        let [replication, control] = self.connect(wait).await;
        let mut findings = Vec::new();
        let mut answers = None;
        if control.is_ok() && self.has_certificates {
            match self.query_daemon().await {
                Ok(found) => answers = Some(found),
                Err(why) => findings.push(self.no_answer(&why, wait)),
            }
        }
        let peer_listens = replication.is_ok() || control.is_ok();
        if control.is_ok()
            && let Some(time) = round_trip(from, self.peer.control()).await
        {
            findings.push(super::distance::judge(
                &self.peer.name,
                time,
                &self.config.timers,
                self.config.vip.as_ref(),
            ));
        }
        findings.push(self.outgoing("replication", self.peer.replication(), replication, peer_listens));
        findings.push(self.outgoing("control", self.peer.control(), control, peer_listens));
        let back = answers.as_ref().and_then(|answers| answers.back.as_ref());
        findings.push(self.incoming("replication", self.own().replication(), back, wait));
        findings.push(self.incoming("control", self.own().control(), back, wait));
        let path = path.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        findings.push(self.path_mtu(path, answers.as_ref()));
        findings.extend(answers.map(|answers| self.clock(answers.clock_ms)));
        findings
    }

    /// Connects to the peer's replication and control ports, and returns the results in that order. Until `wait` is
    /// over, it retries, and also waits for the peer's connections to the listener.
    async fn connect(&self, wait: Duration) -> [io::Result<()>; 2] {
        let own = self.own();
        let started = Stopwatch::start();
        let attempt = async |earlier: io::Result<()>, to| match earlier {
            Ok(()) => Ok(()),
            Err(_) => connect(own.address, to).await,
        };
        let mut results = [(); 2].map(|()| Err(ErrorKind::NotConnected.into()));
        loop {
            let [replication, control] = results;
            results = tokio::join!(
                attempt(replication, self.peer.replication()),
                attempt(control, self.peer.control())
            )
            .into();
            let has_arrived = |port| {
                self.listener
                    .is_none_or(|listener| listener.has_connection_from(self.peer.address, port))
            };
            let is_complete =
                results.iter().all(Result::is_ok) && has_arrived(own.replication_port) && has_arrived(own.control_port);
            if is_complete || started.elapsed() >= wait {
                return results;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn channel(&self) -> anyhow::Result<Channel> {
        Ok(holdfast_cluster::client::route(self.config, self.peer)?
            .connect()
            .await?)
    }

    /// Asks the peer's daemon for its time, and then, with a padded request, to connect back to this node.
    async fn query_daemon(&self) -> Result<Answers, NoAnswer> {
        let status = async {
            let channel = self.channel().await.map_err(|error| NoAnswer::connecting(&error))?;
            let before_ms = unix_ms();
            let status = ControlClient::new(channel.clone())
                .get_node_status(NodeStatusRequest {})
                .await;
            let refused = |status| NoAnswer {
                why: words::refusal(&status),
                speaks_tls: true,
            };
            let theirs_ms = status.map_err(refused)?.into_inner().unix_ms;
            // The peer is assumed to have read its clock halfway through the round trip.
            let half_ms = unix_ms().saturating_sub(before_ms) / 2;
            Ok((
                channel,
                (theirs_ms.wrapping_sub(before_ms + half_ms).cast_signed(), half_ms),
            ))
        };
        let answer = timeout(ANSWER_WITHIN, status).await;
        let (channel, clock_ms) = answer.map_err(|_| NoAnswer {
            why: "it does not answer".to_owned(),
            speaks_tls: false,
        })??;
        let request = ConnectBackRequest {
            padding: vec![0; PADDING_BYTES],
        };
        let back = timeout(
            CONNECT_BACK_WITHIN,
            DiagnosticsClient::new(channel).connect_back(request),
        )
        .await;
        Ok(Answers {
            clock_ms,
            lost_large_packets: back.is_err(),
            back: back.ok().and_then(Result::ok).map(tonic::Response::into_inner),
        })
    }

    /// Reports a failed request. That is no fault if only the peer's doctor may be listening on the port.
    fn no_answer(&self, NoAnswer { why, speaks_tls }: &NoAnswer, wait: Duration) -> Finding {
        let name = &self.peer.name;
        if !wait.is_zero() && self.listener.is_some() && !speaks_tls {
            return TLS.skipped(
                format!("The daemon of {name} is not running, so its certificate was not checked."),
                "",
            );
        }
        TLS.failed(
            format!("{name} accepts connections on port {}, but no request succeeds: {why}.", self.peer.control_port),
            format!("Check that the daemon of {name} has that port, and that both nodes have the same ca.pem and the right time."),
        )
    }

    /// Reports a connection from this node to one of the peer's ports. `peer_listens` is true if either port is open.
    fn outgoing(&self, purpose: &str, to: SocketAddr, result: io::Result<()>, peer_listens: bool) -> Finding {
        let own = self.own();
        let name = &self.peer.name;
        let port = to.port();
        let route = format!("{} to {name}, {purpose} port {port}", own.name);
        let allow = format!(
            "allow TCP from {} to {} port {port} in the firewalls of both nodes and between them",
            own.address,
            to.ip()
        );
        match result {
            Ok(()) => PORTS.ok(format!("{route}: open.")),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused && !peer_listens && self.listener.is_some() => {
                let summary =
                    format!("{route}: refused. Either its daemon is stopped, or a firewall rejects the connection.");
                PORTS.warning(
                    summary,
                    format!("Start the daemon on {name}, or run `holdfast doctor --wait 2m` on all nodes."),
                )
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => PORTS.failed(
                format!("{route}: refused."),
                format!("Start the daemon on {name}, or {allow}."),
            ),
            Err(error) => PORTS.failed(
                format!("{route}: {error}."),
                format!("Check that {name} is up, and {allow}."),
            ),
        }
    }

    /// Reports whether the peer can connect to one of this node's ports, as its daemon or the listener has seen it.
    fn incoming(&self, purpose: &str, to: SocketAddr, back: Option<&ConnectBackAnswer>, wait: Duration) -> Finding {
        let peer = self.peer;
        let port = to.port();
        let route = format!("{} to {}, {purpose} port {port}", peer.name, self.own().name);
        let allow = format!(
            "TCP from {} to {} port {port} in the firewalls of both nodes and between them",
            peer.address,
            to.ip()
        );
        let mut attempts = back.iter().flat_map(|back| &back.attempts);
        match attempts.find(|attempt| attempt.port == u32::from(port)) {
            Some(attempt) if attempt.error.is_empty() => PORTS.ok(format!("{route}: open.")),
            Some(attempt) => PORTS.failed(format!("{route}: {}.", attempt.error), format!("Allow {allow}.")),
            None if back.is_some() => PORTS.failed(
                format!("{route}: {} uses another port for this node.", peer.name),
                "Make [[cluster.nodes]] the same on all nodes.",
            ),
            None if self
                .listener
                .is_some_and(|listener| listener.has_connection_from(peer.address, port)) =>
            {
                PORTS.ok(format!("{route}: open."))
            }
            None if self.listener.is_some() && !wait.is_zero() => PORTS.failed(
                format!("{route}: no connection arrived."),
                format!(
                    "Run `holdfast doctor --wait` on {} at the same time. If you did, allow {allow}.",
                    peer.name
                ),
            ),
            None => PORTS.skipped(
                format!("{route}: not tested; that needs the daemon of {}.", peer.name),
                "",
            ),
        }
    }

    /// Judges the path MTU from the ICMP measurement and from the padded request.
    fn path_mtu(&self, path: io::Result<Option<PathMtu>>, answers: Option<&Answers>) -> Finding {
        let name = &self.peer.name;
        // This is the MTU of the peer's route to this node, or 0 if the peer does not know it. It is present only if
        // the padded request has succeeded.
        let theirs = answers.and_then(|answers| Some(answers.back.as_ref()?.mtu.min(u16::MAX.into())));
        let same = "Set the same MTU on all nodes and on the switches between them";
        match path {
            Ok(Some(PathMtu { route, passes })) if passes < route => {
                let summary = format!("The MTU towards {name} is {route}, but packets above {passes} bytes are lost.");
                let advice = format!("{same}, or lower it with `ip link set DEVICE mtu {passes}`.");
                // TCP still works if it is the peer's own MTU that is smaller.
                if theirs.is_some() {
                    MTU.warning(summary, advice)
                } else {
                    MTU.failed(summary, advice)
                }
            }
            _ if answers.is_some_and(|answers| answers.lost_large_packets) => MTU.failed(
                format!("{name} answers small requests, but not large ones, so full-size packets are lost."),
                format!("{same}."),
            ),
            Ok(Some(PathMtu { route, .. })) => match theirs.filter(|theirs| ![0, route].contains(theirs)) {
                Some(theirs) => MTU.warning(
                    format!("The MTU is {route} here and {theirs} on {name}."),
                    format!("{same}."),
                ),
                None => MTU.ok(format!("Packets of {route} bytes reach {name} and return.")),
            },
            _ if theirs.is_some() => MTU.ok(format!("Full-size TCP packets reach {name} and return.")),
            Ok(None) => MTU.skipped(format!("{name} does not answer ICMP echo requests."), ""),
            Err(error) => MTU.skipped(format!("The path to {name} cannot be probed: {error}."), ""),
        }
    }

    fn clock(&self, (ahead_ms, uncertainty_ms): (i64, u64)) -> Finding {
        let name = &self.peer.name;
        if ahead_ms.unsigned_abs() < CLOCKS_APART_MS + uncertainty_ms {
            return CLOCK.ok(format!("The clock of {name} agrees with this one."));
        }
        let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
        CLOCK.warning(
            format!(
                "The clock of {name} is {} {side} this one.",
                words::seconds(ahead_ms.unsigned_abs())
            ),
            "Synchronize all nodes with the same time source, for example with chrony.",
        )
    }
}
