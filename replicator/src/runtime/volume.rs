//! Detects that the store's volume is not mounted. The mount point is then empty, and a new store in it would have a
//! vote. Two such nodes would create a new, empty file system, and the PBX would use it.

use holdfast_storage::error::StoreError;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The marker file that names a store on a separate volume. It is next to the configuration, outside that volume.
const MARK: &str = "store-volume";

/// Returns true if the store is on another volume than `beside`, the directory of the configuration.
fn is_apart(store: &Path, beside: &Path) -> io::Result<bool> {
    Ok(store.metadata()?.dev() != beside.metadata()?.dev())
}

/// Records whether an open store is on a separate volume.
pub(crate) fn remember(store: &Path, beside: &Path) {
    let mark = beside.join(MARK);
    let text = format!("{}\n", store.display());
    let noted = is_apart(store, beside).and_then(|is_apart| {
        if is_apart && !is_noted(store, &mark) {
            holdfast_config::atomic_file::write(&mark, text.as_bytes(), 0o644)?;
        }
        Ok(())
    });
    if let Err(error) = noted {
        tracing::warn!(%error, path = %mark.display(), "cannot record that the store is on a separate volume; a start without that volume mounted will not be detected");
    }
}

/// Returns true if the marker file names this store.
fn is_noted(store: &Path, mark: &Path) -> bool {
    std::fs::read_to_string(mark).is_ok_and(|text| Path::new(text.trim_end()) == store)
}

/// Refuses to create a store in this directory if its volume is not mounted.
pub(crate) fn refuse_unmounted(store: &Path, beside: &Path) -> Result<(), StoreError> {
    let mark = beside.join(MARK);
    if !is_noted(store, &mark) || is_apart(store, beside).unwrap_or(false) {
        return Ok(());
    }
    Err(StoreError::Identity {
        path: store.display().to_string(),
        why: format!(
            "there is no store here, and the directory is on the same volume as {}, but this node's store was on a \
             separate volume. Mount that volume, and add `RequiresMountsFor=` to the unit so that it is mounted \
             first. To create a new store here instead, remove {}",
            beside.display(),
            mark.display()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_volume_is_detected_only_if_the_store_had_its_own() {
        let folder = tempfile::tempdir().expect("a folder");
        let (store, beside) = (folder.path().join("store"), folder.path().join("etc"));
        for path in [&store, &beside] {
            std::fs::create_dir(path).expect("makes it");
        }
        remember(&store, &beside);
        refuse_unmounted(&store, &beside).expect("it never had one");
        std::fs::write(beside.join(MARK), format!("{}\n", store.display())).expect("writes");
        let said = refuse_unmounted(&store, &beside)
            .expect_err("its volume isn't there")
            .to_string();
        assert!(said.contains("Mount that volume"), "{said}");
        std::fs::write(beside.join(MARK), "/elsewhere\n").expect("writes");
        refuse_unmounted(&store, &beside).expect("that was another store");
    }
}
