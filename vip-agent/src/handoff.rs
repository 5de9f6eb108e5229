//! Keeps a copy of the configuration in effect for the next agent, so that it can adopt the running units even if the
//! file has been edited meanwhile. The copy is next to the socket and does not outlive a graceful stop or a reboot.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use holdfast_config::{Config, ConfigError, Review, Unit};
use tracing::warn;

fn path(socket: &Path) -> PathBuf {
    socket.with_extension("units").join("in-effect.toml")
}

/// Writes the copy, with `units` in place of the configuration's own. After a failure, it removes the outdated copy.
pub(crate) fn save(config: &Config, units: Vec<Unit>) {
    let path = path(&config.socket);
    let text = holdfast_config::render(&Config {
        units,
        ..config.clone()
    });
    if let Err(error) = replace(&path, &text) {
        warn!(%error, "cannot write {}, so the next agent will know only the units in the file", path.display());
        remove(&config.socket);
    }
}

/// Replaces a file in one step. Only root can read it, because commands may contain secrets.
/// It is not synced, because it need not outlast a reboot and the disk may stall.
#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut options = fs::File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&new)?
        .write_all(text.as_bytes())?;
    fs::rename(new, path)
}

#[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
pub(crate) fn remove(socket: &Path) {
    // A copy that stays only makes the next agent look for units that do not run.
    let _ = fs::remove_file(path(socket));
}

/// Returns the configuration that the previous agent has left, or `None` if there is no valid one.
pub(crate) fn load(file: &Path, socket: &Path) -> Option<Config> {
    let text = fs::read_to_string(path(socket)).ok()?;
    let parsed = holdfast_config::parse_without_keys(file, &text);
    parsed
        .inspect_err(|error| warn!(%error, "ignoring {}", path(socket).display()))
        .ok()
}

/// Reads the file. If it is invalid, returns the configuration that the previous agent has left, if any.
pub fn load_config(file: &Path) -> Result<Config, ConfigError> {
    holdfast_config::load_without_keys(file).or_else(|error| {
        // The copy is next to the socket, whose path may still be readable from the invalid file.
        let named = Review::of_file(file)
            .ok()
            .and_then(|review| Some(review.draft()?.socket.clone()));
        let is_default = file == Path::new(holdfast_config::defaults::CONFIG_FILE);
        let socket = named.or_else(|| is_default.then(|| holdfast_config::defaults::SOCKET.into()));
        socket.and_then(|socket| load(file, &socket)).ok_or(error)
    })
}
