//! A configuration as a flat list of effective values, for comparing it between nodes and with what is in effect.
//!
//! Comments, layout and omitted defaults do not show here. Nodes and units are keyed by name, as in `unit.pbx.start`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use crate::monitoring::Monitoring;
use crate::writer::{millis, number, path_near};
use crate::{Config, render};

/// The value of each key, in TOML notation.
pub type Settings = BTreeMap<String, String>;

/// The tables that `holdfast config apply` distributes, in addition to the other keys that `is_shared` accepts.
pub(crate) const SHARED_TABLES: [&str; 7] = ["timers", "vip", "classes", "floors", "alerts", "recordings", "archive"];
/// The only key in `SHARED_TABLES` that may differ between nodes.
pub(crate) const OWN_KEY: &str = "vip.interface";

/// Returns true if `holdfast config apply` distributes the key.
pub fn is_shared(key: &str) -> bool {
    let section = section(key);
    key == "cluster.name"
        || is_priority(key)
        || section == "unit"
        || (SHARED_TABLES.contains(&section) && key != OWN_KEY)
}

/// Returns true for a node's priority, and for the settings that depend on priorities.
pub fn is_priority(key: &str) -> bool {
    key == "cluster.remote_mbit_s"
        || key.starts_with("cluster.failback")
        || (key.starts_with("cluster.nodes.") && key.ends_with(".priority"))
}

/// Returns true if the key must have the same value on all nodes. That includes the addresses, which `holdfast node`
/// distributes.
pub fn must_be_equal(key: &str) -> bool {
    is_shared(key) || section(key) == "cluster"
}

/// Returns the first part of a key, such as `timers` or `unit`.
pub fn section(key: &str) -> &str {
    key.split(['.', '[']).next().unwrap_or(key)
}

/// Returns the keys whose values differ, including those that only one side has.
pub fn differing<'a>(one: &'a Settings, other: &'a Settings) -> impl Iterator<Item = &'a String> {
    let keys: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    keys.into_iter().filter(|key| one.get(*key) != other.get(*key))
}

pub fn of(config: &Config, monitoring: &Monitoring) -> Settings {
    let mut out = render::write(config, "");
    // `render` omits `[web]` and `[alerts]`, and these values are not fit for a file, because the URLs are disguised.
    let near = |file: &PathBuf| path_near(&config.file, file);
    if let Some(web) = &monitoring.web {
        out.table("web");
        out.set("listen", web.listen.to_string());
        out.optional("cert", web.tls.as_ref().map(|tls| near(&tls.cert)));
        out.optional("key", web.tls.as_ref().map(|tls| near(&tls.key)));
        out.optional("token_file", web.token_file.as_ref().map(near));
        out.optional("password_file", web.password_file.as_ref().map(near));
    }
    let alerts = &monitoring.alerts;
    out.table("alerts");
    out.set("min_severity", format!("{:?}", alerts.min_severity).to_lowercase());
    out.optional("command", alerts.command.clone());
    if let Some(webhook) = &alerts.webhook {
        out.set("webhook", disguise(webhook.url.expose()));
        out.optional("webhook_token_file", webhook.token_file.as_ref().map(near));
        out.optional("webhook_ca", webhook.ca.as_ref().map(near));
    }
    let more = alerts.more_webhooks.iter().map(|more| disguise(more.url.expose()));
    out.list("more_webhooks", more);
    out.optional("proxy", alerts.proxy.clone());
    out.set("timeout_ms", millis(alerts.timeout));
    out.set("attempts", number(alerts.attempts));
    out.settings
}

/// Replaces the path of a URL, which may be an access token, by a fingerprint that can still be compared.
fn disguise(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!(
        "{scheme}://{host}/<fingerprint {}>",
        &blake3::hash(url.as_bytes()).to_hex()[..8]
    )
}
