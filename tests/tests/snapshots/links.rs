//! Another user swaps directories for symbolic links while commands that run as root write below them. Nothing outside
//! those directories may change.

use std::fs;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_tests::clock::{pause, wait_for};
use rand::prelude::*;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::backup::settings;
use super::{FINGERPRINT, sh, text, try_sh, without_agent};
use crate::common::{PATIENCE, lab, ready};

const SEED: u64 = 1;
const PBX_USER: u32 = 60104;
const DIRECTORIES: [&str; 2] = ["monday", "tuesday"];

/// Returns a shell command that creates a fixed set of files with this content in the working directory.
fn populate(content: &str) -> String {
    format!("mkdir -p sub; for n in $(seq 25); do echo {content} $n | tee $n.wav >sub/$n.wav; done; ln -sf 1.wav link")
}

struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `work` while a thread keeps swapping the `DIRECTORIES` in each of `parents` with a symbolic link to `outside`.
fn while_swapping(parents: &[PathBuf], outside: &Path, random: &mut StdRng, work: impl FnOnce()) {
    let (has_ended, mut swaps) = (AtomicBool::new(false), 0);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                let directory = parents
                    .choose(random)
                    .unwrap()
                    .join(DIRECTORIES.choose(random).unwrap());
                let link = directory.with_file_name("swap");
                // The commands may remove either name at any moment.
                let _ = symlink(outside, &link).and_then(|()| lchown(&link, Some(PBX_USER), None));
                let exchange = || renameat_with(CWD, &directory, CWD, &link, RenameFlags::EXCHANGE);
                if exchange().is_ok() {
                    swaps += 1;
                    pause(Duration::from_micros(random.random_range(0..3000)));
                    let _ = exchange();
                }
                let _ = fs::remove_file(&link);
                pause(Duration::from_micros(random.random_range(0..20_000)));
            }
        });
        let _stop = Stop(&has_ended);
        work();
    });
    assert!(swaps > 0, "no directory was swapped in {parents:?}");
}

#[test]
fn no_command_follows_a_link_that_is_swapped_in() {
    let seed = std::env::var("HOLDFAST_LINK_SEED").map_or(SEED, |seed| seed.parse().unwrap());
    let random = &mut StdRng::seed_from_u64(seed);
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let [outside, archive] = ["outside", "archive"].map(|name| work.join(name));
    fs::create_dir(&archive).unwrap();
    let lab = lab(without_agent().set("archive.url", archive.to_str().unwrap()));
    let node = ready(&lab);
    let (mount, calls) = (node.mnt(), node.mnt().join("pbx/recordings"));
    let fill = |top: &Path, content: &str| {
        let each = |name| format!("rm -rf {name} swap; mkdir {name}; (cd {name}; {})", populate(content));
        fs::create_dir_all(top).unwrap();
        sh(
            &node,
            top,
            &format!("{}; chown -hR {PBX_USER} .", DIRECTORIES.map(each).join("; ")),
        );
    };
    sh(
        &node,
        work,
        &format!("mkdir outside; cd outside; {}; rm 2*.wav", populate("secret")),
    );
    let untouched = sh(&node, &outside, FINGERPRINT);
    let mut attack = |parents: &[PathBuf], command: &str| {
        // A command may fail when it meets a link. Repeating it reaches its later steps too.
        let script = format!("{restic} for round in 1 2 3; do {command} || true; done");
        let mut output = None;
        while_swapping(parents, &outside, random, || {
            output = Some(try_sh(&node, work, &script));
        });
        let errors = text(&output.unwrap().stderr);
        assert_eq!(
            sh(&node, &outside, FINGERPRINT),
            untouched,
            "seed {seed}: {command}: {errors}"
        );
        let leaks = format!("grep -rls secret {} archive export || true", mount.display());
        assert_eq!(sh(&node, work, &leaks), "", "seed {seed}: {command}");
    };

    let (source, imported) = (work.join("source"), mount.join("imported"));
    fill(&source, "first");
    sh(&node, work, "holdfast import source --into imported || true");
    fill(&source, "second");
    attack(
        &[imported.clone(), source],
        "holdfast import source --into imported --thorough",
    );
    attack(
        std::slice::from_ref(&imported),
        &format!("holdfast classes set logs {} --all", imported.display()),
    );

    fill(&imported, "saved");
    sh(&node, work, &format!("{restic} restic init; holdfast backup run"));
    fill(&imported, "changed");
    attack(
        std::slice::from_ref(&imported),
        "holdfast backup restore --yes --work-dir .",
    );
    fill(&mount.join(".holdfast-before-restore/old"), "aside");
    attack(
        &[mount.join(".holdfast-before-restore/old")],
        "holdfast backup discard --yes",
    );

    let archived = archive.join("pbx/recordings");
    DIRECTORIES
        .iter()
        .for_each(|name| fs::create_dir_all(archived.join(name)).unwrap());
    fill(&calls, "call");
    attack(std::slice::from_ref(&archived), "sleep 1.5");
    let is_archived = || Ok((lab.status()?["recordings"]["archive"]["backlog_files"] == 0).then_some(()));
    wait_for("the uploads", 3 * PATIENCE, is_archived).unwrap();
    sh(&node, &calls, "rm */*.wav");
    attack(
        std::slice::from_ref(&calls),
        &format!("holdfast recordings restore --deleted {}", calls.display()),
    );
    attack(
        &[archived],
        &format!("holdfast recordings purge --yes --all {}", calls.display()),
    );

    fill(&imported, "exported");
    node.signal_daemon("holdfast", rustix::process::Signal::TERM).unwrap();
    let export = format!(
        "rm -rf export; holdfast export --config {} --out export",
        node.files().config().display()
    );
    wait_for("the export", PATIENCE, || {
        Ok(try_sh(&node, work, &export).status.success().then_some(()))
    })
    .unwrap();
    attack(&[work.join("export/imported")], &export);
}
