//! The SIP probe. It sends an OPTIONS request (RFC 3261, section 11), or a CANCEL for an unknown transaction (section
//! 9.2). A server cannot challenge a CANCEL, so it never counts one as a failed login.
//!
//! Any final response except 503 shows that the server works: a PBX may well answer an unknown sender with 403 or 404.
//! The certificate of a TLS server is not verified, because the probe sends no secret and asks only whether the server
//! is alive.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_config::tls::provider;
use holdfast_config::{SipTarget, SipTransport};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio_rustls::TlsConnector;

use crate::clock;
use crate::error::{Error, Result};

/// The first and the longest interval between retransmissions over UDP.
const T1: Duration = Duration::from_millis(500);
const T2: Duration = Duration::from_secs(4);
const MESSAGE_BYTES_MAX: usize = 65_536;
const SERVICE_UNAVAILABLE: u16 = 503;

/// The address from which an answer over UDP must come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerFrom {
    /// The address that was asked, as a phone expects it.
    Target,
    /// Any address. Without the agent's routes, a PBX that is bound to `0.0.0.0` answers from the first address of its
    /// interface, even if it was asked at another one.
    Anywhere,
}

pub(super) fn describe(target: &SipTarget) -> String {
    format!(
        "SIP {} to {} over {}",
        method(target),
        authority(target),
        transport(target)
    )
}

/// Sends the request and waits for its final response. The caller must set a deadline.
pub(super) async fn options(target: &SipTarget, from: AnswerFrom) -> Result<()> {
    let answer = match target.transport {
        SipTransport::Udp => over_udp(target, from).await,
        SipTransport::Tcp | SipTransport::Tls => over_tcp(target).await,
    };
    let doing = describe(target);
    match answer {
        Ok(SERVICE_UNAVAILABLE) => Err(Error::Busy { doing }),
        Ok(_) => Ok(()),
        Err(source) => Err(Error::Io { doing, source }),
    }
}

async fn over_udp(target: &SipTarget, from: AnswerFrom) -> io::Result<u16> {
    let mut answer = Err(io::Error::other("the host has no address"));
    // "localhost" has two addresses, and the server may listen on only one.
    for address in lookup_host((target.host.as_str(), target.port)).await? {
        answer = exchange_datagrams(target, address, from).await;
        if answer.is_ok() {
            break;
        }
    }
    answer
}

/// Repeats the request until a final response arrives, and returns its status code.
async fn exchange_datagrams(target: &SipTarget, address: SocketAddr, from: AnswerFrom) -> io::Result<u16> {
    let mut socket = match address {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(address).await?;
    // A connected socket reports a closed port at once, but drops an answer from another address. A local PBX answers
    // from the source address that the kernel chose for this socket, so the socket stays connected if that is the
    // address that was asked.
    let source = socket.local_addr()?.ip();
    if from == AnswerFrom::Anywhere && source != address.ip() {
        socket = UdpSocket::bind((source, 0)).await?;
    }
    let request = Request::new(target, socket.local_addr()?);
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    let mut interval = T1;
    loop {
        socket.send_to(request.text.as_bytes(), address).await?;
        let answer = async {
            loop {
                let (length, _) = socket.recv_from(&mut buffer).await?;
                if let Some(status) = request.final_status(&String::from_utf8_lossy(&buffer[..length])) {
                    return Ok(status);
                }
            }
        };
        if let Ok(answer) = tokio::time::timeout(interval, answer).await {
            return answer;
        }
        interval = T2.min(interval * 2);
    }
}

async fn over_tcp(target: &SipTarget) -> io::Result<u16> {
    let stream = TcpStream::connect((target.host.as_str(), target.port)).await?;
    let request = Request::new(target, stream.local_addr()?);
    if target.transport == SipTransport::Tcp {
        return exchange(stream, &request).await;
    }
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    exchange(stream, &request).await
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &Request) -> io::Result<u16> {
    stream.write_all(request.text.as_bytes()).await?;
    stream.flush().await?;
    let mut received = Vec::new();
    loop {
        while let Some(head) = take_message(&mut received) {
            if let Some(status) = request.final_status(&head) {
                // Servers log an error for a TLS connection that ends without notice. The answer counts either way.
                let _ = stream.shutdown().await;
                return Ok(status);
            }
        }
        if received.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::other("the answer is not a SIP message"));
        }
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::Error::other("the server closed the connection without an answer"));
        }
    }
}

