//! The previous content of truncated, replaced and deleted recordings.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use holdfast_tests::lab::Node;
use holdfast_tests::lab::cluster_status::of_node;

use super::{calls, listed, names_in, noise, options, parts_of, run, wait_until};
use crate::common::classes::directory_of;
use crate::common::{assert_same, content, lab, ready, seconds, stop, wait_other, wait_problem};

fn kept_versions(node: &Node) -> Option<u64> {
    of_node(node).unwrap()["recordings"]["kept_versions"].as_u64()
}

#[test]
fn truncated_audio_becomes_an_ordinary_file_beside_the_recording() {
    let lab = lab(options());
    let first = ready(&lab);
    let directory = directory_of("recordings", &first.mnt());
    // The three files cover the ways to keep the audio: a small file is copied in one log entry, a large one gives its
    // name to a new inode (the mount keeps showing the old inode number), and a hard-linked one is copied in pieces.
    let assert_files = |path: &Path, len| {
        assert_eq!(content(path), b"after");
        let parts = parts_of(path);
        assert_eq!(parts.len(), 2, "{parts:?}");
        for (part, seed) in parts.iter().zip(1..) {
            assert!(content(part) == noise(seed, len), "{part:?}");
            let found = part.metadata().unwrap();
            assert_eq!((found.mode() & 0o777, found.nlink()), (0o640, 1));
            assert_ne!(found.ino(), path.metadata().unwrap().ino());
        }
    };
    let files = [("large", 3 << 20), ("linked", 3 << 20), ("small", 5000)];
    for (name, len) in files {
        let path = directory.join(name);
        fs::write(&path, noise(1, len)).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        if name == "linked" {
            fs::hard_link(&path, first.mnt().join("second-name")).unwrap();
        }
        let earlier = File::options().read(true).write(true).open(&path).unwrap();
        let before = earlier.metadata().unwrap();
        fs::write(&path, noise(2, len)).unwrap();
        earlier.set_len(0).unwrap();
        earlier.write_all_at(b"after", 0).unwrap();
        earlier.sync_all().unwrap();
        let after = path.metadata().unwrap();
        assert_eq!(
            (after.ino(), after.mode(), after.len()),
            (before.ino(), before.mode(), 5)
        );
        assert_files(&path, len);
    }
    assert_eq!(content(&first.mnt().join("second-name")), b"after");
    fs::remove_file(first.mnt().join("second-name")).unwrap();
    assert_eq!(names_in(&first.mnt()), ["recordings"]);

    // Deleting either of two files that have swapped their inode numbers leaves the other alone.
    let [without_part, only_part] = ["without-part", "only-part"].map(|name| directory.join(name));
    for path in [&without_part, &only_part] {
        fs::write(path, noise(3, 1 << 20)).unwrap();
        fs::write(path, "new").unwrap();
    }
    fs::remove_file(&parts_of(&without_part)[0]).unwrap();
    fs::remove_file(&only_part).unwrap();
    File::open(&directory).unwrap().sync_all().unwrap();
    assert_same(&lab);
    first.kill().unwrap();

    let next = wait_other(&lab, &first);
    for (name, len) in files {
        assert_files(&calls(&next).join(name), len);
    }
    assert_eq!(content(&calls(&next).join("without-part")), b"new");
    assert!(content(&parts_of(&calls(&next).join("only-part"))[0]) == noise(3, 1 << 20));
    assert_eq!(names_in(&calls(&next)).len(), 11);
    assert!(listed(&next, &next.mnt(), "versions").is_empty());

    // A part can be purged alone, and a purge of its recording includes it.
    let large = calls(&next).join("large");
    run(&next, &["purge", "--yes"], &parts_of(&large)[0]);
    assert!(large.exists() && parts_of(&large).len() == 1);
    run(&next, &["purge", "--yes"], &large);
    assert!(!large.exists() && parts_of(&large).is_empty());
    assert_same(&lab);

    stop(&first);
    let (config, out) = (first.files().config(), lab.dir().join("export"));
    let config = config.to_str().unwrap();
    for words in [
        &["holdfast", "check", "--store", first.files().store().to_str().unwrap()][..],
        &["holdfast", "export", "--config", config, "--out", out.to_str().unwrap()],
    ] {
        let output = first.exec_within(words, seconds(60)).unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(names_in(&out), ["recordings"]);
    assert_eq!(names_in(&out.join("recordings")), names_in(&calls(&next)));
    fs::remove_dir_all(out).unwrap();
}

#[test]
fn replaced_and_deleted_recordings_are_kept_within_the_limits_of_space_and_time() {
    let options = (options().set("recordings.keep_replaced", true))
        .set("recordings.keep_deleted", true)
        .set("recordings.keep_mib", 2)
        .set("recordings.keep_s", "20s");
    let lab = lab(options);
    let active = ready(&lab);
    let directory = directory_of("recordings", &active.mnt());
    let [oldest, replaced, deleted, huge, new] =
        ["oldest", "replaced", "a/deleted", "huge", "new"].map(|name| directory.join(name));
    fs::create_dir(directory.join("a")).unwrap();
    for (seed, path) in (1..).zip([&oldest, &replaced, &deleted, &new]) {
        fs::write(path, noise(seed, 900_000)).unwrap();
    }
    fs::write(&huge, noise(0, 3 << 20)).unwrap();
    let reader = File::open(&oldest).unwrap();
    fs::remove_file(&oldest).unwrap();
    fs::rename(&new, &replaced).unwrap();
    fs::remove_dir_all(directory.join("a")).unwrap();
    fs::remove_file(&huge).unwrap();

    wait_until("the space limit", || listed(&active, &directory, "versions").len() == 2);
    let versions = listed(&active, &directory, "versions");
    assert_eq!(
        [&versions[0]["reason"], &versions[1]["reason"]],
        ["replaced", "deleted"]
    );
    run(&active, &["restore"], &deleted);
    assert!(content(&deleted) == noise(3, 900_000));
    wait_problem(&active, "recording-not-kept", &["huge"]);
    wait_until("the time limit", || kept_versions(&active) == Some(0));
    let mut still_open = vec![0; 900_000];
    reader.read_exact_at(&mut still_open, 0).unwrap();
    assert!(still_open == noise(1, 900_000));
    assert_same(&lab);
}
