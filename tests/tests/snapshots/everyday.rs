//! What an operator does with backups while nothing is broken: confirming the password, and getting a file back.

use super::{roles, sh, text, try_sh, without_agent};
use crate::common::{lab_for, seconds, status, wait_problem};

#[test]
fn a_generated_password_must_be_shown_and_one_file_comes_back() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let lab = lab_for(without_agent(), seconds(900));
    let (active, standby) = roles(&lab);
    let script = |node: &holdfast_tests::lab::Node, command: &str| {
        let (config, mount) = (node.files().config(), node.mnt());
        format!("config={config:?} mount={mount:?}; export RESTIC_CACHE_DIR=$PWD/cache; {command}")
    };
    let run = |node, command: &str| sh(node, work.path(), &script(node, command));
    let fail = |command: &str, because: &str| {
        let output = try_sh(&active, work.path(), &script(&active, command));
        assert!(
            !output.status.success() && text(&output.stderr).contains(because),
            "{output:?}"
        );
    };
    run(
        &active,
        "mkdir -p $mount/mail/101; echo old | tee $mount/mail/101/message >$mount/greeting
        for _ in 1 2; do holdfast backup setup $PWD/repository >said; grep unfinished said; done",
    );
    fail("echo wrong | holdfast backup confirm-password", "not the password");
    fail(
        "holdfast clear; holdfast backup confirm-password </dev/null",
        "expected",
    );
    wait_problem(&active, "backup-password-unsaved", &["!"]);
    run(
        &standby,
        "holdfast backup confirm-password <${config%/*}/backup.password",
    );
    crate::recordings::wait_until("the end of the alarm", || !status(&active).contains("[backup-"));

    let get = "holdfast backup get --config $config";
    run(&active, "echo new >$mount/greeting; rm -r $mount/mail/101; mkdir out");
    run(&active, &format!("{get} $mount/mail/101 --to $mount/mail"));
    assert_eq!(
        run(&active, "ls -A $mount/mail; cat $mount/mail/101/message"),
        "101\nold\n"
    );
    run(
        &active,
        &format!("cd out; RESTIC_CACHE_DIR=$OLDPWD/cache {get} $mount/greeting"),
    );
    fail(&format!("{get} $mount/greeting --to out"), "exists");
    fail(
        &format!("{get} $mount/absent --to out"),
        ": ./absent: the backup has no such file",
    );
    fail(
        &format!("{get} $mount/calls-wal --to out"),
        "/calls-wal: it may be a part",
    );
    fail(&format!("{get} /etc/hostname --to out"), "replicated directory");
    assert_eq!(
        run(&active, "ls -A out; cat out/greeting $mount/greeting"),
        "greeting\nold\nnew\n"
    );

    // Without the classes, a restore could not tell which files to keep.
    run(
        &active,
        r#"set -a; . ${config%/*}/backup.env
        flags=$(restic snapshots --json | jq -r 'last | "--host \(.hostname) --tag \(.tags | join(","))"')
        restic restore latest --target copy; cd copy; echo damaged >holdfast-site/site.json; restic backup $flags *"#,
    );
    fail(
        "holdfast backup restore --config $config --yes --work-dir .",
        "classes cannot be read",
    );
    assert_eq!(run(&active, "cat $mount/greeting"), "new\n");
}
