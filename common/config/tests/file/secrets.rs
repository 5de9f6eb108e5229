//! Tests that a password in the configuration never becomes visible to a user who could not read it before.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use holdfast_config::edit::{Replacement, replace};

use crate::directory::GOOD;

#[test]
fn neither_a_new_configuration_nor_its_backup_is_readable_by_everyone() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("holdfast.toml");
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for (before, after) in [(0o644, 0o600), (0o640, 0o640), (0o600, 0o600)] {
        fs::write(&file, "old").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(before)).unwrap();
        let replacement = Replacement::prepare(&file, "old".into(), "new").unwrap();
        assert_eq!(mode(&file.with_extension("toml.staged")), after);
        assert_eq!(mode(&replacement.commit().unwrap()), after);
        assert_eq!(mode(&file), after);
    }
}

#[test]
fn a_replaced_file_keeps_its_acl_and_inherits_none() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("holdfast.toml");
    fs::write(&file, "old").unwrap();
    let acl = || Command::new("getfacl").arg(&file).output().unwrap().stdout;
    for (entries, path) in [("d:u:1234:r", directory.path()), ("u:4321:r,g::-,o::-", &file)] {
        assert!(
            Command::new("setfacl")
                .args(["-m", entries])
                .arg(path)
                .status()
                .unwrap()
                .success()
        );
        let before = acl();
        replace(&file, "new").unwrap();
        assert_eq!(acl(), before);
    }
}

#[test]
fn an_error_for_status_quotes_no_password() {
    for mistake in [
        "[[unit]]\nname = 'x'\nstart = '/bin/pbx -p hunter2'",
        "[[unit]]\nname = 'x'\nstart = ['/bin/pbx']\nhealth_http = 'https://me:hunter2@pbx'",
        "[alerts]\nproxy = http://me:hunter2@proxy",
        "[alerts]\nwebhook 'https://chat.example/hunter2'",
    ] {
        let error =
            holdfast_config::parse_without_keys(Path::new("/a.toml"), &format!("{GOOD}\n{mistake}")).unwrap_err();
        assert!(error.to_string().contains("hunter2"), "{error}");
        let shown = error.without_secrets().to_string();
        assert!(shown.starts_with("/a.toml:") && !shown.contains("hunter2"), "{shown}");
    }
}
