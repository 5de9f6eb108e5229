//! Small functions on paths that the modules of this crate share.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_cluster::error::Error;
use holdfast_cluster::server::local_directories::binds;
use holdfast_config::Config;
use holdfast_health::status::words;
use holdfast_system::escape;

/// Returns the directories whose contents the cluster replicates: the units' binds, followed by the mount.
pub(crate) fn replicated_directories(config: &Config) -> Vec<PathBuf> {
    binds(&config.units)
        .into_iter()
        .chain([config.mount.path.clone()])
        .collect()
}

/// Lists the paths for a sentence, as in "/a, /b and /c".
pub(crate) fn list_paths(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> String {
    words::list(&Vec::from_iter(paths.into_iter().map(escape::path)))
}

/// Returns the error for a failed operation on a file. Its message is `what`, followed by the path.
pub(crate) fn file_error(what: &'static str, path: &Path, source: impl Into<io::Error>) -> Error {
    Error::File {
        what,
        path: path.to_owned(),
        source: source.into(),
    }
}
