//! Creates the parents of a migrated directory's copy. For /var/lib/pbx, those are `var` and `var/lib` in the mount.

use std::io;
use std::path::Path;

use holdfast_config::link_target;
use holdfast_system::directories::create_like;
use holdfast_system::safe_path::RootedPath;

/// Gives each directory above the copy the owner and mode of its original, so the same users can pass through it.
pub fn create_parents(mount: &Path, directory: &Path) -> io::Result<()> {
    let original = directory.parent().unwrap_or(directory);
    create_like(
        &RootedPath::open_root(mount)?.join(link_target(Path::new(""), original)),
        original,
    )
}
