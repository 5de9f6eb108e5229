//! The cluster's CA, and the certificates that it signs.

use std::net::IpAddr;
use std::path::Path;

use holdfast_cluster::error::{Error, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SanType,
};
use time::{Duration, OffsetDateTime};

use crate::paths::file_error;

/// A certificate is valid from 1970, for clocks that are behind, until this many days after its creation.
const VALID_DAYS: i64 = 20 * 365;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's own certificate, in PEM form.
    certificate: String,
    now_unix_ms: u64,
}

/// A certificate and its private key, both in PEM form.
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

impl Authority {
    /// Creates a CA. Also returns the cluster's id, which is the fingerprint of the CA's public key, so no two clusters
    /// share it.
    pub fn new(cluster: &str, now_unix_ms: u64) -> Result<(Self, String)> {
        let name = format!("Holdfast cluster {cluster}");
        let failed = |source| Error::Certificate {
            name: name.clone(),
            source,
        };
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = params(&name, Vec::new(), now_unix_ms, Duration::days(VALID_DAYS)).map_err(failed)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let fingerprint = params.key_identifier(&key);
        let cluster_id = fingerprint.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        let authority = Self {
            issuer: Issuer::new(params, key),
            certificate,
            now_unix_ms,
        };
        Ok((authority, cluster_id))
    }

    /// Reads `ca.pem` and `ca.key` from the directory that `holdfast init` created.
    pub fn load(directory: &Path, now_unix_ms: u64) -> Result<Self> {
        let read = |name: &str| {
            let path = directory.join(name);
            let text = holdfast_config::text::read_pem(&path);
            let what = "--ca must name the directory `ca` that `holdfast init` created; cannot read";
            text.map_err(|source| file_error(what, &path, source))
        };
        let certificate = read("ca.pem")?;
        let key = read("ca.key")?;
        let wrong = |name: &str, what: &str, error: rcgen::Error| Error::Plan {
            key: "--ca".to_owned(),
            problem: format!("expected {what}"),
            right: format!("got other contents in {:?} ({error})", directory.join(name)),
        };
        let key = KeyPair::from_pem(&key)
            .map_err(|error| wrong("ca.key", "an unencrypted private key in PEM form", error))?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, key);
        let issuer = issuer.map_err(|error| wrong("ca.pem", "a CA certificate in PEM form", error))?;
        Ok(Self {
            issuer,
            certificate,
            now_unix_ms,
        })
    }

    /// Returns the CA's own certificate and key.
    pub fn own(&self) -> Pair {
        Pair {
            certificate: self.certificate.clone(),
            key: self.issuer.key().serialize_pem(),
        }
    }

    /// Creates a node's key and certificate. It is valid for both ends of a connection, because each node is both a
    /// server and a client of the others. HTTPS clients can also verify it by the `addresses`.
    pub fn certify(&self, node: &str, addresses: &[IpAddr]) -> Result<Pair> {
        self.certify_for(node, addresses, Duration::days(VALID_DAYS))
    }

    /// Returns the credentials of a join token. They are valid for a day longer than the token, so that a node can
    /// still tell the caller that the token has expired.
    pub(crate) fn certify_token(&self, name: &str, lifetime: std::time::Duration) -> Result<Pair> {
        let lifetime = Duration::try_from(lifetime).unwrap_or(Duration::MAX);
        self.certify_for(name, &[], lifetime.min(Duration::days(VALID_DAYS)) + Duration::DAY)
    }

    fn certify_for(&self, name: &str, addresses: &[IpAddr], lifetime: Duration) -> Result<Pair> {
        let failed = |source| Error::Certificate {
            name: name.to_owned(),
            source,
        };
        let key = KeyPair::generate().map_err(failed)?;
        Ok(Pair {
            certificate: self.sign_for(name, addresses, &key, lifetime).map_err(failed)?,
            key: key.serialize_pem(),
        })
    }

    /// Returns a node's certificate for an existing key, in PEM form.
    pub(crate) fn sign(
        &self,
        node: &str,
        addresses: &[IpAddr],
        key: &impl PublicKeyData,
    ) -> std::result::Result<String, rcgen::Error> {
        self.sign_for(node, addresses, key, Duration::days(VALID_DAYS))
    }

    fn sign_for(
        &self,
        node: &str,
        addresses: &[IpAddr],
        key: &impl PublicKeyData,
        lifetime: Duration,
    ) -> std::result::Result<String, rcgen::Error> {
        let mut params = params(node, vec![node.to_owned()], self.now_unix_ms, lifetime)?;
        params
            .subject_alt_names
            .extend(addresses.iter().copied().map(SanType::IpAddress));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }
}

/// Returns the addresses at which a node's web server can be reached: its own and the VIPs.
pub(crate) fn addresses_of(config: &holdfast_config::Config, node: &str) -> Vec<IpAddr> {
    let own = config
        .cluster
        .nodes
        .iter()
        .filter(|member| member.name == node)
        .map(|member| member.address);
    own.chain(config.vip.iter().flat_map(|vip| vip.addresses()).map(|vip| vip.address))
        .collect()
}

fn params(
    name: &str,
    dns: Vec<String>,
    now_unix_ms: u64,
    lifetime: Duration,
) -> std::result::Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(dns)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let seconds = i64::try_from(now_unix_ms / 1000).unwrap_or(0);
    let now = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = now + lifetime;
    Ok(params)
}
