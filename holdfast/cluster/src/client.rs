//! The client for this machine's daemon, over its Unix socket. Every call has a time limit.

pub mod configure;
pub mod idle;
pub(crate) mod local_files;
pub mod nodes;
pub mod outcome;
pub mod pbx;

use std::error::Error as _;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_config::{Config, Node, defaults, version};
use holdfast_health::status::procedures::user_agent;
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::operator_client::OperatorClient;
use holdfast_proto::control::{
    Classes, ClusterStatus, ClusterStatusRequest, ListClassesRequest, OrderAnswer, OrderRequest, SwitchoverRequest,
};
use holdfast_proto::route::Route;
use holdfast_proto::snapshot::RecordRequest;
use holdfast_proto::snapshot::backups_client::BackupsClient;
use holdfast_proto::snapshot::record_request::Fact;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use crate::error::{Error, Result};

/// The daemon answers a status request from memory, so a longer wait means that something hangs.
pub const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const ORDER_WITHIN: Duration = Duration::from_secs(10);
/// How long a command waits after it has stored an order. The agents learn of the order at once, but a change in a
/// node's readiness reaches the active node only with the next tick. Without the wait, a `switchover` right after
/// `clear` or `undrain` could be refused.
const TAKES_EFFECT_WITHIN: Duration = Duration::from_millis(300);
/// The time limit for one step of a switchover, which may be the graceful stop of the PBX. The agent enforces each
/// unit's own timeout.
const SWITCHOVER_STEP_WITHIN: Duration = Duration::from_secs(1200);

/// A connection to the daemon.
pub struct Daemon {
    socket: PathBuf,
    channel: Channel,
}

impl Daemon {
    pub async fn connect(socket: PathBuf) -> Result<Self> {
        Self::connect_with(socket, identify).await
    }

    /// Like `connect`, with `tune` to set the connection's HTTP/2 options.
    pub(crate) async fn connect_with(socket: PathBuf, tune: fn(Endpoint) -> Endpoint) -> Result<Self> {
        let refuse = |why: String| Error::Refused {
            socket: socket.clone(),
            why,
        };
        let path = std::path::absolute(&socket).map_err(|error| refuse(error.to_string()))?;
        let path = path
            .to_str()
            .ok_or_else(|| refuse("the socket's path is not UTF-8".to_owned()))?;
        let endpoint = Endpoint::from_shared(format!("unix://{path}")).map_err(|error| refuse(error.to_string()))?;
        let channel = match tokio::time::timeout(ANSWER_WITHIN, tune(endpoint).connect()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(no_daemon(socket, &error)),
            Err(_) => {
                return Err(Error::Silent {
                    socket,
                    after: ANSWER_WITHIN,
                });
            }
        };
        Ok(Self { socket, channel })
    }

    pub fn client(&self) -> ControlClient<Channel> {
        ControlClient::new(self.channel())
    }

    /// Returns the connection, for clients of the daemon's other gRPC services.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns the status of the whole cluster. Fails if a node that answers runs a release that is too old.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        let mut client = self.client();
        let cluster = self
            .answer(ANSWER_WITHIN, client.get_cluster_status(ClusterStatusRequest {}))
            .await?;
        let reachable = cluster.nodes.iter().filter(|node| node.reachable);
        for status in reachable.filter_map(|node| node.status.as_ref()) {
            version::check(&status.name, &status.version)?;
        }
        Ok(cluster)
    }

    /// Returns which directories have which class, such as `recordings`.
    pub async fn classes(&self, limit: Duration) -> Result<Classes> {
        self.answer(limit, self.client().list_classes(ListClassesRequest {}))
            .await
    }

    /// Stores an operator's orders, such as a stop or a drain, on a quorum. It then waits a moment for them to take
    /// effect.
    pub async fn give(&self, request: OrderRequest) -> Result<OrderAnswer> {
        let answer = self.store(request).await?;
        tokio::time::sleep(TAKES_EFFECT_WITHIN).await;
        Ok(answer)
    }

    /// Stores orders on a quorum.
    pub async fn store(&self, request: OrderRequest) -> Result<OrderAnswer> {
        self.answer(ORDER_WITHIN, OperatorClient::new(self.channel()).give(request))
            .await
    }

    /// Performs a switchover, passes each step to `show`, and returns the name of the new active node.
    pub async fn switch_over(&self, request: SwitchoverRequest, show: &dyn Fn(&str) -> Result<()>) -> Result<String> {
        // The first answer may wait for the first step.
        let mut events = self
            .answer(SWITCHOVER_STEP_WITHIN, self.client().switchover(request))
            .await?;
        loop {
            let event = self.next(SWITCHOVER_STEP_WITHIN, &mut events).await?;
            if !event.step.is_empty() {
                show(&event.step)?;
            }
            if event.done {
                return Ok(event.active);
            }
        }
    }

    /// Awaits the answer to one call, for at most `limit`.
    pub async fn answer<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = std::result::Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        self.within(limit, call).await.map(tonic::Response::into_inner)
    }

    /// Awaits the next event of a stream, for at most `limit`. The end of the stream is an error, because the caller
    /// stops reading at the last event.
    pub async fn next<T>(&self, limit: Duration, events: &mut Streaming<T>) -> Result<T> {
        let event = self.within(limit, events.message()).await?;
        event.ok_or_else(|| Error::CutShort {
            socket: self.socket.clone(),
        })
    }

    /// Like `answer`, for work on the connection that gives no `Response`, such as reading a stream.
    pub async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = std::result::Result<T, tonic::Status>>,
    ) -> Result<T> {
        let answer = tokio::time::timeout(limit, call).await.map_err(|_| Error::Silent {
            socket: self.socket.clone(),
            after: limit,
        })?;
        answer.map_err(|status| self.convert_status(&status))
    }

    fn convert_status(&self, status: &tonic::Status) -> Error {
        let socket = self.socket.clone();
        match (status.code(), status.message()) {
            // A status with a source comes from the transport, and means that the daemon went away during the call.
            (Code::Unavailable | Code::Unknown | Code::Cancelled, _) if status.source().is_some() => {
                Error::CutShort { socket }
            }
            (code, "") => Error::Refused {
                socket,
                why: code.description().to_owned(),
            },
            (_, message) => Error::Refused {
                socket,
                why: message.to_owned(),
            },
        }
    }
}

