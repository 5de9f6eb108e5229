//! Checks the paths of the store, the mount point and the socket. They must be absolute, and the mount must not hide
//! the store or the socket.

use std::path::{Component, Path, PathBuf};

use crate::defaults::{MIB, SOCKET};
use crate::document::Document;
use crate::{Config, Mount, Store, Timers, raw};

/// The kernel's limit for the path of a Unix socket, without the terminating zero.
const SOCKET_PATH_BYTES_MAX: usize = 107;

pub(crate) fn store(document: &Document, raw: raw::Store) -> Store {
    let default = Store::default();
    let log_mib = document.number("store.log_mib", raw.log_mib, default.log_bytes / MIB, 64..=64 * 1024);
    Store {
        path: absolute(document, "store.path", raw.path, default.path),
        log_bytes: log_mib * MIB,
    }
}

pub(crate) fn mount(document: &Document, raw: raw::Mount, timers: &Timers) -> Mount {
    let default = Mount::default();
    let path = absolute(document, "mount.path", raw.path, default.path);
    let key = "mount.request_deadline_ms";
    let request_deadline = document.millis(key, raw.request_deadline_ms, default.request_deadline, 1000..=120_000);
    if request_deadline <= timers.grace && document.is_valid(key) && document.is_valid("timers.grace_ms") {
        let grace_ms = timers.grace.as_millis();
        let what = format!("more than {grace_ms} ms (timers.grace_ms), so that requests outlast the grace period");
        document.reject(key, what, format!("{} ms", request_deadline.as_millis()));
    }
    Mount { path, request_deadline }
}

pub(crate) fn socket(document: &Document, raw: Option<String>) -> PathBuf {
    let path = absolute(document, "socket", raw, PathBuf::from(SOCKET));
    let length = path.as_os_str().len();
    if length > SOCKET_PATH_BYTES_MAX {
        let what = format!("a path of at most {SOCKET_PATH_BYTES_MAX} bytes, the kernel's limit for a socket");
        document.reject("socket", what, format!("{length} bytes"));
    }
    path
}

/// Checks that the mount does not hide the store, the socket or the TLS files, which the daemon needs.
pub(crate) fn apart(document: &Document, config: &Config) {
    let (store, mount) = (&config.store.path, &config.mount.path);
    if !document.is_valid("mount.path") {
        return;
    }
    if (store.starts_with(mount) || mount.starts_with(store)) && document.is_valid("store.path") {
        let what = "two different directories for store.path and mount.path, neither inside the other";
        let got = format!("{} and {}", store.display(), mount.display());
        document.reject("mount.path", what, got);
    }
    let tls = &config.tls;
    for (key, path) in [
        ("socket", &config.socket),
        ("tls.ca", &tls.ca),
        ("tls.cert", &tls.cert),
        ("tls.key", &tls.key),
    ] {
        if path.starts_with(mount) {
            let what = format!(
                "a path outside {} (mount.path), because the mount would hide it",
                mount.display()
            );
            document.reject(key, what, path.display());
        }
    }
}

/// Returns the location of the data for one of a unit's `binds`, which is the same path below the mount.
pub fn link_target(mount: &Path, link: &Path) -> PathBuf {
    mount.join(link.strip_prefix("/").unwrap_or(link))
}

/// Checks that no bind overlaps another one or Holdfast's own paths, because the data of a bind is available only on
/// the active node.
pub(crate) fn binds_apart(document: &Document, config: &Config) {
    let own = [
        &config.mount.path,
        &config.store.path,
        &config.socket,
        &config.file,
        &config.tls.key,
    ];
    let binds = || config.units.iter().flat_map(|unit| &unit.binds);
    // Nothing can be kept local below a symbolic link.
    let mounted = Vec::from_iter(config.units.iter().flat_map(|unit| unit.as_written().binds));
    for (index, unit) in config.units.iter().enumerate() {
        let is_outside = |path: &&PathBuf| !mounted.iter().any(|bind| path.starts_with(bind) && *path != bind);
        if let Some(path) = unit.keep_local.iter().find(is_outside) {
            let key = format!("unit[{index}].keep_local");
            document.reject(&key, "a directory inside one of the `binds`", format!("{path:?}"));
        }
        for path in &unit.binds {
            // Several units may name the same directory.
            let others = binds().filter(|other| *other != path);
            let mut taken = own.into_iter().chain(others).filter(|it| it.is_absolute());
            if let Some(other) = taken.find(|other| other.starts_with(path) || path.starts_with(other)) {
                let name = if unit.links.contains(path) { "links" } else { "binds" };
                let key = format!("unit[{index}].{name}");
                let what =
                    "a directory that overlaps neither another bind nor Holdfast's mount, store and configuration";
                document.reject(&key, what, format!("{path:?} and {other:?}"));
            }
        }
    }
}

/// Checks an absolute path. `default` is also the example in the error message.
pub(crate) fn absolute(document: &Document, key: &str, raw: Option<String>, default: PathBuf) -> PathBuf {
    let what = format!("an absolute path below / without \"..\", such as {default:?}");
    let parse = |text: &str| {
        let path = Path::new(text);
        let climbs = path.components().any(|part| matches!(part, Component::ParentDir));
        // Repeated slashes and single dots are dropped, so that paths can be compared.
        (path.is_absolute() && !climbs && path.parent().is_some()).then(|| path.components().collect())
    };
    document.optional(key, raw, &what, parse).unwrap_or(default)
}