/// Removes the first message from a stream if it is complete, and returns its start line and headers.
fn take_message(received: &mut Vec<u8>) -> Option<String> {
    let head_length = received.windows(4).position(|bytes| bytes == b"\r\n\r\n")? + 4;
    let head = String::from_utf8_lossy(&received[..head_length]).into_owned();
    let body_length = header(&head, ["Content-Length", "l"]).and_then(|value| value.parse().ok());
    let length = head_length.saturating_add(body_length.unwrap_or(0));
    (length <= received.len()).then(|| {
        received.drain(..length);
        head
    })
}

/// Returns the value of a header. `names` are its long name and its compact one.
fn header<'a>(message: &'a str, names: [&str; 2]) -> Option<&'a str> {
    let mut headers = message.lines().filter_map(|line| line.split_once(':'));
    let found = headers.find(|(name, _)| names.iter().any(|wanted| name.trim().eq_ignore_ascii_case(wanted)));
    found.map(|(_, value)| value.trim())
}

struct Request {
    call_id: String,
    text: String,
}

impl Request {
    fn new(target: &SipTarget, local: SocketAddr) -> Self {
        static SEQUENCE: AtomicU64 = AtomicU64::new(0);
        let sequence = SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let id = format!("{:x}-{:x}-{sequence:x}", clock::now().unix.0, std::process::id());
        let method = method(target);
        let server = authority(target);
        let transport = transport(target);
        let text = format!(
            "{method} sip:{server} SIP/2.0\r\n\
             Via: SIP/2.0/{transport} {local};branch=z9hG4bK{id};rport\r\n\
             Max-Forwards: 70\r\n\
             From: <sip:holdfast@{local}>;tag={id}\r\n\
             To: <sip:{server}>\r\n\
             Call-ID: {id}\r\n\
             CSeq: 1 {method}\r\n\
             Accept: application/sdp\r\n\
             User-Agent: Holdfast\r\n\
             Content-Length: 0\r\n\r\n"
        );
        Self { call_id: id, text }
    }

    /// The status code, if the message is a final response to this request.
    fn final_status(&self, message: &str) -> Option<u16> {
        let status = message.trim_start().strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
        let is_ours = header(message, ["Call-ID", "i"]) == Some(&self.call_id);
        (is_ours && (200..700).contains(&status)).then_some(status)
    }
}

fn method(target: &SipTarget) -> &'static str {
    if target.sends_cancel { "CANCEL" } else { "OPTIONS" }
}

fn authority(target: &SipTarget) -> String {
    if target.host.contains(':') {
        format!("[{}]:{}", target.host, target.port)
    } else {
        format!("{}:{}", target.host, target.port)
    }
}

fn transport(target: &SipTarget) -> &'static str {
    match target.transport {
        SipTransport::Udp => "UDP",
        SipTransport::Tcp => "TCP",
        SipTransport::Tls => "TLS",
    }
}

/// A verifier that accepts every certificate. The module's documentation explains why that is safe.
#[derive(Debug)]
struct AnyCertificate;

