//! The file next to the configuration that records that this node's cluster has had a file system. It outlasts the
//! store, so a node whose store is lost does not take itself for the member of a new cluster.

use std::io::{self, ErrorKind};
use std::path::Path;

pub const NAME: &str = "member";

/// Returns the file's contents. They name the cluster, so a file that is left from another cluster means nothing.
pub fn contents(cluster_id: &str) -> String {
    format!("{cluster_id}\n")
}

/// Returns true if this cluster has had a file system. A file that is empty or cannot be read counts as such a record.
pub(crate) fn is_recorded(directory: &Path, cluster_id: &str) -> bool {
    match std::fs::read_to_string(directory.join(NAME)) {
        Ok(text) => text.trim().is_empty() || text.trim() == cluster_id,
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

pub fn record(directory: &Path, cluster_id: &str) -> io::Result<()> {
    if is_recorded(directory, cluster_id) {
        return Ok(());
    }
    holdfast_config::atomic_file::write(&directory.join(NAME), contents(cluster_id).as_bytes(), 0o644)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_holds_for_its_own_cluster() {
        let directory = tempfile::tempdir().unwrap();
        assert!(!is_recorded(directory.path(), "aa"));
        record(directory.path(), "aa").unwrap();
        assert!(is_recorded(directory.path(), "aa") && !is_recorded(directory.path(), "bb"));
    }
}
