//! Guards the control port against retired keys, and notes the key of each peer that calls.
//! `holdfast_replicator::register::keys` has the rules.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use holdfast_replicator::runtime::net::tls::node_name;
use holdfast_replicator::runtime::net::{key_fingerprint, retirement};
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::server::{TcpConnectInfo, TlsConnectInfo};

use crate::node::invitation;
use crate::node::live::Live;

/// Wraps all services of the control port in a check of the caller's key.
pub fn guard(routes: Routes, live: Arc<Live>) -> Routes {
    let layer = middleware::from_fn_with_state(live, authorize);
    routes.into_axum_router().layer(layer).into()
}

async fn authorize(State(live): State<Arc<Live>>, request: Request, next: Next) -> Response {
    match check(&live, &request) {
        Ok(()) => next.run(request).await,
        Err(why) => Status::permission_denied(why).into_http(),
    }
}

fn check(live: &Live, request: &Request) -> Result<(), String> {
    let connection = request.extensions().get::<TlsConnectInfo<TcpConnectInfo>>();
    let certificates = connection.and_then(TlsConnectInfo::peer_certs).unwrap_or_default();
    let certificate = certificates.first().ok_or("this port needs a certificate")?;
    let (name, current) = (node_name(certificate).unwrap_or_default(), live.current());
    if current.tls.retired.contains(certificate) {
        return Err(retirement(&name));
    }
    if invitation::invited_node(&name).is_some() && request.uri().path() != invitation::REDEEM {
        return Err(
            "this token needs a newer release of `holdfast join`; upgrade the package on the new machine".into(),
        );
    }
    let from = connection.and_then(|info| info.get_ref().remote_addr());
    let is_member = |node: &holdfast_config::Node| from.is_some_and(|from| from.ip().to_canonical() == node.address);
    if current.node(&name).is_some_and(is_member)
        && let Some(key) = key_fingerprint(certificate)
    {
        live.note_caller(name, key);
    }
    Ok(())
}
