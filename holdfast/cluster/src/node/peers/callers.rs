//! Identifies the caller of a request on the control port.

use holdfast_replicator::runtime::net::tls::node_name;
use tonic::{Request, Status};

use crate::node::live::Live;
use crate::node::local::LocalNode;

/// Checks that the caller may make a request. A caller on the Unix socket passes, because the module `access` has
/// already checked its credentials. A peer passes only if it connects from its configured address, because a machine
/// that was removed or has moved still has a certificate with the node's name.
///
/// Status requests skip this check, or a node would never learn of a change of the membership.
pub fn admit<T>(live: &Live, request: &Request<T>) -> Result<(), Status> {
    let Some(certificates) = request.peer_certs() else {
        return Ok(());
    };
    let name = certificates.first().and_then(node_name).unwrap_or_default();
    let current = live.current();
    let refuse = |why: String| Err(Status::permission_denied(why));
    let Some(node) = current.node(&name) else {
        return refuse(format!("{name:?} is not a node of this cluster"));
    };
    let from = request.remote_addr().map(|from| from.ip().to_canonical());
    match from {
        _ if node.removed => refuse(format!("{name} was removed from the cluster")),
        Some(from) if from == node.address => Ok(()),
        Some(from) => refuse(format!(
            "{name} is at {} in the configuration of {}, but this request comes from {from}",
            node.address,
            current.own().name
        )),
        None => refuse(format!("the address from which {name} connects is unknown")),
    }
}

/// Refuses a request that has not come through the Unix socket.
pub fn refuse_peer<T>(request: &Request<T>) -> Result<(), Status> {
    let why = "operator commands are accepted only on a node's local socket";
    match request.peer_certs() {
        Some(_) => Err(Status::permission_denied(why)),
        None => Ok(()),
    }
}

/// Returns the Raft id of the calling peer, which is identified by its certificate and must pass `admit`. If `named` is
/// set, it must be the name in the certificate.
pub fn calling_peer_id<T>(local: &LocalNode, request: &Request<T>, named: Option<&str>) -> Result<u64, Status> {
    admit(&local.live, request)?;
    let certificates = request.peer_certs();
    let name = certificates.as_ref().and_then(|all| all.first()).and_then(node_name);
    let found = name.as_ref().and_then(|name| local.id_of(name));
    let found = found.filter(|id| *id != local.id()).map(|id| id.0);
    if named.is_some_and(|named| Some(named) != name.as_deref()) {
        return Err(Status::permission_denied(
            "the request names another node than its certificate",
        ));
    }
    found.ok_or_else(|| Status::permission_denied("this request needs the certificate of a peer"))
}
