//! Records the operator's commands. Every request on the local socket passes through here.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use holdfast_proto::configure::ApplyRequest;
use holdfast_proto::control::change_request::Change;
use holdfast_proto::control::{ChangeRequest, CheckRequest, OrderRequest, SwitchoverRequest};
use holdfast_proto::failover::DrillRequest;
use holdfast_proto::recovery::ConfirmRequest;
use holdfast_proto::snapshot::{CreateRequest, DeleteRequest, RecordRequest, record_request::Fact};
use holdfast_replicator::runtime::clock::unix_ms;
use prost::Message as _;
use tonic::service::Routes;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Code, Status};

use crate::events::{Draft, kind};
use crate::monitor::Monitor;
use holdfast_logging::escape;
use holdfast_status::Severity;
use holdfast_status::orders;

/// This is gRPC's own limit.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// A gRPC message follows a compression flag and its length.
const FRAME_HEADER_BYTES: usize = 5;
/// A directory service that hangs must not delay a switchover.
const LOOKUP_WITHIN: Duration = Duration::from_millis(300);

/// Turns a request into the command that sends it. `None` means that the request changes nothing.
type Describe = fn(&[u8]) -> Option<String>;

fn describer(path: &str) -> Option<Describe> {
    Some(match path {
        "/holdfast.control.Control/Switchover" => |bytes| {
            let SwitchoverRequest { to, force } = SwitchoverRequest::decode(bytes).ok()?;
            let (option, force) = (
                if to.is_empty() { "" } else { " --to " },
                if force { " --force" } else { "" },
            );
            Some(format!("switchover{option}{to}{force}"))
        },
        "/holdfast.control.Control/Check" => |bytes| {
            CheckRequest::decode(bytes)
                .ok()?
                .repair
                .then(|| "check --repair".into())
        },
        "/holdfast.failover.Drill/Run" => |bytes| (!DrillRequest::decode(bytes).ok()?.dry_run).then(|| "drill".into()),
        "/holdfast.recovery.Founding/Confirm" => {
            |bytes| (!ConfirmRequest::decode(bytes).ok()?.dry_run).then(|| "recover --empty".into())
        }
        "/holdfast.control.Control/Scrub" => |_| Some("scrub".into()),
        "/holdfast.control.Operator/Give" => |bytes| Some(order(&OrderRequest::decode(bytes).ok()?)),
        "/holdfast.control.Places/Change" => |bytes| node_change(&ChangeRequest::decode(bytes).ok()?),
        "/holdfast.configure.Coordinator/Apply" => |bytes| {
            let request = ApplyRequest::decode(bytes).ok()?;
            let force = if request.force { " --force" } else { "" };
            (!request.dry_run).then(|| format!("config apply{force}"))
        },
        "/holdfast.snapshot.Snapshots/Create" => |bytes| {
            let request = CreateRequest::decode(bytes).ok()?;
            Some(match (request.temporary, request.name.as_str()) {
                (true, "") => "snapshot run".into(),
                (true, name) => format!("snapshot run --name {name}"),
                (false, name) => format!("snapshot create {name}").trim_end().into(),
            })
        },
        "/holdfast.snapshot.Backups/Record" => |bytes| match RecordRequest::decode(bytes).ok()?.fact? {
            Fact::MaxAgeS(0) => Some("backup expect never".into()),
            Fact::MaxAgeS(seconds) => Some(format!("backup expect {seconds}s")),
            _ => None,
        },
        "/holdfast.snapshot.Snapshots/Delete" => |bytes| {
            let request = DeleteRequest::decode(bytes).ok()?;
            (request.id == 0).then(|| format!("snapshot delete {}", request.name))
        },
        _ => return None,
    })
}

fn order(request: &OrderRequest) -> String {
    if request.set.contains_key(orders::RESTART) {
        return "pbx restart".into();
    }
    let describe = |(key, on): (&String, &bool)| match (key.as_str(), key.strip_prefix(orders::DRAIN_PREFIX), on) {
        (_, Some(node), true) => format!("node drain {node}"),
        (_, Some(node), false) => format!("node undrain {node}"),
        (orders::STOP, _, true) => "pbx stop".into(),
        (orders::STOP, _, false) => "pbx start".into(),
        (orders::MAINTENANCE, _, true) => "maintenance on".into(),
        (orders::MAINTENANCE, _, false) => "maintenance off".into(),
        _ => key
            .strip_prefix(orders::RESTART_PREFIX)
            .map_or_else(|| key.clone(), |part| format!("pbx restart {part}")),
    };
    request.set.iter().map(describe).collect::<Vec<_>>().join(", ")
}

fn node_change(request: &ChangeRequest) -> Option<String> {
    let verb = match request.change() {
        Change::Move => "move",
        Change::Replace => "replace",
        Change::Remove => "remove",
        Change::Unspecified => return None,
    };
    let member = request.member.as_ref()?;
    Some(match member.address.as_str() {
        "" => format!("node {verb} {}", member.name),
        address => format!("node {verb} {} --addr {address}", member.name),
    })
}

/// Records each command that reaches these services.
pub fn recorded(routes: Routes, monitor: &Arc<Monitor>) -> Routes {
    let layer = from_fn_with_state(monitor.clone(), record);
    routes.into_axum_router().layer(layer).into()
}

async fn record(State(monitor): State<Arc<Monitor>>, request: Request, next: Next) -> Response {
    let Some(describe) = describer(request.uri().path()) else {
        return next.run(request).await;
    };
    let began_unix_ms = unix_ms();
    let (head, body) = request.into_parts();
    let Ok(bytes) = axum::body::to_bytes(body, REQUEST_BYTES_MAX).await else {
        return Status::invalid_argument("the request is incomplete or too long").into_http();
    };
    let command = bytes.get(FRAME_HEADER_BYTES..).and_then(describe);
    let peer = head.extensions.get::<UdsConnectInfo>().and_then(|info| info.peer_cred);
    let request = Request::from_parts(head, Body::from(bytes));
    let (Some(command), Some(peer)) = (command, peer) else {
        return next.run(request).await;
    };
    let mut pending = Pending {
        caller: Caller::identify(peer.uid(), peer.pid()).await,
        monitor,
        command: format!("holdfast {}", escape::printable(&command)),
        began_unix_ms,
        error: None,
    };
    let response = next.run(request).await;
    let status = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    pending.error = status.map(|status| escape::printable(status.message()));
    response
}

/// Records the command when it is dropped, so a caller that disconnects early is recorded too.
struct Pending {
    monitor: Arc<Monitor>,
    caller: Caller,
    command: String,
    began_unix_ms: u64,
    error: Option<String>,
}

impl Drop for Pending {
    fn drop(&mut self) {
        let Caller { uid, account, user } = &self.caller;
        let (node, command) = (&self.monitor.node, &self.command);
        let mut message = match user == account {
            true => format!("{user} ran `{command}` on {node}"),
            false => format!("{user} (as {account}) ran `{command}` on {node}"),
        };
        if let Some(error) = &self.error {
            message = format!("{message}, which failed: {error}");
        }
        tracing::info!("{message}");
        let draft = Draft::new(kind::COMMAND, Severity::Info, message)
            .at(self.began_unix_ms)
            .with("command", command.as_str())
            .with("user", user.as_str())
            .with("uid", *uid)
            .with("error", self.error.take());
        self.monitor.record(draft);
        self.monitor.sample_now();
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
    let user = nix::unistd::User::from_uid(uid.into()).ok().flatten();
    user.map_or_else(|| format!("uid {uid}"), |user| escape::printable(&user.name))
}