/// Asks the daemon at this socket for the status of the whole cluster.
pub async fn status(socket: &Path) -> Result<ClusterStatus> {
    Daemon::connect(socket.to_owned()).await?.cluster().await
}

/// Sends one request to the daemon at this socket from synchronous code, and waits for its answer for at most `limit`.
pub fn ask<T>(
    socket: &Path,
    limit: Duration,
    request: impl AsyncFnOnce(Channel) -> std::result::Result<tonic::Response<T>, tonic::Status>,
) -> Result<T> {
    block_on(async {
        let daemon = Daemon::connect(socket.to_owned()).await?;
        daemon.answer(limit, request(daemon.channel())).await
    })
}

/// Reports a fact about the backups, or a command for the event history, to the daemon at this socket.
pub fn record(socket: &Path, fact: Fact) -> Result<()> {
    let request = async |to| BackupsClient::new(to).record(RecordRequest { fact: Some(fact) }).await;
    ask(socket, ANSWER_WITHIN, request).map(drop)
}

/// The command of the procedure that this process is running. A process runs one at a time.
static PROCEDURE: Mutex<Option<String>> = Mutex::new(None);

/// Runs `work` on behalf of a procedure. The cluster's event history then attributes its requests to that procedure
/// instead of the operator.
pub(crate) fn on_behalf_of<T>(procedure: &str, work: impl FnOnce() -> T) -> T {
    let set = |command| std::mem::replace(&mut *PROCEDURE.lock(), command);
    let outer = set(Some(procedure.to_owned()));
    let result = work();
    set(outer);
    result
}

/// Names the running procedure, if there is one, in every request on this connection.
pub fn identify(endpoint: Endpoint) -> Endpoint {
    let procedure = PROCEDURE.lock().clone();
    let named = procedure.and_then(|command| endpoint.clone().user_agent(user_agent(&command)).ok());
    named.unwrap_or(endpoint)
}

/// Returns the route to a peer's control port, for a command that connects with this node's certificate.
pub fn route(config: &Config, peer: &Node) -> anyhow::Result<Route> {
    Ok(Route {
        tls: config.tls.client()?,
        from: config.cluster.nodes[config.this].address,
        to: peer.control(),
        name: peer.name.clone(),
    })
}

/// Explains why the connection to the socket has failed, and what the operator can do.
fn no_daemon(socket: PathBuf, error: &tonic::transport::Error) -> Error {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<io::Error>());
    let (why, advice) = match cause.map(io::Error::kind) {
        _ if crate::server::left::state(defaults::CONFIG_FILE.as_ref()).is_some() => (
            "this server has left its cluster".to_owned(),
            match crate::server::left::is_unfinished() {
                true => "`holdfast leave` is unfinished, and `journalctl -u holdfast-leave` tells why",
                false => "see \"Uninstall\" in docs/install.md",
            },
        ),
        Some(ErrorKind::NotFound) if socket == Path::new(defaults::SOCKET) && !is_set_up() => (
            "this server is not part of a cluster yet".to_owned(),
            "run `holdfast setup` on the first server, and the `holdfast join` command that it prints on the others",
        ),
        Some(ErrorKind::NotFound) => (
            "the socket does not exist".to_owned(),
            "start the daemon with `systemctl start holdfast`, or name its socket with --socket or its configuration \
             with --config",
        ),
        Some(ErrorKind::ConnectionRefused) => (
            "the socket is left over from a daemon that has exited".to_owned(),
            "find the cause with `journalctl -u holdfast`, then run `systemctl start holdfast`",
        ),
        Some(ErrorKind::PermissionDenied) => (
            "permission denied".to_owned(),
            "run this command as root; members of the group holdfast may read the status",
        ),
        _ => (
            cause.map_or_else(|| error.to_string(), ToString::to_string),
            "see `systemctl status holdfast`, or name another socket with --socket",
        ),
    };
    Error::NoDaemon { socket, why, advice }
}

/// Returns true if this server has a configuration. One that this user may not see counts as present.
fn is_set_up() -> bool {
    Path::new(defaults::CONFIG_FILE).try_exists().unwrap_or(true)
}

/// Runs async requests to the daemons from synchronous code, on a runtime of their own.
pub fn block_on<T, E: From<Error>>(work: impl Future<Output = std::result::Result<T, E>>) -> std::result::Result<T, E> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Error::Runtime)?;
    runtime.block_on(work)
}
