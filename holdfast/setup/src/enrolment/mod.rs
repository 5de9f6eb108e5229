//! How `holdfast join` gets a certificate and the configuration from a running `holdfast setup`.
//!
//! The server sends the CA's certificate in the clear, and the client compares it with the token's fingerprint. Both
//! then start TLS on that connection, and exchange one request and one answer.

mod invitation;
mod token;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::files;
use holdfast_cluster::terminal::output::note;
use holdfast_config::{Config, Node, tls};
use holdfast_proto::setup::{EnrolAnswer, EnrolRequest};
use holdfast_system::clock::Stopwatch;
use prost::Message;
use rcgen::{KeyPair, PublicKeyData as _, SubjectPublicKeyInfo};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::authority::{Authority, addresses_of};
use invitation::Invitation;
pub use token::Token;

pub const PORT: u16 = holdfast_cluster::server::ENROLMENT_PORT;
/// The name in the server's certificate. No node has this name, so only the holder of the CA's key can answer as the
/// server.
const SERVER_NAME: &str = "setup.holdfast.invalid";
const EXCHANGE_WITHIN: Duration = Duration::from_secs(5);
const MESSAGE_BYTES_MAX: u32 = 4 << 20;

/// The server in `holdfast setup`. Its invitations exist only in memory, so all tokens become invalid when the process
/// ends.
pub struct Server<'a> {
    config: &'a Config,
    authority: Authority,
    listener: TcpListener,
    tls: TlsAcceptor,
    invitations: Vec<(Node, Invitation)>,
    opened: Stopwatch,
}

impl<'a> Server<'a> {
    pub async fn open(config: &'a Config, authority: Authority) -> Result<Self> {
        let address = SocketAddr::new(config.cluster.nodes[config.this].address, PORT);
        let listener = TcpListener::bind(address).await;
        let listener = listener
            .with_context(|| format!("cannot listen on {address}; check that no other `holdfast setup` runs"))?;
        let own = authority.certify(SERVER_NAME, &[])?;
        let tls = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(
                tls::certificates(&own.certificate)?,
                PrivateKeyDer::from_pem_slice(own.key.as_bytes())?,
            )?;
        Ok(Self {
            config,
            authority,
            listener,
            tls: Arc::new(tls).into(),
            invitations: Vec::new(),
            opened: Stopwatch::start(),
        })
    }

    /// Returns a token with which this node can join. Its `lifetime` counts from `open`.
    pub fn invite(&mut self, node: &Node, lifetime: Duration) -> Token {
        let secret: [u8; 16] = rand::random();
        self.invitations
            .push((node.clone(), Invitation::new(&secret, lifetime)));
        Token {
            secret,
            fingerprint: token::fingerprint(&self.authority.own().certificate),
            server: self.config.cluster.nodes[self.config.this].address,
            node: node.address,
        }
    }

    /// Answers one connection at a time, until the future is dropped. A connection from an address without an
    /// invitation is closed unread.
    pub async fn serve(mut self) -> Result<()> {
        loop {
            let (stream, from) = self.listener.accept().await.context("accepting a connection")?;
            let Some(index) = self.invitations.iter().position(|(node, _)| node.address == from.ip()) else {
                continue;
            };
            let outcome = timeout(EXCHANGE_WITHIN, self.answer(stream, index)).await;
            let name = &self.invitations[index].0.name;
            note(&match outcome.unwrap_or_else(|late| Err(late.into())) {
                Ok(()) => format!("{name} has its certificate."),
                Err(error) => format!("A request from {name} failed: {error:#}."),
            });
        }
    }

    async fn answer(&mut self, mut stream: TcpStream, index: usize) -> Result<()> {
        send(&mut stream, &self.authority.own().certificate).await?;
        let mut stream = self.tls.accept(stream).await?;
        let request: EnrolRequest = receive(&mut stream).await?;
        let key = SubjectPublicKeyInfo::from_der(&request.public_key)?;
        let (node, invitation) = &mut self.invitations[index];
        let verdict = invitation.redeem(self.opened.elapsed(), &request.secret, &request.public_key);
        let answer = match verdict {
            Ok(()) => EnrolAnswer {
                refusal: String::new(),
                node: node.name.clone(),
                certificate: self
                    .authority
                    .sign(&node.name, &addresses_of(self.config, &node.name), &key)?,
                configuration: Some(files::configuration(&self.config.file)?),
            },
            Err(refusal) => EnrolAnswer {
                refusal: refusal.to_string(),
                ..EnrolAnswer::default()
            },
        };
        send(&mut stream, &answer).await?;
        Ok(verdict?)
    }
}

/// Returns a private key in PEM form.
pub(crate) fn new_key() -> Result<String> {
    Ok(KeyPair::generate()?.serialize_pem())
}

/// Asks the server to certify the public half of `key`. Returns the CA's certificate and the server's answer.
pub(crate) async fn enrol(token: &Token, key: &str) -> Result<(String, EnrolAnswer)> {
    let server = SocketAddr::new(token.server, PORT);
    let request = EnrolRequest {
        secret: token.secret.to_vec(),
        public_key: KeyPair::from_pem(key)?.subject_public_key_info(),
    };
    let exchange = async {
        let mut stream = holdfast_proto::route::tcp(token.node, server).await?;
        // The CA's certificate arrives unprotected. It is trusted only if it has the fingerprint in the token.
        let ca: String = receive(&mut stream).await?;
        ensure!(token.pins(&ca), "it has another CA than the token names");
        let connector = TlsConnector::from(Arc::new(tls::client(&ca, None)?));
        let mut stream = connector.connect(SERVER_NAME.try_into()?, stream).await?;
        send(&mut stream, &request).await?;
        Ok((ca, receive::<EnrolAnswer>(&mut stream).await?))
    };
    // The limit is longer than the server's own, because the server may answer the other node first.
    let outcome = timeout(3 * EXCHANGE_WITHIN, exchange)
        .await
        .unwrap_or_else(|late| Err(late.into()));
    let (ca, answer) = outcome.map_err(|error| anyhow::anyhow!(
        "cannot join through {server}: {error:#}. If `holdfast setup` has ended there, the token has expired, so run it \
             again. Otherwise a firewall blocks TCP port {PORT}; `holdfast node prepare` there offers to open it"))?;
    ensure!(answer.refusal.is_empty(), "{}", answer.refusal);
    Ok((ca, answer))
}

/// Sends a message, preceded by its length.
async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Message) -> Result<()> {
    stream.write_u32(message.encoded_len().try_into()?).await?;
    stream.write_all(&message.encode_to_vec()).await?;
    Ok(stream.flush().await?)
}

async fn receive<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> Result<M> {
    let length = stream.read_u32().await?;
    ensure!(length <= MESSAGE_BYTES_MAX, "another program uses that port");
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes).await?;
    Ok(M::decode(&bytes[..])?)
}
