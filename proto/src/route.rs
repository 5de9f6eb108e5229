//! Opens gRPC channels to a node's control port. tonic's own TLS cannot take the cluster's certificate verifier.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::client::Resumption;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// The TCP handshake and the TLS handshake each have this long. One that hangs would hold up every later request.
const HANDSHAKE_WITHIN: Duration = Duration::from_millis(1500);

/// The way from one node to another.
#[derive(Clone)]
pub struct Route {
    pub tls: ClientConfig,
    /// The caller's static address. A node refuses requests from any other.
    pub from: IpAddr,
    pub to: SocketAddr,
    /// The name that the peer's certificate must have.
    pub name: String,
}

impl Route {
    pub async fn connect(self) -> Result<Channel, tonic::transport::Error> {
        endpoint()
            .connect_with_connector(service_fn(move |_| self.clone().open()))
            .await
    }

    /// Returns a channel that connects when it is used. `tune` sets its HTTP/2 options.
    pub fn connect_lazy(self, tune: impl FnOnce(Endpoint) -> Endpoint) -> Channel {
        tune(endpoint()).connect_with_connector_lazy(service_fn(move |_| self.clone().open()))
    }

    async fn open(mut self) -> io::Result<TokioIo<TlsStream<TcpStream>>> {
        self.tls.alpn_protocols = vec![b"h2".to_vec()];
        self.tls.resumption = Resumption::disabled();
        let name = self.name.try_into().map_err(io::Error::other)?;
        let handshake = TlsConnector::from(Arc::new(self.tls)).connect(name, tcp(self.from, self.to).await?);
        tokio::time::timeout(HANDSHAKE_WITHIN, handshake)
            .await?
            .map(TokioIo::new)
    }
}

/// Opens a TCP connection from one of this machine's addresses.
pub async fn tcp(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if from.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.bind(SocketAddr::new(from, 0))?;
    socket.set_nodelay(true)?;
    tokio::time::timeout(HANDSHAKE_WITHIN, socket.connect(to)).await?
}

/// The name is never resolved. With `https`, tonic would add a second layer of TLS.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://holdfast")
}
