//! Checks the node's certificate, the CA and the key, so that anything that a peer would refuse is found before the
//! daemon starts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate};

use crate::document::Document;
use crate::error::ConfigError;
use crate::{Config, Tls, text};

const RENEW: &str = "copy the file that `holdfast init` created for this node, or create a new certificate and key with \
    `holdfast node certify`";
const CHECK_CLOCK: &str = "check this machine's clock, or create a new certificate with `holdfast node certify`";

/// Records the errors of the three files in `document`. Keys that already have an error are skipped.
pub(crate) fn check(document: &Document, config: &Config, now: SystemTime) {
    let now = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let provider = crate::tls::provider();
    let file = |key, path| document.is_valid(key).then_some(File { document, key, path });
    let (ca, cert) = (file("tls.ca", &config.tls.ca), file("tls.cert", &config.tls.cert));
    let name = &config.cluster.nodes[config.this].name;
    let authorities = ca.and_then(|ca| {
        let authorities = document.accept(ca.certificates())?;
        document.accept(authorities.iter().try_for_each(|authority| ca.in_force(authority, now)))?;
        Some(authorities)
    });
    let chain = cert.as_ref().and_then(|cert| document.accept(cert.certificates()));
    if let Some((cert, chain)) = cert.zip(chain.as_ref())
        && document.accept(cert.in_force(&chain[0], now)).is_some()
        && document.is_valid("node")
        && document.accept(cert.named(&chain[0], name)).is_some()
        && let Some(Err(error)) = authorities.map(|authorities| signed(chain, authorities, name, now))
    {
        let (own, ca) = (cert.path.display(), config.tls.ca.display());
        document.report(cert.wrong(format!("{own} is not signed by the CA in {ca} ({error})"), RENEW));
    }
    if let Some(key) = file("tls.key", &config.tls.key) {
        document.accept(private_key(&key, chain, &provider));
    }
}

/// When a certificate expires.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    pub file: PathBuf,
    pub unix_s: i64,
    /// The date of the expiry, such as `2026-12-20`.
    pub day: String,
}

/// Returns the earliest expiry among the CA's and the node's certificates, or `None` if none can be read.
pub fn first_end(tls: &Tls) -> Option<End> {
    let ends = |file: &PathBuf| ends_of(file, text::read_pem(file).unwrap_or_default().as_bytes());
    [&tls.ca, &tls.cert]
        .into_iter()
        .flat_map(ends)
        .min_by_key(|end| end.unix_s)
}

pub(crate) fn ends_of(file: &Path, bytes: &[u8]) -> Vec<End> {
    let end = |der: CertificateDer<'_>| {
        let (_, certificate) = X509Certificate::from_der(&der).ok()?;
        let not_after = certificate.validity().not_after;
        Some(End {
            file: file.to_owned(),
            unix_s: not_after.timestamp(),
            day: day(not_after),
        })
    };
    CertificateDer::pem_slice_iter(bytes)
        .filter_map(|der| end(der.ok()?))
        .collect()
}

/// A file that a key of the configuration names.
struct File<'a> {
    document: &'a Document,
    key: &'a str,
    path: &'a Path,
}

