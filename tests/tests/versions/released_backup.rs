//! Backups that the job of a release made. `scripts/record-backup.sh` shows what they contain.

use std::fs;
use std::path::Path;

use holdfast_tests::lab::options::find_binaries;

use crate::common::content;
use crate::common::disks::{self, command};

#[test]
fn a_backup_of_release_0_2_0_is_restored() {
    assert_is_restored("fixtures/backup-5a04c3b.tar.xz");
}

#[test]
fn a_backup_of_release_0_5_0_is_restored() {
    assert_is_restored("fixtures/backup-d983fd46.tar.xz");
}

fn assert_is_restored(fixture: &str) {
    let directory = disks::directory();
    let root = directory.path().to_str().unwrap();
    command(&["tar", "-xf", fixture, "-C", root]);
    fs::write(format!("{root}/password"), "test").unwrap();
    let holdfast = find_binaries(None).unwrap().join("holdfast");
    let restore = r#"RESTIC_CACHE_DIR="$1/cache" "$0" backup restore --yes --to "$1/out" \
        --repository "$1/repository" --password-file "$1/password""#;
    command(&["sh", "-c", restore, holdfast.to_str().unwrap(), root]);

    let out = directory.path().join("out");
    assert_eq!(content(&out.join("settings")), b"a setting\n");
    assert_eq!(content(&out.join("calls/first")), b"a recording\n");
    assert_eq!(fs::read_link(out.join("link")).unwrap(), Path::new("calls/first"));
    let mut caller = [0; 2];
    rustix::fs::getxattr(out.join("calls/first"), "user.caller", &mut caller).unwrap();
    assert_eq!(&caller, b"42");
}
