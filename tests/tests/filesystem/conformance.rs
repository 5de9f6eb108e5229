//! What system calls answer on the mount and on a local file system: line by line the same.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{assert_same, classes::directory_of, lab, linux_is_at_least, ready, seconds, start};
use holdfast_tests::lab::LabOptions;
use holdfast_tests::process::run_ok;

const CALLS: &str = include_str!("conformance/calls.py");

/// What the kernel's protocol (FUSE_HANDLE_KILLPRIV_V2) leaves out: S_ISGID where the group may not execute, which isn't
/// a set-id bit but a mark for mandatory locks, which Linux no longer has. For `fallocate` the protocol leaves all to the daemon,
/// which does the same, for it isn't told the caller's groups, by which ext4 decides.
/// What semantics.md says isn't there is refused.
const DIFFERENT: &[&str] = &[
    "known_to_differ:",
    "set_id_bits: 2767 written by another:",
    "set_id_bits: 2767 truncated by another:",
    "set_id_bits: 2767 opened with O_TRUNC:",
    "set_id_bits: 2767 allocated by another:",
];

/// Recordings and logs are written from their beginning to their end: what they take isn't asked of the disk.
const WITHOUT_HOLES: &[&str] = &[
    "space_taken: not the hole behind it:",
    "space_taken: what was written into it:",
];

fn calls(folder: PathBuf) -> Vec<String> {
    let done = start(move || {
        let mut command = Command::new("python3");
        run_ok(command.args(["-c", CALLS]).arg(folder), seconds(600))
    });
    let said = done.within(seconds(610)).expect("the calls end");
    let said = said.unwrap_or_else(|error| panic!("{error:#}"));
    said.lines().map(str::to_owned).collect()
}

fn fresh(inside: &Path) -> tempfile::TempDir {
    let folder = tempfile::Builder::new()
        .prefix("conformance-")
        .tempdir_in(inside)
        .unwrap();
    // The calls of other users come through it.
    std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

#[test]
fn system_calls_answer_as_on_a_local_file_system() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let there = fresh(Path::new("/var/tmp"));
    let there = calls(there.path().to_owned());
    // What a class promises beyond, no call says. Recordings differ in their close and in how holes are reported.
    for class in ["default", "database", "recordings"] {
        println!("class {class}");
        let here = fresh(&directory_of(class, &active.mnt()));
        let known = if class == "recordings" { WITHOUT_HOLES } else { &[] };
        must_be_the_same(&calls(here.path().to_owned()), &there, known);
    }
    assert_same(&lab);
}

fn must_be_the_same(here: &[String], there: &[String], known: &[&str]) {
    let differ: Vec<String> = here
        .iter()
        .zip(there)
        .filter(|(here, there)| here != there)
        .filter(|(here, _)| !DIFFERENT.iter().chain(known).any(|known| here.starts_with(known)))
        // FUSE passes on birth times from Linux 6.6.
        .filter(|(here, _)| linux_is_at_least([6, 6]) || !here.starts_with("births:"))
        .map(|(here, there)| format!("mount: {here}\nlocal: {there}"))
        .collect();
    assert!(
        differ.is_empty(),
        "{} lines differ:\n{}",
        differ.len(),
        differ.join("\n")
    );
    assert_eq!(here.len(), there.len());
    assert!(here.len() > 250, "only {} lines", here.len());
}
