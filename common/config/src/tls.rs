//! Verifies certificates against the cluster's CA. Expiry is enforced, but start dates are ignored, because after a
//! power failure a node may boot with a clock that is years behind.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DistinguishedName, Error, RootCertStore};

use crate::Tls;
use crate::text::read_pem;

/// Returns the cryptography of every TLS connection. It is also made the default of the process, where `reqwest` looks.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(
        deprecated,
        reason = "the alternative, aws-lc-rs, is a second C library to build beside RocksDB"
    )]
    let provider = rustls::crypto::ring::default_provider();
    // This fails only if it has been done before.
    let _ = provider.clone().install_default();
    Arc::new(provider)
}

#[derive(Debug)]
pub struct Verifier {
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl Verifier {
    pub fn new(authorities: Vec<CertificateDer<'_>>) -> Result<Arc<Self>, Error> {
        let mut roots = RootCertStore::empty();
        authorities.into_iter().try_for_each(|authority| roots.add(authority))?;
        let (roots, provider) = (Arc::new(roots), provider());
        let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        Ok(Arc::new(Self {
            servers: servers.map_err(general)?,
            clients: clients.map_err(general)?,
        }))
    }
}

pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(general)
}

/// Returns a TLS 1.3 client that trusts `ca`. `identity` is its certificate and its key. All three are PEM.
pub fn client(ca: &str, identity: Option<(&str, &str)>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Verifier::new(certificates(ca)?)?);
    let Some((certificate, key)) = identity else {
        return Ok(builder.with_no_client_auth());
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(general)?;
    builder.with_client_auth_cert(certificates(certificate)?, key)
}

impl Tls {
    /// Reads the three files, and returns a client that identifies itself as this node.
    pub fn client(&self) -> Result<ClientConfig, Error> {
        let [ca, certificate, key] = [&self.ca, &self.cert, &self.key]
            .map(|path| read_pem(path).map_err(|error| general(format!("reading {}: {error}", path.display()))));
        client(&ca?, Some((&certificate?, &key?)))
    }
}

fn general(error: impl std::fmt::Display) -> Error {
    Error::General(error.to_string())
}

/// Moves `now` forward to the chain's latest start date. It never moves back, so nothing expired becomes valid.
fn at_least_start(now: UnixTime, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> UnixTime {
    let start = |der: &CertificateDer<'_>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        u64::try_from(certificate.validity().not_before.timestamp()).ok()
    };
    let seconds = chain
        .iter()
        .chain([own])
        .filter_map(start)
        .fold(now.as_secs(), u64::max);
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Generates the methods of a rustls verifier that check signatures. They delegate to the verifier in the given field.
#[macro_export]
macro_rules! delegate_signatures {
    ($field:ident) => {
        $crate::delegate_signatures!($field, verify_tls12_signature);
        $crate::delegate_signatures!($field, verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<::rustls::SignatureScheme> {
            self.$field.supported_verify_schemes()
        }
    };
    ($field:ident, $method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &::rustls::pki_types::CertificateDer<'_>,
            signature: &::rustls::DigitallySignedStruct,
        ) -> Result<::rustls::client::danger::HandshakeSignatureValid, ::rustls::Error> {
            self.$field.$method(message, certificate, signature)
        }
    };
}

impl ServerCertVerifier for Verifier {
    delegate_signatures!(servers);

    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.servers
            .verify_server_cert(own, chain, name, ocsp, at_least_start(now, own, chain))
    }
}

impl ClientCertVerifier for Verifier {
    delegate_signatures!(clients);

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.clients
            .verify_client_cert(own, chain, at_least_start(now, own, chain))
    }
}
