//! The section `[alerts]`.

use std::path::PathBuf;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use serde::Deserialize;

use super::file;
use super::secret::{FileError, Secret};
use super::web::certificates;
use crate::document::Document;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RawAlerts {
    min_severity: Option<String>,
    command: Option<Vec<String>>,
    webhook: Option<String>,
    webhook_token_file: Option<String>,
    webhook_ca: Option<String>,
    more_webhooks: Option<Vec<String>>,
    proxy: Option<String>,
    timeout_ms: Option<u64>,
    attempts: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alerts {
    pub min_severity: MinSeverity,
    /// A program and its arguments, run without a shell.
    pub command: Option<Vec<String>>,
    pub webhook: Option<Webhook>,
    /// Further receivers. They get no token, and are verified with the system's CA certificates.
    pub more_webhooks: Vec<Webhook>,
    /// The proxy for all webhooks.
    pub proxy: Option<String>,
    /// The timeout of one delivery attempt.
    pub timeout: Duration,
    /// How many times a node tries to deliver one event.
    pub attempts: u64,
}

impl Alerts {
    pub const MORE_WEBHOOKS_MAX: usize = 3;

    pub fn has_receiver(&self) -> bool {
        self.command.is_some() || self.webhook.is_some() || !self.more_webhooks.is_empty()
    }
}

impl Default for Alerts {
    fn default() -> Self {
        Self {
            min_severity: MinSeverity::Warning,
            command: None,
            webhook: None,
            more_webhooks: Vec::new(),
            proxy: None,
            timeout: Duration::from_secs(10),
            attempts: 10,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MinSeverity {
    Info,
    Warning,
    Critical,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Webhook {
    /// The URL is a secret, because chat services put their access token into its path.
    pub url: Secret,
    pub token_file: Option<PathBuf>,
    /// `None` means the system's CA certificates.
    pub ca: Option<PathBuf>,
}

impl Webhook {
    pub fn token(&self) -> Result<Option<Secret>, FileError> {
        let read = |path: &PathBuf| Secret::read("alerts.webhook_token_file", path);
        self.token_file.as_ref().map(read).transpose()
    }

    pub fn authorities(&self) -> Result<Option<Vec<CertificateDer<'static>>>, FileError> {
        let read = |path: &PathBuf| certificates("alerts.webhook_ca", path);
        self.ca.as_ref().map(read).transpose()
    }
}

/// Checks the section and builds its settings. A mistake is reported to `document` as `expected WHAT; got GOT`, and the
/// check continues. `Document::describe` supplies the WHAT for a value that had the wrong type.
pub(super) fn check(document: &Document, raw: RawAlerts) -> Alerts {
    let default = Alerts::default();
    let what = "\"info\", \"warning\" or \"critical\"";
    let min_severity = document.optional("alerts.min_severity", raw.min_severity, what, |text| match text {
        "info" => Some(MinSeverity::Info),
        "warning" => Some(MinSeverity::Warning),
        "critical" => Some(MinSeverity::Critical),
        _ => None,
    });
    let what = "a list of a program's absolute path and its arguments, such as [\"/usr/bin/logger\", \"-t\", \"pbx\"]";
    document.describe("alerts.command", what);
    if let Some(command) = &raw.command {
        let program = command.first().map_or("", String::as_str);
        if !program.starts_with('/') || command.iter().any(|word| word.contains('\0')) {
            document.reject("alerts.command", what, format!("the program {program:?}"));
        }
    }
    let token_file = file(document, "alerts.webhook_token_file", raw.webhook_token_file);
    let ca = file(document, "alerts.webhook_ca", raw.webhook_ca);
    let what = "a URL such as \"https://alerts.example.com/holdfast\"";
    document.describe("alerts.webhook", what);
    if let Some(Err(got)) = raw.webhook.as_deref().map(check_url) {
        document.reject("alerts.webhook", what, got);
    }
    let key = "alerts.more_webhooks";
    let more = raw.more_webhooks.unwrap_or_default();
    let what = &format!("a list of at most {} URLs", Alerts::MORE_WEBHOOKS_MAX);
    document.describe(key, what);
    let too_many = (more.len() > Alerts::MORE_WEBHOOKS_MAX).then_some("more");
    if let Some(got) = too_many.or(more.iter().find_map(|url| check_url(url).err())) {
        document.reject(key, what, got);
    }
    if raw.proxy.as_deref().is_some_and(|url| check_url(url).is_err()) {
        document.reject(
            "alerts.proxy",
            "a URL without a user name, such as \"http://proxy:3128\"",
            "another value",
        );
    }
    Alerts {
        more_webhooks: Vec::from_iter(more.into_iter().map(|url| Webhook {
            url: Secret(url),
            token_file: None,
            ca: None,
        })),
        proxy: raw.proxy,
        min_severity: min_severity.unwrap_or(default.min_severity),
        command: raw.command,
        webhook: raw.webhook.map(|url| Webhook {
            url: Secret(url),
            token_file,
            ca,
        }),
        timeout: document.millis("alerts.timeout_ms", raw.timeout_ms, default.timeout, 100..=300_000),
        attempts: document.number("alerts.attempts", raw.attempts, default.attempts, 1..=100),
    }
}

/// Checks an HTTP or HTTPS URL. The error is the GOT in `expected a URL …; got GOT`. It does not quote the URL, which
/// may contain a secret.
pub(crate) fn check_url(url: &str) -> Result<(), &'static str> {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let rest = rest.ok_or("one that does not begin with http:// or https://")?;
    if !rest.chars().all(|c| c.is_ascii_graphic() && !"<>`".contains(c)) {
        return Err("one with a space or another character that must be percent-encoded");
    }
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if authority.contains('@') {
        return Err("one with a user name, which is not supported (use `webhook_token_file`)");
    }
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    if !is_host || port.is_some_and(|port| !matches!(port.parse::<u16>(), Ok(1..))) {
        return Err("one without a valid host and port");
    }
    Ok(())
}
