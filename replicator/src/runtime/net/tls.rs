//! Mutual TLS 1.3 with the cluster's own CA. A client without a certificate from that CA cannot send a frame.

use super::retired::{RetiredKeys, ServerVerifier};
use crate::error::ReplicaError;
use holdfast_config::text::read_pem;
use holdfast_config::tls::{Verifier, certificates};
use rustls::client::Resumption;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ServerConfig};
use std::path::Path;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct Tls {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    /// The keys of replaced machines. `client` refuses them. `server` does not, so the code that accepts a connection
    /// must check them.
    pub retired: RetiredKeys,
}

impl Tls {
    /// Loads the CA's certificate and this node's certificate and key from PEM files.
    pub fn load(ca: &Path, cert: &Path, key: &Path, retired: RetiredKeys) -> Result<Self, ReplicaError> {
        let failed =
            |what: &Path, error: &dyn std::fmt::Display| ReplicaError::Tls(format!("{}: {error}", what.display()));
        let read = |path: &Path| read_pem(path).map_err(|error| failed(path, &error));
        let verifier = certificates(&read(ca)?)
            .and_then(Verifier::new)
            .map_err(|error| failed(ca, &error))?;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(read(cert)?.as_bytes()).collect();
        let chain = chain.map_err(|error| failed(cert, &error))?;
        let private = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes()).map_err(|error| failed(key, &error))?;
        let provider = holdfast_config::tls::provider();
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| {
                builder
                    .with_client_cert_verifier(verifier.clone())
                    .with_single_cert(chain.clone(), private.clone_key())
            })
            .map_err(|error| failed(cert, &error))?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|builder| {
                builder
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                        cluster: verifier,
                        retired: retired.clone(),
                    }))
                    .with_client_auth_cert(chain, private)
            })
            .map_err(|error| failed(cert, &error))?;
        // A resumed session would skip the verifier.
        client.resumption = Resumption::disabled();
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            retired,
        })
    }
}

#[cfg(any(test, fuzzing))]
impl Tls {
    /// Returns a placeholder for code that never makes a connection.
    pub(super) fn of_nobody() -> Self {
        let provider = holdfast_config::tls::provider();
        let versions = &[&rustls::version::TLS13];
        let server = ServerConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions);
        let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
        let nobody = Arc::new(rustls::server::ResolvesServerCertUsingSni::new());
        let roots = rustls::RootCertStore::empty();
        Self {
            server: Arc::new(
                server
                    .expect("TLS 1.3")
                    .with_no_client_auth()
                    .with_cert_resolver(nobody),
            ),
            client: Arc::new(
                client
                    .expect("TLS 1.3")
                    .with_root_certificates(roots)
                    .with_no_client_auth(),
            ),
            retired: RetiredKeys::default(),
        }
    }
}

/// Returns the node's name, which is the only DNS name in a certificate that the CA has signed.
pub fn node_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    names.value.general_names.iter().find_map(|name| match name {
        x509_parser::extensions::GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    })
}
