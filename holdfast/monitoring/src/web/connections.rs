//! Bounds what clients can cost: the number of connections, their buffers and lifetimes, and the rate of requests.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Interval, MissedTickBehavior, timeout};
use tokio_rustls::TlsAcceptor;

use super::{Site, routes};

const CONNECTIONS_MAX: usize = 64;
const BUFFER_BYTES: usize = 32 << 10;
/// Connections and requests are each admitted at this interval, in the order of their arrival.
const PACE: Duration = Duration::from_millis(4);
/// The time limit for the TLS handshake, and for the wait for each request's header.
const HEADER_WITHIN: Duration = Duration::from_secs(10);
/// A connection is shut down gracefully after this time. Its last response may take `LAST_RESPONSE_WITHIN` more.
const LIFETIME: Duration = Duration::from_secs(300);
const LAST_RESPONSE_WITHIN: Duration = Duration::from_secs(30);

fn pace() -> Interval {
    let mut ticks = tokio::time::interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Delays each request until the next tick of an interval that all connections share.
async fn rate_limit(State(turns): State<Arc<Mutex<Interval>>>, request: Request, next: Next) -> Response {
    turns.lock().await.tick().await;
    next.run(request).await
}

/// Accepts and serves connections until the future is dropped, which closes all of them.
pub(super) async fn serve(listener: TcpListener, site: Site) {
    let router = routes::router(&site).layer(from_fn_with_state(Arc::new(Mutex::new(pace())), rate_limit));
    let mut turns = pace();
    let mut tasks = JoinSet::new();
    let mut open: Vec<(IpAddr, AbortHandle)> = Vec::new();
    loop {
        turns.tick().await;
        let Ok((stream, from)) = listener.accept().await else {
            continue;
        };
        while tasks.try_join_next().is_some() {}
        open.retain(|(_, task)| !task.is_finished());
        // At the limit, close an old connection. Refusing the new one would let stalled clients lock out the load
        // balancer.
        if open.len() >= CONNECTIONS_MAX {
            let addresses: Vec<IpAddr> = open.iter().map(|(address, _)| *address).collect();
            open.remove(connection_to_close(&addresses)).1.abort();
        }
        let tls = site.credentials.borrow().tls.clone().map(TlsAcceptor::from);
        open.push((from.ip(), tasks.spawn(serve_stream(stream, tls, router.clone()))));
    }
}

/// Chooses the connection to close: the oldest one of the client address that has the most. `addresses` has one element
/// for each open connection, oldest first, and the result is an index into it.
fn connection_to_close(addresses: &[IpAddr]) -> usize {
    let count = |address: IpAddr| addresses.iter().filter(|other| **other == address).count();
    let indexes = 0..addresses.len();
    indexes.rev().max_by_key(|index| count(addresses[*index])).unwrap_or(0)
}

async fn serve_stream(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router) {
    let _ = stream.set_nodelay(true);
    match tls {
        None => serve_requests(stream, router).await,
        Some(tls) => {
            if let Ok(Ok(stream)) = timeout(HEADER_WITHIN, tls.accept(stream)).await {
                serve_requests(stream, router).await;
            }
        }
    }
}

/// Serves the requests of one connection. A client's errors are not logged, because a flood of them would displace the
/// daemon's own log lines.
async fn serve_requests(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, router: Router) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_WITHIN)
        .half_close(true)
        .max_buf_size(BUFFER_BYTES)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    tokio::pin!(connection);
    if timeout(LIFETIME, &mut connection).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(LAST_RESPONSE_WITHIN, connection).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        let [balancer, flood] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(connection_to_close(&[balancer, flood, flood, balancer, flood]), 1);
    }
}
