//! Records the operator's commands in the event history. This is a middleware through which every gRPC request passes.
//!
//! A command is recorded when the daemon has answered or refused it. If the answer is a stream, a second event records
//! a later failure, or the result that the service reports through [`Outcome`].

mod requests;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use holdfast_health::catalog::Severity;
use holdfast_health::status::procedures::procedure_in;
use holdfast_system::clock::unix_ms;
use holdfast_system::escape;
use http_body_util::BodyExt as _;
use tonic::service::Routes;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo, UdsConnectInfo};
use tonic::{Code, Status};

use crate::events::{Draft, kind};
use crate::monitor::Monitor;
use requests::{Effect, effect, reported_event};

/// The largest request that is read here. It equals gRPC's own limit.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// A gRPC message follows a compression flag and its length.
const FRAME_HEADER_BYTES: usize = 5;
/// The time limit for finding the caller's name. A directory service that hangs must not delay a switchover.
const LOOKUP_WITHIN: Duration = Duration::from_millis(300);

/// Records each command that reaches these services.
pub fn recorded(routes: Routes, monitor: &Arc<Monitor>) -> Routes {
    let layer = from_fn_with_state(monitor.clone(), record);
    routes.into_axum_router().layer(layer).into()
}

async fn record(State(monitor): State<Arc<Monitor>>, request: Request, next: Next) -> Response {
    // Only a request on the Unix socket has the credentials of a local process.
    let local = request
        .extensions()
        .get::<UdsConnectInfo>()
        .and_then(|info| info.peer_cred);
    let describe = match effect(request.uri().path()) {
        Some(Effect::Command(describe)) if local.is_some() => describe,
        Some(Effect::CommandOfAnyNode(describe)) => describe,
        _ => return next.run(request).await,
    };
    let began_unix_ms = unix_ms();
    // Describing the request consumes its body, so the request is then rebuilt for the service.
    let (head, body) = request.into_parts();
    let Ok(bytes) = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await else {
        return Status::invalid_argument("the request is incomplete or too long").into_http();
    };
    let message = bytes.get(FRAME_HEADER_BYTES..);
    if let Some(event) = message.and_then(|message| reported_event(head.uri.path(), message)) {
        monitor.record(event);
    }
    let described = message.and_then(describe);
    let mut request = Request::from_parts(head, Body::from(bytes));
    let Some(described) = described else {
        return next.run(request).await;
    };
    let remote = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
    let remote = remote.and_then(|info| info.get_ref().remote_addr());
    let procedure = request
        .headers()
        .get(USER_AGENT)
        .and_then(|agent| procedure_in(agent.to_str().ok()?));
    let command = Arc::new(Command {
        procedure: procedure
            .filter(|procedure| *procedure != described.command)
            .map(str::to_owned),
        caller: match local {
            Some(peer) => Caller::identify(peer.uid(), peer.pid()).await,
            None => Caller::on_peer(remote.map(|address| address.ip().to_canonical())),
        },
        monitor,
        text: format!("holdfast {}", escape::printable(&described.command)),
        has_outcome: AtomicBool::new(false),
    });
    let mut pending = Pending {
        command: Arc::clone(&command),
        verb: described.verb,
        began_unix_ms,
        error: described.error.map(|error| escape::printable(&error)),
    };
    let outcome = Outcome(command);
    request.extensions_mut().insert(outcome.clone());
    let response = next.run(request).await;
    pending.error = failure(response.headers()).or(pending.error.take());
    // A stream that fails after its headers were sent has the error in its trailers.
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(error) = frame.trailers_ref().and_then(failure) {
                outcome.report(Err(&error));
            }
            frame
        }))
    })
}

/// Returns the message of the gRPC error in these headers or trailers, if they have one.
fn failure(headers: &HeaderMap) -> Option<String> {
    let status = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    status.map(|status| escape::printable(status.message()))
}

/// What all events of one command have in common.
struct Command {
    monitor: Arc<Monitor>,
    caller: Caller,
    /// The procedure of which the command is a step.
    procedure: Option<String>,
    text: String,
    /// True once `Outcome::report` has been called.
    has_outcome: AtomicBool,
}

