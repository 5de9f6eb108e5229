//! The backup job with a repository that is damaged or append-only, a wrong clock, and a PBX user who is in the way.

use std::fs;
use std::path::Path;

use holdfast_tests::lab::{Lab, Node};
use tempfile::TempDir;

use super::backup::{days_ago, script, settings, tags};
use super::{roles, sh, text, try_sh, without_agent};
use crate::common::{lab_for, seconds, status, wait_problem};

struct Site {
    active: Node,
    standby: Node,
    _lab: Lab,
    work: TempDir,
}

impl Site {
    fn new() -> Self {
        let (work, lab) = (
            tempfile::tempdir_in("/var/tmp").unwrap(),
            lab_for(without_agent(), seconds(900)),
        );
        let (active, standby) = roles(&lab);
        sh(&active, &active.mnt(), "head -c 1M /dev/urandom >table");
        let site = Self {
            active,
            standby,
            _lab: lab,
            work,
        };
        site.run("restic init; mkdir bin");
        site
    }

    fn work(&self) -> &Path {
        self.work.path()
    }

    fn script(&self, command: &str) -> String {
        format!("{} set -e; PATH=$PWD/bin:$PATH; {command}", settings(self.work()))
    }

    #[track_caller]
    fn run(&self, command: &str) -> String {
        sh(&self.standby, self.work(), &self.script(command))
    }

    #[track_caller]
    fn fail(&self, command: &str, because: &str) {
        let output = try_sh(&self.standby, self.work(), &self.script(command));
        assert!(
            !output.status.success() && text(&output.stderr).contains(because),
            "{output:?}"
        );
    }

    /// Puts a script in front of restic. It calls the real one as `real`.
    fn wrap_restic(&self, body: &str) {
        let real = sh(&self.standby, self.work(), "command -v restic");
        let text = format!("#!/bin/sh\nreal() {{ {} \"$@\"; }}\n{body}\n", real.trim());
        fs::write(self.work().join("bin/restic"), text).unwrap();
        self.run("chmod +x bin/restic");
    }
}

#[test]
fn only_a_check_that_passes_ends_the_alarm_of_a_damaged_repository() {
    let site = Site::new();
    assert!(
        site.run(&format!("{} {}", script(), days_ago(5)))
            .contains("part 1 of 30")
    );
    site.run("cp -a repository/data .; rm $(ls -S repository/data/*/* | head -1)");
    site.fail(&script(), "may not restore");
    site.fail(&format!("holdfast clear; {}", script()), "the last check");
    wait_problem(&site.active, "backup-check-failed", &["!"]);
    assert_eq!(tags(&site.standby, site.work()).len(), 3, "nothing is pruned meanwhile");
    assert!(
        site.run("cp -an data repository || true; holdfast backup check")
            .contains("part 2 of 30")
    );
    crate::recordings::wait_until("the end of the alarm", || !status(&site.active).contains("[backup-"));
    assert!(status(&site.active).contains("last verified"));
}

