//! The section `[web]`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::Deserialize;

use super::secret::{FileError, Secret, read, read_private};
use super::{WEB_TOKEN, file};
use crate::document::Document;
use crate::error::ConfigError;
use crate::{Node, text};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawWeb {
    listen: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    token_file: Option<String>,
    password_file: Option<String>,
}

/// The web server's settings. Unless `listen` is a loopback address, `tls` and at least one of the two secret files are
/// present.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Web {
    pub listen: SocketAddr,
    pub tls: Option<WebTls>,
    pub token_file: Option<PathBuf>,
    pub password_file: Option<PathBuf>,
    /// The file that has the token if the section names neither of the two above.
    pub default_token_file: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebTls {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The contents of the files that `[web]` names.
#[derive(Debug, Clone)]
pub struct Credentials {
    pub tls: Option<Arc<ServerConfig>>,
    /// The server's own certificate, in DER.
    pub certificate: Option<Vec<u8>>,
    pub access: Access,
}

/// What a client must present.
#[derive(Debug, Clone)]
pub enum Access {
    /// The section names these secrets, and every path needs one of them.
    Configured(Vec<Secret>),
    /// The section names no secret, so the address is a loopback address. The health checks and the metrics are open,
    /// and the other paths need the default token. Its file may be unusable, which must not stop the health checks.
    Default(Result<Secret, FileError>),
}

impl Web {
    /// Reads and checks the certificate, the key and the secrets.
    pub fn credentials(&self) -> Result<Credentials, FileError> {
        let files = [
            ("web.token_file", &self.token_file),
            ("web.password_file", &self.password_file),
        ];
        let secrets: Vec<Secret> = files
            .into_iter()
            .filter_map(|(key, path)| Some(Secret::read(key, path.as_ref()?)))
            .collect::<Result<_, _>>()?;
        let access = if secrets.is_empty() {
            Access::Default(Secret::read("web.token_file", &self.default_token_file))
        } else {
            Access::Configured(secrets)
        };
        let (tls, certificate) = self.tls.as_ref().map(WebTls::open).transpose()?.unzip();
        Ok(Credentials {
            tls,
            certificate,
            access,
        })
    }
}

impl WebTls {
    fn open(&self) -> Result<(Arc<ServerConfig>, Vec<u8>), FileError> {
        let chain = certificates("web.cert", &self.cert)?;
        let own = chain[0].to_vec();
        let key = PrivateKeyDer::from_pem_slice(text::normalize_pem(&read_private("web.key", &self.key)?).as_bytes())
            .map_err(|_| FileError::new("web.key", &self.key, "expected a private key in PEM format"))?;
        let config = ServerConfig::builder_with_provider(crate::tls::provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| {
                let problem = format!("the key cannot be used with web.cert: {error}");
                FileError::new("web.key", &self.key, problem)
            })?;
        Ok((Arc::new(config), own))
    }
}

/// Reads a PEM file with at least one certificate.
pub(crate) fn certificates(key: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(&text::normalize_pem(&read(key, path)?).into_bytes()).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| FileError::new(key, path, "expected a certificate in PEM format"))
}

pub(super) fn check(document: &Document, raw: RawWeb, own: &Node) -> Result<Option<Web>, ConfigError> {
    let what = "an IP address and a port, such as \"127.0.0.1:7402\"";
    let parse = |text: &str| text.parse::<SocketAddr>().ok().filter(|listen| listen.port() != 0);
    let Some(listen) = document.optional("web.listen", raw.listen, what, parse) else {
        return Ok(None);
    };
    let wrong = |problem: String, right: &str| document.wrong("web.listen", problem, right);
    let is_own_address = listen.ip().is_unspecified() || listen.ip().to_canonical() == own.address;
    if is_own_address && [own.replication_port, own.control_port].contains(&listen.port()) {
        let problem = format!("port {} is this node's replication or control port", listen.port());
        return Err(wrong(problem, "use another port, such as 7402"));
    }
    let tls = match (file(document, "web.cert", raw.cert), file(document, "web.key", raw.key)) {
        (Some(cert), Some(key)) => Some(WebTls { cert, key }),
        (None, None) => None,
        (cert, _) => {
            let key = if cert.is_none() { "web.cert" } else { "web.key" };
            return Err(document.expected(key, "both `cert` and `key` for TLS", "only one of them"));
        }
    };
    let web = Web {
        listen,
        tls,
        token_file: file(document, "web.token_file", raw.token_file),
        password_file: file(document, "web.password_file", raw.password_file),
        default_token_file: document.directory().join(WEB_TOKEN),
    };
    let has_secret = web.token_file.is_some() || web.password_file.is_some();
    if listen.ip().to_canonical().is_loopback() || (web.tls.is_some() && has_secret) {
        return Ok(Some(web));
    }
    Err(wrong(
        format!("{listen} is not a loopback address, so it requires TLS and a token or password"),
        "set `cert`, `key`, and `token_file` or `password_file` in [web], or listen on \"127.0.0.1:7402\"",
    ))
}