type Verified<T> = std::result::Result<T, rustls::Error>;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verified<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use holdfast_config::Health;
    use rustls::ServerConfig;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::pbx::units::Environment;

    async fn probe(transport: SipTransport, port: u16, within: Duration) -> std::result::Result<(), String> {
        let host = "127.0.0.1".to_owned();
        let health = Health::Sip(SipTarget {
            transport,
            host,
            port,
            sends_cancel: false,
        });
        let probed = super::super::probe(&health, &Environment::default(), within).await;
        probed.map_err(|error| error.sentence())
    }

    const LONG: Duration = Duration::from_secs(20);

    fn response(request: &[u8], status: u16) -> String {
        let request = String::from_utf8_lossy(request);
        let call_id = header(&request, ["Call-ID", "i"]).unwrap();
        format!("SIP/2.0 {status} Reason\r\ni: {call_id}\r\nl: 5\r\n\r\nv=0\r\n")
    }

    /// A server that ignores the first `lost` requests, and answers the next with these status codes.
    async fn udp_server(lost: usize, statuses: &'static [u16]) -> u16 {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        tokio::spawn(async move {
            let mut buffer = [0; 2048];
            for number in 0..1000 {
                let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
                let stray = "SIP/2.0 200 OK\r\nCall-ID: another\r\n\r\n";
                socket.send_to(stray.as_bytes(), client).await.unwrap();
                for status in statuses.iter().filter(|_| number == lost) {
                    let response = response(&buffer[..length], *status);
                    socket.send_to(response.as_bytes(), client).await.unwrap();
                }
            }
        });
        port
    }

    /// Answers with a keep-alive, a provisional response and the final one, a few bytes at a time.
    async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: u16) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            stream.read_buf(&mut request).await.unwrap();
        }
        let answer = format!("\r\n{}{}", response(&request, 100), response(&request, status));
        for bytes in answer.as_bytes().chunks(7) {
            stream.write_all(bytes).await.unwrap();
            stream.flush().await.unwrap();
            tokio::task::yield_now().await;
        }
    }

    async fn stream_server(transport: SipTransport, status: u16) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let (stream, _) = listener.accept().await.unwrap();
            if transport == SipTransport::Tcp {
                return serve(stream, status).await;
            }
            let made = rcgen::generate_simple_self_signed(["pbx.example".to_owned()]).unwrap();
            let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
            let config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth();
            let config = config.with_single_cert(vec![made.cert.der().clone()], key.into());
            let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
            serve(acceptor.accept(stream).await.unwrap(), status).await;
        });
        port
    }

    #[tokio::test]
    async fn any_final_response_but_503_is_healthy_over_udp() {
        for statuses in [&[200][..], &[100, 404], &[500]] {
            assert_eq!(
                probe(SipTransport::Udp, udp_server(0, statuses).await, LONG).await,
                Ok(())
            );
        }
        let refused = probe(SipTransport::Udp, udp_server(0, &[100, 503]).await, LONG).await;
        assert!(refused.unwrap_err().contains("answered 503"));
    }

    #[tokio::test]
    async fn an_answer_from_another_address_counts_only_if_it_is_allowed() {
        let asked = UdpSocket::bind("127.0.0.2:0").await.unwrap();
        let target = SipTarget {
            transport: SipTransport::Udp,
            host: "127.0.0.2".to_owned(),
            port: asked.local_addr().unwrap().port(),
            sends_cancel: true,
        };
        tokio::spawn(async move {
            let (answering, mut buffer) = (UdpSocket::bind("127.0.0.1:0").await.unwrap(), [0; 2048]);
            while let Ok((length, client)) = asked.recv_from(&mut buffer).await {
                let response = response(&buffer[..length], 481);
                answering.send_to(response.as_bytes(), client).await.unwrap();
            }
        });
        let answer_within = |limit, from| tokio::time::timeout(limit, options(&target, from));
        answer_within(LONG, AnswerFrom::Anywhere).await.unwrap().unwrap();
        assert!(answer_within(T1, AnswerFrom::Target).await.is_err());
    }

    #[tokio::test]
    async fn a_lost_request_is_sent_again() {
        assert_eq!(
            probe(SipTransport::Udp, udp_server(2, &[200]).await, LONG).await,
            Ok(())
        );
    }

    #[tokio::test]
    async fn provisional_and_stray_responses_do_not_count() {
        let silent = probe(SipTransport::Udp, udp_server(0, &[100]).await, T1).await;
        assert!(silent.unwrap_err().contains("no answer within"));
    }

    #[tokio::test]
    async fn responses_are_read_from_tcp_and_from_tls_with_any_certificate() {
        for transport in [SipTransport::Tcp, SipTransport::Tls] {
            assert_eq!(
                probe(transport, stream_server(transport, 403).await, LONG).await,
                Ok(())
            );
            let refused = probe(transport, stream_server(transport, 503).await, LONG).await;
            assert!(refused.unwrap_err().contains("answered 503"));
        }
    }
}
