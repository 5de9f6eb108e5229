//! Runs the same system calls on the mount and on a local file system, and compares the results line by line.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{assert_same, classes::directory_of, lab, linux_is_at_least, ready, seconds, start};
use holdfast_tests::lab::LabOptions;
use holdfast_tests::process::run_ok;

const CALLS: &str = include_str!("conformance/calls.py");

/// The output lines that may differ from a local file system.
///
/// `known_to_differ` covers the features that docs/internals/semantics.md lists as unsupported. The mount refuses them.
///
/// The other lines concern S_ISGID on a file that its group may not execute. That combination is not a set-id bit, but
/// the mark for mandatory locking, which Linux no longer has. FUSE_HANDLE_KILLPRIV_V2 does not clear it. For
/// `fallocate`, the protocol leaves the decision to the daemon. The daemon keeps the bit too, because it does not know
/// the caller's groups, on which ext4 bases its decision.
const DIFFERENT: &[&str] = &[
    "known_to_differ:",
    "set_id_bits: 2767 written by another:",
    "set_id_bits: 2767 truncated by another:",
    "set_id_bits: 2767 opened with O_TRUNC:",
    "set_id_bits: 2767 allocated by another:",
];

/// The output lines that may also differ for recordings. Recordings and logs are written sequentially, so the mount
/// reports them as having no holes instead of asking the disk how much space they use.
const WITHOUT_HOLES: &[&str] = &[
    "space_taken: not the hole behind it:",
    "space_taken: what was written into it:",
];

fn calls(directory: PathBuf) -> Vec<String> {
    let done = start(move || {
        let mut command = Command::new("python3");
        run_ok(command.args(["-c", CALLS]).arg(directory), seconds(600))
    });
    let said = done.within(seconds(610)).expect("the calls end");
    let said = said.unwrap_or_else(|error| panic!("{error:#}"));
    said.lines().map(str::to_owned).collect()
}

fn fresh(inside: &Path) -> tempfile::TempDir {
    let directory = tempfile::Builder::new()
        .prefix("conformance-")
        .tempdir_in(inside)
        .unwrap();
    // The script also makes calls as other users, who must be able to enter the directory.
    std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    directory
}

#[test]
fn system_calls_answer_as_on_a_local_file_system() {
    // By default, the truncation of a recording creates a file, which a local file system does not do.
    let lab = lab(LabOptions::default().set("recordings.keep_truncated", false));
    let active = ready(&lab);
    let there = fresh(Path::new("/var/tmp"));
    let there = calls(there.path().to_owned());
    // A class's extra guarantees, such as what `close` waits for, do not show in the results of these calls. Only the
    // way in which recordings report holes does.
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
        // FUSE reports birth times only since Linux 6.6.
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
