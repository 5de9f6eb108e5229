//! Accepts the connections on the Unix socket, and limits how many one caller keeps open.
//!
//! Each of root's processes has its own limit, so that a script that leaks connections cannot lock out vip-agent or the
//! operator. All processes of another user share one limit.

use std::collections::HashMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::Stream;
use tonic::transport::server::{Connected, UdsConnectInfo};

/// The most connections of one caller. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Caller {
    RootProcess(Option<i32>),
    User(u32),
}

/// Each open connection has a clone of its caller's value, so the reference count is their number plus one.
#[derive(Default)]
struct Callers(HashMap<Caller, Arc<()>>);

impl Callers {
    fn admit(&mut self, stream: UnixStream) -> Option<Connection> {
        let credentials = stream.peer_cred().ok()?;
        let caller = match credentials.uid() {
            0 => Caller::RootProcess(credentials.pid()),
            uid => Caller::User(uid),
        };
        self.0.retain(|_, counter| Arc::strong_count(counter) > 1);
        let counter = self.0.entry(caller).or_default();
        if Arc::strong_count(counter) > CONNECTIONS_MAX {
            return None;
        }
        let counter = counter.clone();
        Some(Connection {
            stream,
            _counter: counter,
        })
    }
}

pub(crate) fn connections(listener: UnixListener) -> impl Stream<Item = io::Result<Connection>> {
    futures::stream::unfold((listener, Callers::default()), |(listener, mut callers)| async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    if let Some(connection) = callers.admit(stream) {
                        return Some((Ok(connection), (listener, callers)));
                    }
                }
                Err(error) => {
                    // The likely cause is a lack of file descriptors, so an immediate retry would only waste CPU time.
                    tracing::warn!(%error, "cannot accept a connection on the Unix socket");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    })
}

pub(crate) struct Connection {
    stream: UnixStream,
    _counter: Arc<()>,
}

impl Connected for Connection {
    type ConnectInfo = UdsConnectInfo;

    fn connect_info(&self) -> UdsConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_caller_at_its_limit_is_refused_until_it_closes_a_connection() {
        let mut callers = Callers::default();
        let mut connect = || callers.admit(UnixStream::pair().unwrap().0);
        let mut open = Vec::from_iter((0..CONNECTIONS_MAX).map(|_| connect().unwrap()));
        assert!(connect().is_none());
        open.pop();
        assert!(connect().is_some());
    }
}
