//! Bounds what clients can cost: the number of connections, their buffers and lifetimes, and the rate of requests.

use std::collections::BTreeMap;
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
/// Connections that have sent something, and requests, are each served at this interval, in the order of their arrival.
const PACE: Duration = Duration::from_millis(4);
/// The time limit for the first byte, for the TLS handshake, and for the wait for each request's header.
const HEADER_WITHIN: Duration = Duration::from_secs(10);
/// A connection is shut down gracefully after this time. Its last response may take `LAST_RESPONSE_WITHIN` more.
const LIFETIME: Duration = Duration::from_secs(300);
const LAST_RESPONSE_WITHIN: Duration = Duration::from_secs(30);

/// A queue whose members go on one at a time, at a fixed interval.
#[derive(Clone)]
struct Turns(Arc<Mutex<Interval>>);

impl Turns {
    fn every(interval: Duration) -> Self {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self(Arc::new(Mutex::new(ticks)))
    }

    async fn wait(&self) {
        self.0.lock().await.tick().await;
    }
}

async fn rate_limit(State(turns): State<Turns>, request: Request, next: Next) -> Response {
    turns.wait().await;
    next.run(request).await
}

/// Accepts and serves connections until the future is dropped, which closes all of them.
pub(super) async fn serve(listener: TcpListener, site: Site) {
    let router = routes::router(&site).layer(from_fn_with_state(Turns::every(PACE), rate_limit));
    let tls = move || site.credentials.borrow().tls.clone().map(TlsAcceptor::from);
    accept(listener, router, tls, Turns::every(PACE)).await;
}

/// Accepts without a pause, because the kernel's queue is the same for all clients. A connection waits for its turn only
/// here, where those of the busiest address are closed to make room.
async fn accept(listener: TcpListener, router: Router, tls: impl Fn() -> Option<TlsAcceptor>, turns: Turns) {
    let mut tasks = JoinSet::new();
    let mut open: Vec<(IpAddr, AbortHandle)> = Vec::new();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            // An error such as a lack of descriptors would recur at once.
            tokio::time::sleep(PACE).await;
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
        let task = tasks.spawn(serve_stream(stream, tls(), router.clone(), turns.clone()));
        open.push((from.ip(), task));
        // Let the other connections run during a flood, and let the aborted one release its descriptor.
        tokio::task::yield_now().await;
    }
}

/// Chooses the connection to close: the oldest one of the client address that has the most. `addresses` has one element
/// for each open connection, oldest first, and the result is an index into it.
fn connection_to_close(addresses: &[IpAddr]) -> usize {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for address in addresses {
        *counts.entry(*address).or_default() += 1;
    }
    let most = counts.values().max();
    let oldest = addresses.iter().position(|address| counts.get(address) == most);
    oldest.unwrap_or(0)
}

async fn serve_stream(stream: TcpStream, tls: Option<TlsAcceptor>, router: Router, turns: Turns) {
    // An idle connection takes no turn, so it delays nobody.
    if !matches!(timeout(HEADER_WITHIN, stream.peek(&mut [0])).await, Ok(Ok(1))) {
        return;
    }
    turns.wait().await;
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn idle_connections_leave_the_turn_to_a_health_check() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let router = Router::new().route("/active", axum::routing::get(async || "active"));
        // Only the first turn comes while the test runs.
        let turns = Turns::every(Duration::from_secs(24 * 3600));
        let server = tokio::spawn(accept(listener, router, || None, turns));
        let check = async {
            let mut idle = Vec::new();
            for _ in 0..3 * CONNECTIONS_MAX {
                idle.push(TcpStream::connect(address).await.unwrap());
            }
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /active HTTP/1.0\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            answer
        };
        let answer = timeout(Duration::from_secs(120), check).await.unwrap();
        assert!(answer.ends_with("\r\n\r\nactive"), "{answer}");
        server.abort();
    }

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        let [balancer, flood] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(connection_to_close(&[balancer, flood, flood, balancer, flood]), 1);
    }
}
