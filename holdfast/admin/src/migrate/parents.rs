//! Creates the directories above the copy of a linked directory.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use holdfast_beneath::RootedPath;

/// Gives each directory above the copy the owner and mode of its original, so the same users can pass through it.
pub fn create_parents(mount: &Path, directory: &Path) -> io::Result<()> {
    let mut copy = RootedPath::open_root(mount)?;
    for name in directory.parent().into_iter().flat_map(|parent| parent.iter().skip(1)) {
        copy = copy.join(name);
        let original = std::fs::metadata(Path::new("/").join(copy.relative()))?;
        copy.create_directory()?;
        copy.set_directory_access((original.uid(), original.gid()), original.mode())?;
    }
    Ok(())
}
