//! Keeps the files that can hold a password closed to other users, whichever release or editor has written them.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_config::edit::safe_mode;
use holdfast_config::monitoring::WEB_TOKEN;
use holdfast_config::text;
use holdfast_system::directories::entries;
use holdfast_system::safe_path::RootedPath;

use super::named_by_backup;
use crate::server::SETTINGS_FILE;
use crate::server::profiles::RECORD_FILE;

/// Restricts the configuration `file` and the other such files, and returns those that it has changed or has failed to
/// change. The secret files that the configuration names are not among them, because Holdfast refuses to use those
/// while they are open.
pub(crate) fn restrict(file: &Path) -> Vec<(PathBuf, io::Result<()>)> {
    let settings = file.with_file_name(SETTINGS_FILE);
    let named = text::read(&settings).ok();
    // A certificate is public, and other programs may need it.
    let lines = named.iter().flat_map(|text| text.lines());
    let named = lines
        .filter(|line| !line.contains("RESTIC_CACERT"))
        .flat_map(named_by_backup);
    let own = [
        file.to_owned(),
        settings,
        file.with_file_name(WEB_TOKEN),
        file.with_file_name(RECORD_FILE),
    ];
    let own = own.iter().filter_map(|path| path.canonicalize().ok());
    own.flat_map(with_copies)
        .chain(named.filter(|path| path.is_absolute()))
        .filter(|path| path.symlink_metadata().is_ok_and(|found| is_open_file(&found)))
        .map(|path| {
            let result = restrict_one(&path);
            (path, result)
        })
        .collect()
}

/// Returns the file, and those next to it whose names begin with its name, such as `holdfast.toml.bak`.
fn with_copies(file: PathBuf) -> impl Iterator<Item = PathBuf> {
    entries(&file.with_file_name(""))
        .filter(move |path| path.as_os_str().as_bytes().starts_with(file.as_os_str().as_bytes()))
}

fn is_open_file(found: &std::fs::Metadata) -> bool {
    found.is_file() && safe_mode(found.mode()) != found.mode()
}

fn restrict_one(path: &Path) -> io::Result<()> {
    let node = RootedPath::entry(path)?.node()?;
    node.set_mode(safe_mode(node.metadata()?.mode()))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test owns the directory")]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn the_files_of_an_earlier_release_and_their_copies_become_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let settings = format!(
            "RESTIC_PASSWORD_FILE={}\nRESTIC_CACERT={}\n",
            path("restic").display(),
            path("ca.pem").display()
        );
        let modes = [
            ("holdfast.toml", 0o644, 0o600),
            ("holdfast.toml.bak", 0o644, 0o600),
            ("holdfast.toml~", 0o640, 0o640),
            (SETTINGS_FILE, 0o664, 0o600),
            ("restic", 0o444, 0o400),
            ("ca.pem", 0o644, 0o644),
        ];
        for (name, before, _) in modes {
            fs::write(path(name), &settings).unwrap();
            fs::set_permissions(path(name), Permissions::from_mode(before)).unwrap();
        }
        symlink(path("ca.pem"), path("holdfast.toml.link")).unwrap();

        assert_eq!(restrict(&path("holdfast.toml")).len(), 4);

        for (name, _, after) in modes {
            assert_eq!(path(name).metadata().unwrap().mode() & 0o777, after, "{name}");
        }
        assert!(restrict(&path("holdfast.toml")).is_empty());
    }
}