impl File<'_> {
    fn wrong(&self, problem: impl Into<String>, right: impl Into<String>) -> ConfigError {
        self.document.wrong(self.key, problem, right)
    }

    fn read(&self) -> Result<Vec<u8>, ConfigError> {
        let problem = |error| format!("{} cannot be read: {error}", self.path.display());
        let read = text::read_pem(self.path).map(String::into_bytes);
        read.map_err(|error| match error.kind() {
            std::io::ErrorKind::PermissionDenied => self.wrong(problem(error), "run the command as root"),
            _ => self.wrong(problem(error), RENEW),
        })
    }

    /// Returns the certificates in the file, of which there is at least one. In a node's chain, its own certificate
    /// comes first.
    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, ConfigError> {
        let bytes = self.read()?;
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
        let problem = format!(
            "expected a certificate in PEM form (-----BEGIN CERTIFICATE-----); got none in {}",
            self.path.display()
        );
        found
            .ok()
            .filter(|found| !found.is_empty())
            .ok_or_else(|| self.wrong(problem, RENEW))
    }

    fn parse<'c>(&self, der: &'c CertificateDer<'_>) -> Result<X509Certificate<'c>, ConfigError> {
        let problem = |error| format!("{} contains a corrupt certificate: {error}", self.path.display());
        X509Certificate::from_der(der)
            .map(|(_, certificate)| certificate)
            .map_err(|e| self.wrong(problem(e), RENEW))
    }

    fn in_force(&self, der: &CertificateDer<'_>, now: Duration) -> Result<(), ConfigError> {
        let certificate = self.parse(der)?;
        let validity = certificate.validity();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let file = self.path.display();
        if now > validity.not_after.timestamp() {
            let problem = format!("{file} expired on {}", day(validity.not_after));
            return Err(self.wrong(problem, CHECK_CLOCK));
        }
        Ok(())
    }

    /// Checks that `node` is the certificate's common name and its only DNS name. Peers identify a node by the DNS
    /// name.
    fn named(&self, der: &CertificateDer<'_>, node: &str) -> Result<(), ConfigError> {
        let certificate = self.parse(der)?;
        let mut names: Vec<String> = certificate
            .subject()
            .iter_common_name()
            .map(|name| name.as_str().unwrap_or("?").to_owned())
            .collect();
        let common_names = names.len();
        if let Ok(Some(extension)) = certificate.subject_alternative_name() {
            names.extend(extension.value.general_names.iter().filter_map(|name| match name {
                GeneralName::DNSName(name) => Some((*name).to_owned()),
                _ => None,
            }));
        }
        if common_names == 1 && names.len() == 2 && names.iter().all(|name| name == node) {
            return Ok(());
        }
        let what = format!("this node's certificate, with {node:?} as its common name and only DNS name");
        let got = format!(
            "{}, which is the certificate of {:?}",
            self.path.display(),
            names.join(", ")
        );
        Err(self.document.expected(self.key, what, got))
    }
}

/// Verifies the chain as peers do, both as a server's and as a client's certificate.
fn signed(
    chain: &[CertificateDer<'_>],
    authorities: Vec<CertificateDer<'_>>,
    node: &str,
    now: Duration,
) -> Result<(), Box<dyn std::error::Error>> {
    let (verifier, now) = (crate::tls::Verifier::new(authorities)?, UnixTime::since_unix_epoch(now));
    let [own, between @ ..] = chain else {
        return Err("no certificate".into());
    };
    let name = ServerName::try_from(node)?;
    verifier.verify_server_cert(own, between, &name, &[], now)?;
    verifier.verify_client_cert(own, between, now)?;
    Ok(())
}

/// Returns why nodes that trust the CA in the file `ca` would refuse this PEM certificate for `node`, or `None` if they
/// would accept it.
pub fn refusal(ca: &Path, certificate: &str, node: &str, now_unix_ms: u64) -> Option<String> {
    let accepted = || -> Result<(), Box<dyn std::error::Error>> {
        let authorities: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text::read_pem(ca)?.as_bytes()).collect();
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect();
        signed(&chain?, authorities?, node, Duration::from_millis(now_unix_ms))
    };
    accepted().err().map(|error| error.to_string())
}

fn private_key(
    file: &File<'_>,
    chain: Option<Vec<CertificateDer<'static>>>,
    provider: &CryptoProvider,
) -> Result<(), ConfigError> {
    let path = file.path.display();
    let bytes = file.read()?;
    let unreadable = |error| file.wrong(format!("{path} cannot be read: {error}"), RENEW);
    let mode = fs::metadata(file.path).map_err(unreadable)?.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        let problem = format!("{path} is accessible to group or others (mode {mode:04o})");
        file.document
            .report(file.wrong(problem, format!("run `chmod 600 {path}`")));
    }
    let key = PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| {
        file.wrong(
            format!("expected an unencrypted private key in PEM form; got none in {path}"),
            RENEW,
        )
    })?;
    let Some(chain) = chain else { return Ok(()) };
    let fits = CertifiedKey::from_der(chain, key, provider);
    fits.map(drop)
        .map_err(|error| file.wrong(format!("{path} does not match the certificate ({error})"), RENEW))
}

fn day(time: ASN1Time) -> String {
    time.to_datetime().date().to_string()
}