impl Command {
    fn record(&self, message: &str, at_unix_ms: u64, error: Option<String>, result: Option<&str>) {
        let Caller { uid, account, user } = &self.caller;
        let message = match &self.procedure {
            Some(procedure) => format!("`holdfast {procedure}` (as {user}) {message}"),
            None if user == account => format!("{user} {message}"),
            None => format!("{user} (as {account}) {message}"),
        };
        tracing::info!("{message}");
        let mut draft = Draft::new(kind::COMMAND, Severity::Info, message)
            .at(at_unix_ms)
            .with("command", self.text.as_str())
            .with("user", user.as_str())
            .with("uid", *uid)
            .with("procedure", self.procedure.clone())
            .with("error", error);
        if let Some(result) = result {
            draft = draft.with("result", result);
        }
        self.monitor.record(draft);
        self.monitor.sample_now();
    }
}

/// Records the command when it is dropped, so a caller that disconnects early is recorded too.
struct Pending {
    command: Arc<Command>,
    verb: &'static str,
    began_unix_ms: u64,
    error: Option<String>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut message = format!("{} `{}` on {}", self.verb, self.command.text, self.command.monitor.node);
        if let Some(error) = &self.error {
            message = format!("{message}, which failed: {error}");
        }
        self.command
            .record(&message, self.began_unix_ms, self.error.take(), None);
    }
}

/// Records how a command with a stream of answers has ended. The service finds it among the extensions of each request
/// that is recorded.
#[derive(Clone)]
pub struct Outcome(Arc<Command>);

impl Outcome {
    /// Records the result or the error, even if the caller has disconnected. Only the first report counts.
    pub fn report(&self, outcome: Result<&str, &str>) {
        let command = &self.0;
        if command.has_outcome.swap(true, Ordering::Relaxed) {
            return;
        }
        let (Ok(text) | Err(text)) = outcome;
        let text = escape::printable(text);
        let verb = if outcome.is_ok() { "finished" } else { "did not finish" };
        let message = format!("{verb} `{}` on {}: {text}", command.text, command.monitor.node);
        command.record(&message, unix_ms(), outcome.is_err().then(|| text.clone()), Some(&text));
    }
}

struct Caller {
    uid: u32,
    /// The name of `uid`.
    account: String,
    /// The person behind the account: the user of `sudo`, or else of the login session.
    user: String,
}

impl Caller {
    /// Describes a caller that connected from another node. It must be root, because only root can read a node's key.
    fn on_peer(address: Option<IpAddr>) -> Self {
        let user = address.map_or("root on a peer".to_owned(), |address| format!("root at {address}"));
        let account = user.clone();
        Self { uid: 0, account, user }
    }

    /// Looks up the names for a local process. If that takes too long, the caller is named by its uid.
    async fn identify(uid: u32, pid: Option<i32>) -> Self {
        let lookup = tokio::task::spawn_blocking(move || {
            let account = user_name(uid);
            // Only root's environment is trusted, because any user can set SUDO_USER.
            let sudo = pid.filter(|_| uid == 0).and_then(sudo_user);
            let user = sudo.or_else(|| login_uid(pid?).map(user_name));
            (user.unwrap_or_else(|| account.clone()), account)
        });
        let found = tokio::time::timeout(LOOKUP_WITHIN, lookup).await;
        let unnamed = if uid == 0 { "root".into() } else { format!("uid {uid}") };
        let (user, account) = found.ok().and_then(Result::ok).unwrap_or((unnamed.clone(), unnamed));
        Self { uid, account, user }
    }
}

fn sudo_user(pid: i32) -> Option<String> {
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let mut variables = environment.split(|byte| *byte == 0);
    let name = variables.find_map(|variable| variable.strip_prefix(b"SUDO_USER="))?;
    (!name.is_empty() && name != b"root").then(|| escape::escape(name))
}

fn login_uid(pid: i32) -> Option<u32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?;
    text.trim().parse().ok().filter(|uid| *uid != u32::MAX)
}

fn user_name(uid: u32) -> String {
    let user = holdfast_system::accounts::Account::User.name(uid).ok().flatten();
    user.map_or_else(|| format!("uid {uid}"), |user| escape::printable(&user))
}
