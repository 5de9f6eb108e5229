//! The sections `[web]` and `[alerts]`. The daemon applies a change to them without a restart.
//!
//! Tokens and passwords are kept in separate files. No message may quote such a file or the path of a webhook's URL.

pub(crate) mod alerts;
pub(crate) mod secret;
pub(crate) mod web;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::document::Document;
use crate::error::ConfigError;
use crate::{Config, Node};
pub(crate) use alerts::RawAlerts;
pub use alerts::{Alerts, MinSeverity, Webhook};
pub use secret::{FileError, Secret};
pub(crate) use web::RawWeb;
pub use web::{Access, Credentials, Web, WebTls};

/// The port that `holdfast init` gives the web server.
pub const WEB_PORT: u16 = 7402;
/// The file next to the configuration into which `init` and `setup` write one token for the whole cluster.
pub const WEB_TOKEN: &str = "web.token";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Monitoring {
    /// `None` means that nothing listens.
    pub web: Option<Web>,
    pub alerts: Alerts,
}

/// Reads `[web]` and `[alerts]` from the file that `config` came from. The files that they name are not opened.
pub fn load(config: &Config) -> Result<Monitoring, ConfigError> {
    crate::load_with_monitoring(&config.file).map(|(_, monitoring)| monitoring)
}

pub(crate) fn check(document: &Document, web: RawWeb, alerts: RawAlerts, own: &Node) -> Monitoring {
    Monitoring {
        web: document.accept(web::check(document, web, own)).flatten(),
        alerts: alerts::check(document, alerts),
    }
}

/// Returns the text of a new node's configuration, with the web server on a loopback address.
pub fn render_initial(config: &Config) -> String {
    crate::render::write(config, &initial_sections(&config.cluster.nodes[config.this])).text
}

fn initial_sections(own: &Node) -> String {
    // If the node's own address is a loopback address, it is used, because three nodes on one machine differ only in
    // those addresses.
    let address = Some(own.address).filter(|address| address.is_loopback());
    let port = (WEB_PORT..).find(|port| ![own.replication_port, own.control_port].contains(port));
    let listen = SocketAddr::new(address.unwrap_or(Ipv4Addr::LOCALHOST.into()), port.unwrap_or(WEB_PORT));
    format!(
        r#"
# The read-only status page, Prometheus metrics and health checks. Without `listen`, nothing listens.
# An address other than loopback also needs `cert`, `key`, and `token_file` or `password_file`.
[web]
listen = "{listen}"

# Sends each event of at least this severity to a command, a webhook or both. See docs/monitoring.md.
# [alerts]
# min_severity = "warning"
# command = ["/usr/local/bin/holdfast-alert"]
# webhook = "https://alerts.example.com/holdfast"
"#
    )
}

/// Resolves a path that may be relative to the configuration file.
fn file(document: &Document, key: &str, path: Option<String>) -> Option<PathBuf> {
    document.optional(
        key,
        path,
        "the path of a file, such as \"/etc/holdfast/secret\"",
        |path| (!path.is_empty() && !path.contains('\0')).then(|| document.directory().join(Path::new(path))),
    )
}
