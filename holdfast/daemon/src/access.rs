//! Access control for the Unix socket. Root may make every call, and members of the group `holdfast` may make the
//! read-only calls.
//!
//! The socket's mode decides who can connect. The caller's credentials, which the kernel supplies, decide each call.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::Response;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::server::UdsConnectInfo;

const GROUP: &str = "holdfast";
/// The group may be created after the daemon has started.
const LOOK_FOR_GROUP_EVERY: Duration = Duration::from_secs(5);

/// The calls that change nothing and reveal no secret. Every other call, including any added later, needs root.
const READ_ONLY: &[&str] = &[
    "/holdfast.control.Control/GetNodeStatus",
    "/holdfast.control.Control/GetClusterStatus",
    "/holdfast.events.Events/Read",
    "/holdfast.snapshot.Snapshots/List",
];

/// Wraps all services of the Unix socket in a check of the caller's credentials.
pub(crate) fn guard(routes: Routes) -> Routes {
    routes.into_axum_router().layer(middleware::from_fn(authorize)).into()
}

async fn authorize(request: Request, next: Next) -> Response {
    let caller = request.extensions().get::<UdsConnectInfo>();
    let uid = caller
        .and_then(|caller| caller.peer_cred)
        .map(|credentials| credentials.uid());
    if is_allowed(uid, request.uri().path()) {
        return next.run(request).await;
    }
    Status::permission_denied(
        "this command needs root; members of the group holdfast may only read the status and the events",
    )
    .into_http()
}

fn is_allowed(uid: Option<u32>, method: &str) -> bool {
    uid == Some(0) || READ_ONLY.contains(&method)
}

/// Gives the group `holdfast` access to the socket as soon as the group exists. The group lookup may query a directory
/// server, so it runs on a blocking thread.
pub(crate) async fn admit_group(socket: PathBuf) {
    loop {
        let path = socket.clone();
        match tokio::task::spawn_blocking(move || group_id(GROUP).map(|gid| share(&path, gid))).await {
            Ok(None) => tokio::time::sleep(LOOK_FOR_GROUP_EVERY).await,
            Ok(Some(Err(error))) => return tracing::warn!(%error, "cannot open the socket to the group holdfast"),
            Ok(Some(Ok(()))) | Err(_) => return,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
fn share(socket: &Path, gid: u32) -> io::Result<()> {
    std::os::unix::fs::chown(socket, None, Some(gid))?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o660))
}

fn group_id(name: &str) -> Option<u32> {
    holdfast_system::accounts::Account::Group.id(name).ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_may_call_what_is_not_listed_as_read_only() {
        for method in READ_ONLY {
            assert!(is_allowed(Some(1000), method));
        }
        let privileged = [
            "Control/Switchover",
            "Control/GetConfiguration",
            "Agent/Follow",
            "Operator/Merge",
            "New/Call",
        ];
        for method in privileged.map(|method| format!("/holdfast.control.{method}")) {
            assert!(is_allowed(Some(0), &method));
            assert!(!is_allowed(Some(1000), &method) && !is_allowed(None, &method));
        }
    }

    #[test]
    fn a_group_is_found_by_its_name() {
        assert_eq!((group_id("root"), group_id("no such group")), (Some(0), None));
    }
}
