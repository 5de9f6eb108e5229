//! The keys of replaced machines, which no connection accepts. `register::keys` decides which they are.

use super::tls::node_name;
use crate::register::keys::{FormerKeys, KeyState};
use holdfast_config::tls::Verifier;
use parking_lot::RwLock;
use rustls::Error;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;

/// Returns the fingerprint of a certificate's public key. A renewal with the same key does not change it.
pub fn key_fingerprint(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(blake3::hash(parsed.public_key().raw).to_hex()[..32].to_owned())
}

/// Returns the reason that is given to a machine with a retired key.
pub fn retirement(node: &str) -> String {
    format!(
        "this key of {node} was retired when another machine replaced it. To use the old machine again, save any writes \
         that only it has with `holdfast export`, empty it and run `holdfast node replace {node}` on a member"
    )
}

/// The keys that are replaced or retired. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct RetiredKeys(Arc<RwLock<FormerKeys>>);

impl RetiredKeys {
    pub fn set(&self, keys: FormerKeys) {
        *self.0.write() = keys;
    }

    pub(super) fn state(&self, certificate: &CertificateDer<'_>) -> KeyState {
        let former = self.0.read();
        if !former.is_empty()
            && let Some(name) = node_name(certificate)
            && let Some(fingerprint) = key_fingerprint(certificate)
            && let Some(state) = former.get(&(name, fingerprint))
        {
            return *state;
        }
        KeyState::Valid
    }

    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        self.state(certificate) == KeyState::Retired
    }
}

/// Verifies a server as the cluster's verifier does, and also refuses a retired key.
///
/// A client with a retired key is not refused here but in the handshake after TLS, so that it learns the reason and
/// whether it must stop serving.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) cluster: Arc<Verifier>,
    pub(super) retired: RetiredKeys,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.retired.contains(own) {
            return Err(Error::General(
                "the machine at this address was replaced, and its key is retired".into(),
            ));
        }
        self.cluster.verify_server_cert(own, chain, name, ocsp, now)
    }

    holdfast_config::delegate_signatures!(cluster);
}
