//! Turns the raw file into a `Config`. The certificates and the key are checked in `tls_files`.

use std::time::Duration;

use crate::document::Document;
use crate::error::ConfigError;
use crate::monitoring::{self, Monitoring};
use crate::{Config, Scrub, Tls, classes, cluster, defaults, floors, paths, raw, timers, units, vip, watchdog};

/// Returns the configuration, or its first error.
pub(crate) fn config(document: &Document) -> Result<Config, ConfigError> {
    complete(document).map(|(config, _)| config)
}

/// Returns the configuration together with `[web]` and `[alerts]`, or the first error.
pub(crate) fn complete(document: &Document) -> Result<(Config, Monitoring), ConfigError> {
    let draft = draft(document);
    document.finish()?;
    Ok(draft.expect("a file without errors has a draft"))
}

/// Checks every key and records the errors in `document`. A key that has an error gets a substitute value.
///
/// Returns `None` if the file is not TOML.
pub(crate) fn draft(document: &Document) -> Option<(Config, Monitoring)> {
    let raw = document.parse()?;
    version(document, raw.version);
    let priorities = raw
        .cluster
        .as_ref()
        .map(|raw| cluster::priorities(document, raw))
        .unwrap_or_default();
    let cluster = cluster::check(document, raw.cluster);
    let timers = timers::check(document, &raw.timers);
    let config = Config {
        file: document.file.clone(),
        this: cluster::this(document, raw.node, &cluster),
        socket: paths::socket(document, raw.socket),
        tls: tls(document, raw.tls),
        store: paths::store(document, raw.store),
        floors: floors::check(document, &raw.floors),
        mount: paths::mount(document, raw.mount, &timers),
        scrub: scrub(document, &raw.scrub),
        recordings: crate::recordings::check(document, &raw.recordings, raw.archive),
        classes: classes::check(document, raw.classes),
        vip: raw
            .vip
            .map(|raw| vip::check(document, raw, &cluster.nodes, priorities, &timers)),
        watchdog: raw.watchdog.map(|raw| watchdog::check(document, raw)),
        units: units::check(document, raw.unit),
        cluster,
        priorities,
        timers,
    };
    paths::apart(document, &config);
    paths::binds_apart(document, &config);
    crate::recordings::apart(document, &config);
    let monitoring = monitoring::check(document, raw.web, raw.alerts, &config.cluster.nodes[config.this]);
    Some((config, monitoring))
}

fn scrub(document: &Document, raw: &raw::Scrub) -> Scrub {
    let default = Scrub::default();
    let every_h = document.number("scrub.every_h", raw.every_h, default.every.as_secs() / 3600, 1..=720);
    let mib_s = document.number("scrub.mib_s", raw.mib_s, default.rate / defaults::MIB, 1..=10_000);
    Scrub {
        every: Duration::from_secs(every_h * 3600),
        rate: mib_s * defaults::MIB,
    }
}

fn version(document: &Document, version: Option<u64>) {
    let what = "version = 1, the only format that this release reads";
    if let Some(other) = document.present("version", version, what).filter(|found| *found != 1) {
        document.reject("version", what, other);
    }
}

fn tls(document: &Document, raw: Option<raw::Tls>) -> Tls {
    let raw = document.present("tls", raw, "a table [tls] with the keys ca, cert and key");
    let raw = raw.unwrap_or_else(|| {
        document.ignore("tls");
        raw::Tls::default()
    });
    let file = |key: &str, value, content: &str, example: &str| {
        let what = format!("the path of {content}, such as {example:?}");
        let resolve = |path: &str| (!path.is_empty()).then(|| document.directory().join(path));
        document.required(key, value, &what, resolve).unwrap_or_default()
    };
    Tls {
        ca: file("tls.ca", raw.ca, "the CA certificate", "ca.pem"),
        cert: file("tls.cert", raw.cert, "this node's certificate", "node.pem"),
        key: file("tls.key", raw.key, "this node's private key", "node.key"),
    }
}

pub(crate) fn is_word(text: &str, longest: usize, allowed: impl Fn(char) -> bool) -> bool {
    (1..=longest).contains(&text.len()) && text.chars().all(allowed)
}
