//! A configuration as a flat list of effective values, for comparing it between nodes and with what is in effect.
//!
//! Comments, layout and omitted defaults do not show here. Nodes and units are keyed by name, as in `unit.pbx.start`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use toml::Value;

use crate::monitoring::Monitoring;
use crate::{Config, key, render};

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
    let mut settings = Settings::new();
    let rendered: toml::Table = render(config).parse().expect("`render` writes valid TOML");
    flatten("", rendered.into(), &mut settings);
    let directory = config.file.parent().unwrap_or(Path::new("/"));
    for (key, value) in of_monitoring(monitoring, directory) {
        settings.extend(value.map(|value| (key.to_owned(), value.to_string())));
    }
    settings
}

fn flatten(key: &str, value: Value, settings: &mut Settings) {
    match value {
        Value::Table(table) => {
            for (name, value) in table {
                flatten(&key::join(key, &name), value, settings);
            }
        }
        Value::Array(list) if list.first().is_some_and(Value::is_table) => {
            // The key of the list itself gets the names of its elements, so that their order is compared too.
            let mut names = Vec::new();
            for mut element in list {
                let name = element.as_table_mut().and_then(|table| table.remove("name"));
                let name = name.as_ref().and_then(Value::as_str).unwrap_or_default();
                flatten(&key::join(key, name), element, settings);
                names.push(name.to_owned());
            }
            settings.insert(key.to_owned(), Value::from(names).to_string());
        }
        value => drop(settings.insert(key.to_owned(), value.to_string())),
    }
}

fn of_monitoring(monitoring: &Monitoring, directory: &Path) -> [(&'static str, Option<Value>); 14] {
    let (web, alerts) = (monitoring.web.as_ref(), &monitoring.alerts);
    let (tls, webhook) = (web.and_then(|web| web.tls.as_ref()), alerts.webhook.as_ref());
    let path = |path: Option<&PathBuf>| {
        path.map(|path| Value::from(path.strip_prefix(directory).unwrap_or(path).to_string_lossy().as_ref()))
    };
    let number = |number: u64| i64::try_from(number).ok().map(Value::from);
    [
        ("web.listen", web.map(|web| web.listen.to_string().into())),
        ("web.cert", path(tls.map(|tls| &tls.cert))),
        ("web.key", path(tls.map(|tls| &tls.key))),
        ("web.token_file", path(web.and_then(|web| web.token_file.as_ref()))),
        (
            "web.password_file",
            path(web.and_then(|web| web.password_file.as_ref())),
        ),
        (
            "alerts.min_severity",
            Some(format!("{:?}", alerts.min_severity).to_lowercase().into()),
        ),
        ("alerts.command", alerts.command.clone().map(Value::from)),
        (
            "alerts.webhook",
            webhook.map(|webhook| disguise(webhook.url.expose()).into()),
        ),
        (
            "alerts.webhook_token_file",
            path(webhook.and_then(|webhook| webhook.token_file.as_ref())),
        ),
        (
            "alerts.webhook_ca",
            path(webhook.and_then(|webhook| webhook.ca.as_ref())),
        ),
        (
            "alerts.more_webhooks",
            (!alerts.more_webhooks.is_empty())
                .then(|| Vec::from_iter(alerts.more_webhooks.iter().map(|it| disguise(it.url.expose()))).into()),
        ),
        ("alerts.proxy", alerts.proxy.clone().map(Value::from)),
        ("alerts.timeout_ms", number(crate::check::to_ms(alerts.timeout))),
        ("alerts.attempts", number(alerts.attempts)),
    ]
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