#[test]
fn a_backup_that_restic_has_not_removed_is_an_alarm_until_a_prune_succeeds() {
    let site = Site::new();
    site.run(&format!("{} {}", script(), days_ago(5)));
    site.wrap_restic(r#"case "$1 $2" in "forget --"*) ;; forget*) exit 0 ;; esac; real "$@""#);
    site.fail(&script(), "has left 1 backup");
    site.run(&script());
    wait_problem(&site.active, "backup-prune-failed", &["!"]);
    assert!(site.run("rm bin/restic; holdfast backup run").contains("Removed 1 "));
    crate::recordings::wait_until("the end of the alarm", || !status(&site.active).contains("[backup-"));
}

#[test]
fn an_append_only_repository_gets_no_twins_and_no_partial_backup_is_restored_from_it() {
    let site = Site::new();
    // Each record that restic removes comes back.
    site.wrap_restic(
        r#"all=$RESTIC_REPOSITORY/snapshots; mkdir -p $all.kept; cp -a $all/. $all.kept
        [ $1 = backup ] || SKIP=; real "$@" $SKIP; code=$?; cp -a $all.kept/. $all; exit $code"#,
    );
    assert!(
        site.run(&format!("{} {} 2>&1", script(), days_ago(9)))
            .contains("its server must do the pruning")
    );
    assert!(!site.run("holdfast backup run --keep upgrade").contains("Removed"));
    assert_eq!(tags(&site.standby, site.work()).len(), 3);
    site.fail("holdfast backup release upgrade", "append-only");
    assert!(!status(&site.active).contains("[backup-"));

    site.fail("SKIP=--exclude=table holdfast backup run", "is incomplete");
    assert_eq!(site.run("holdfast backup list").lines().count(), 2);
    // The server's expiry keeps the wrong one of the failed backup's two records.
    site.run("rm bin/restic; restic forget $(restic snapshots --tag incomplete --json | jq -r '.[].id')");
    site.fail("holdfast backup restore --to restored", "is incomplete");
}

#[test]
fn a_restore_takes_the_last_backup_whole_whatever_the_clock_and_the_pbxs_user_have_done() {
    let site = Site::new();
    let on_mount = |script: &str| sh(&site.active, &site.active.mnt(), script);
    // restic cannot list this name, which is not UTF-8.
    on_mount(r"mkdir $(printf 'lat\351')");
    site.run("holdfast backup run -- --time \"$(date -d '30 days' '+%F %T')\"");
    on_mount(
        "echo new >table; mkdir -p pbx/recordings/day; setfacl -m u:33:rx,d:u:33:rx . pbx/recordings; cd pbx/recordings/day
        perl -e 'for (1 .. 20) { mkdir chr(1) x 255; chdir chr(1) x 255 or die }'",
    );
    site.run(&format!("holdfast backup run & {}; wait $!", script()));
    wait_problem(&site.active, "backup-partial", &["!", "pbx/recordings/day"]);
    wait_problem(&site.active, "backup-misdated", &[]);
    let describe = "cat table; getfacl . table pbx pbx/recordings pbx/recordings/day; stat -c %y pbx/recordings";
    site.run("mkdir -p bare/data; setfacl -m d:u:44:r bare; holdfast backup restore --to bare/data");
    assert_eq!(site.run(&format!("cd bare/data; {describe}")), on_mount(describe));

    on_mount("echo damaged >table");
    let restore = format!(
        "flock {} holdfast backup restore --work-dir .",
        site.active.mnt().display()
    );
    let script = format!("{restore} --dry-run; truncate -s 0 holdfast-restore-*/*/table; {restore} --yes");
    sh(&site.active, site.work(), &site.script(&script));
    assert_eq!(on_mount("cat table"), "new\n");
}

#[test]
fn backups_that_are_lost_unreadable_or_repaired_are_not_taken_for_good_ones() {
    let site = Site::new();
    site.run("holdfast backup run --keep upgrade; rm repository/snapshots/*");
    site.fail("holdfast backup check", "no complete backup");
    sh(
        &site.active,
        &site.active.mnt(),
        r"perl -e 'symlink chr(255) x 1500, qq(link\377*) or die'",
    );
    site.fail(&script(), "has gone");
    wait_problem(&site.active, "backup-partial", &["symbolic links"]);

    let restored =
        site.run("seq 99 >repository/snapshots/$(seq 99 | sha256sum | cut -c-64); holdfast backup restore --to first");
    assert!(restored.contains("do not list all legal holds"), "{restored}");
    // A repair leaves the same difference between the tag and the tree.
    site.run("restic tag --set complete,tree=00000000");
    site.fail("holdfast backup restore --to second", "repaired or rewritten");
}

#[test]
fn a_restore_brings_back_the_classes_that_were_set_by_hand() {
    let site = Site::new();
    let on_mount = |script: &str| sh(&site.active, &site.active.mnt(), script);
    on_mount(
        "mkdir -p gone/inner changed/inner other; holdfast classes set database gone; holdfast classes set logs changed --all
        holdfast classes set durable gone/inner; holdfast classes set prompts other
        echo saved | tee gone/file gone/inner/file changed/inner/file; chmod 751 gone; sync .",
    );
    let describe = "getfattr --only-values -n holdfast.class gone gone/file gone/inner/file changed changed/inner/file
        stat -c %a gone";
    let before = on_mount(describe);
    sh(&site.active, site.work(), &site.script("holdfast backup run"));
    on_mount("rm -r gone; holdfast classes clear changed --all; holdfast classes clear other");

    let script = site.script("holdfast backup restore --work-dir . --yes --except other");
    let said = sh(&site.active, site.work(), &script);
    assert!(said.contains("Give ./gone the class database"), "{said}");
    assert_eq!(on_mount(describe), before);
    assert_eq!(on_mount("getfattr --only-values -n holdfast.class other"), "default");
}

#[test]
fn each_command_names_a_tree_that_is_too_deep_and_deletes_nothing_for_it() {
    let site = Site::new();
    let on_mount = |script: &str| sh(&site.active, &site.active.mnt(), script);
    on_mount(
        "mkdir -p calls/nested; holdfast classes set recordings calls --all; echo audio >calls/kept.wav; cd calls/nested
        perl -e 'for (1 .. 20) { mkdir qq(d) x 255; chdir qq(d) x 255 or die } open my $file, qq(>deep.wav) or die'",
    );
    let config = site.active.files().config();
    let archive = site.work().join("archive");
    on_mount(&format!(
        "mkdir {archive:?}; printf '[archive]\nurl = {archive:?}\n' >>{config:?}; holdfast config apply"
    ));
    wait_problem(
        &site.active,
        "archive-failing",
        &["calls/nested/ddd", "over 256 levels"],
    );
    let refusal = |command: &str| {
        let said = on_mount(&format!("holdfast {command} $PWD/calls 2>&1 || echo refused"));
        let is_named = said.contains("calls/nested/ddd") && said.contains("over 256 levels");
        assert!(is_named && said.ends_with("refused\n"), "{command}: {said}");
        said
    };
    assert!(refusal("recordings list").contains("kept.wav"));
    refusal("recordings repair");
    refusal("recordings purge --yes");
    refusal("classes set --all durable");
    assert_eq!(on_mount("cat calls/kept.wav"), "audio\n");
    assert_eq!(
        on_mount("getfattr --only-values -n holdfast.class calls/kept.wav"),
        "durable"
    );
}
