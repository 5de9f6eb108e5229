//! Detects that the store's volume is not mounted. The mount point is then empty, and a new store in it would have a
//! vote. Two such nodes would create a new, empty file system, and the PBX would use it.

use holdfast_config::atomic_file;
use holdfast_storage::error::StoreError;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The marker file that names a store on a separate volume. It is next to the configuration, outside that volume.
const MARKER_FILE: &str = "store-volume";

/// Returns true if the store is on another volume than `config_dir`, the directory of the configuration.
fn is_on_separate_volume(store: &Path, config_dir: &Path) -> io::Result<bool> {
    Ok(store.metadata()?.dev() != config_dir.metadata()?.dev())
}

/// Records whether an open store is on a separate volume.
pub(crate) fn remember(store: &Path, config_dir: &Path) {
    let marker = config_dir.join(MARKER_FILE);
    let text = format!("{}\n", store.display());
    let recorded = match is_on_separate_volume(store, config_dir) {
        Ok(true) if !is_recorded(store, &marker) => atomic_file::write(&marker, text.as_bytes(), 0o644),
        other => other.map(drop),
    };
    if let Err(error) = recorded {
        tracing::warn!(%error, path = %marker.display(), "cannot record that the store is on a separate volume; a start without that volume mounted will not be detected");
    }
}

/// Returns true if the marker file names this store.
fn is_recorded(store: &Path, marker: &Path) -> bool {
    std::fs::read_to_string(marker).is_ok_and(|text| Path::new(text.trim_end()) == store)
}

/// Refuses to create a store in this directory if its volume is not mounted.
pub(crate) fn refuse_unmounted(store: &Path, config_dir: &Path) -> Result<(), StoreError> {
    let marker = config_dir.join(MARKER_FILE);
    if !is_recorded(store, &marker) || is_on_separate_volume(store, config_dir).unwrap_or(false) {
        return Ok(());
    }
    Err(StoreError::Identity {
        path: store.display().to_string(),
        why: format!(
            "there is no store here, and the directory is on the same volume as {}, but this node's store was on a \
             separate volume. Mount that volume, and add `RequiresMountsFor=` to the unit so that it is mounted \
             first. To create a new store here instead, remove {}",
            config_dir.display(),
            marker.display()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_volume_is_detected_only_if_the_store_had_its_own() {
        let directory = tempfile::tempdir().expect("a folder");
        let (store, config_dir) = (directory.path().join("store"), directory.path().join("etc"));
        for path in [&store, &config_dir] {
            std::fs::create_dir(path).expect("makes it");
        }
        remember(&store, &config_dir);
        refuse_unmounted(&store, &config_dir).expect("it never had one");
        std::fs::write(config_dir.join(MARKER_FILE), format!("{}\n", store.display())).expect("writes");
        let said = refuse_unmounted(&store, &config_dir)
            .expect_err("its volume isn't there")
            .to_string();
        assert!(said.contains("Mount that volume"), "{said}");
        std::fs::write(config_dir.join(MARKER_FILE), "/elsewhere\n").expect("writes");
        refuse_unmounted(&store, &config_dir).expect("that was another store");
    }
}
