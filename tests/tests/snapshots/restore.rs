//! `holdfast backup restore` on a running cluster.

use std::fs;

use super::backup::{script, settings};
use super::{roles, sh, text, try_sh, without_agent};
use crate::applications::postgres::{sql, unit};
use crate::common::{PATIENCE, assert_same, lab, lab_for, ready, seconds, start, status, wait_other, wait_problem};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::workload::client::Endpoint;
use holdfast_tests::workload::verify;

#[test]
fn a_restore_after_a_broken_schema_survives_a_cut_and_keeps_newer_recordings() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let options = LabOptions {
        units: unit(),
        log_mib: 256,
        ..LabOptions::default()
    };
    let lab = lab_for(options, seconds(600));
    let query = |statement| sql(&Endpoint::of(&lab), seconds(180), statement);
    query(
        "CREATE TABLE calls (id int PRIMARY KEY, caller int); INSERT INTO calls SELECT n, n FROM generate_series(1, 9000) n",
    );
    let first = ready(&lab);
    let before =
        "mkdir -p pbx/recordings many; echo old >pbx/recordings/old; for n in $(seq 900); do echo $n >many/$n; done";
    sh(&first, &first.mnt(), before);
    sh(&first, work, &format!("{restic} restic init; {}", script()));
    query("ALTER TABLE calls DROP caller; DELETE FROM calls WHERE id > 9; CREATE TABLE upgraded (); CHECKPOINT");
    sh(
        &first,
        &first.mnt(),
        "rm -r many; mkdir pbx/recordings/day; echo new >pbx/recordings/day/new",
    );

    let restore = format!("{restic} holdfast backup restore --yes --work-dir .");
    let (node, directory, command) = (first.clone(), work.to_owned(), restore.clone());
    let interrupted = start(move || try_sh(&node, &directory, &command));
    let copied = |node: &Node| fs::read_dir(node.mnt().join("many")).map_or(0, Iterator::count);
    wait_for("the copy to begin", seconds(180), || {
        Ok((copied(&first) > 20).then_some(()))
    })
    .unwrap();
    lab.cut(first.name()).unwrap();
    let second = wait_other(&lab, &first);
    assert!((1..900).contains(&copied(&second)), "the cut did not come halfway");
    wait_problem(&second, "restore-unfinished", &[]);
    for refused in [
        "holdfast pbx start",
        "holdfast pbx restart",
        "holdfast snapshot run --name job --once-per-cluster true",
    ] {
        assert!(
            text(&try_sh(&second, work, refused).stderr).contains("is unfinished"),
            "{refused}"
        );
    }
    lab.heal().unwrap();
    assert!(text(&interrupted.within(seconds(120)).unwrap().stderr).contains("completes the restore"));
    // The daemons have no settings for the repository.
    wait_problem(&second, "procedure-unfinished", &["lacks the backup"]);

    // The PBX stays stopped even if all nodes have lost the stop order, which is stored in `orders.json`.
    // Any node can win the election, and one with the download would complete the restore at once.
    sh(&second, work, "rm --recursive holdfast-restore-*/*/");
    for node in lab.nodes() {
        node.kill().unwrap();
        fs::remove_file(node.files().store().join("orders.json")).unwrap();
    }
    for node in lab.nodes() {
        node.start().unwrap();
    }
    let third = lab.node(&lab.wait_active(PATIENCE).unwrap());
    wait_problem(third, "restore-unfinished", &[]);
    pause(seconds(5));
    wait_problem(third, "procedure-unfinished", &["lacks the backup"]);
    for node in lab.status().unwrap()["nodes"].as_array().unwrap() {
        assert_eq!(node["units"][0]["state"], "stopped");
    }

    assert!(sh(third, work, &restore).contains("Resuming"));
    assert_eq!(
        query("SELECT count(caller) FROM calls WHERE to_regclass('upgraded') IS NULL").trim(),
        "9000"
    );
    verify::amcheck(&lab).unwrap();
    assert_eq!(
        sh(third, &third.mnt(), "cd pbx/recordings; cat old day/new"),
        "old\nnew\n"
    );
    assert_eq!(copied(third), 900);
    assert_same(&lab);
}

#[test]
fn the_next_active_node_completes_a_restore_and_an_operators_stop_outlasts_it() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let first = ready(&lab);
    for node in lab.nodes() {
        let file = node.files().config().with_file_name("backup.env");
        let script = format!("{restic} umask 077; env | grep ^RESTIC_ >{}", file.display());
        sh(node, work, &script);
    }
    sh(
        &first,
        &first.mnt(),
        "mkdir many; for n in $(seq 500); do echo $n >many/$n; done",
    );
    sh(&first, work, &format!("{restic} restic init; {}", script()));
    sh(&first, &first.mnt(), "rm -r many");

    let (node, directory) = (first.clone(), work.to_owned());
    let command = format!("{restic} holdfast backup restore --yes --work-dir .");
    let interrupted = start(move || try_sh(&node, &directory, &command));
    let copied = |node: &Node| fs::read_dir(node.mnt().join("many")).map_or(0, Iterator::count);
    wait_for("the copy to begin", seconds(120), || {
        Ok((copied(&first) > 0).then_some(()))
    })
    .unwrap();
    sh(&first, work, "holdfast pbx stop");
    lab.cut(first.name()).unwrap();
    let second = wait_other(&lab, &first);
    lab.heal().unwrap();
    assert!(!interrupted.within(seconds(120)).unwrap().status.success());
    wait_for("the restore to end", seconds(120), || {
        Ok((copied(&second) == 500 && lab.status()?["procedures"] == serde_json::json!([])).then_some(()))
    })
    .unwrap();
    assert_eq!(lab.status().unwrap()["intended"]["pbx_stopped"], true);
    sh(&second, work, "holdfast pbx start");
}

#[test]
fn a_node_that_is_elected_again_completes_its_restore_from_its_download() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let work = work.path();
    let restic = settings(work);
    let lab = lab(without_agent());
    let first = ready(&lab);
    let others = lab.others(first.name());
    let many = first.mnt().join("many");
    sh(
        &first,
        &first.mnt(),
        "mkdir many; for n in $(seq 500); do echo $n >many/$n; done",
    );
    sh(&first, work, &format!("{restic} restic init; {}", script()));
    sh(&first, &first.mnt(), "rm -r many");

    // This standby misses the restore's entries, so it cannot win the election against the first node.
    let outdated = others[0];
    outdated.kill().unwrap();
    let node = first.clone();
    let directory = work.to_owned();
    let command = format!("{restic} holdfast backup restore --yes --work-dir .");
    let interrupted = start(move || try_sh(&node, &directory, &command));
    wait_for("the copy to begin", seconds(120), || {
        Ok(fs::read_dir(&many)?.next().map(drop))
    })
    .unwrap();
    first.kill().unwrap();
    others[1].kill().unwrap();
    let printed = text(&interrupted.within(PATIENCE).unwrap().stdout);
    assert!(!printed.contains("The restore is complete"), "the kill came too late");

    // The download is now the only source of the files.
    fs::remove_dir_all(work.join("repository")).unwrap();
    sh(&first, work, "ls holdfast-restore-*/*/");
    first.start().unwrap();
    outdated.start().unwrap();
    assert_eq!(lab.wait_active(PATIENCE).unwrap(), first.name());
    wait_for("the restore to end", seconds(120), || {
        let has_download = try_sh(&first, work, "ls -d holdfast-restore-*").status.success();
        Ok((!has_download && lab.status()?["procedures"] == serde_json::json!([])).then_some(()))
    })
    .unwrap();
    for number in 1..=500 {
        let restored = fs::read_to_string(many.join(number.to_string())).unwrap();
        assert_eq!(restored, format!("{number}\n"));
    }
    wait_for("the alarm to end", PATIENCE, || {
        Ok((!status(&first).contains("[restore-unfinished]")).then_some(()))
    })
    .unwrap();
}

#[test]
fn a_restore_asks_first_and_takes_only_a_complete_backup_of_its_own_cluster() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    let change = |script: &str| {
        sh(
            &active,
            &active.mnt(),
            &format!("mkdir -p pbx/storage; cd pbx/storage; {script}"),
        )
    };
    // The earlier content of an overwritten recording becomes a file with the time in its name.
    let files = || change("grep -r --exclude='*.until-*' . .. | sort");
    change("echo 1 >../ini; echo RIFF0 >open.wav; echo 1 >reused.wav; echo 1 >deleted");
    let saved = files();
    sh(&standby, work, &format!("{restic} restic init; {}", script()));
    let others = "mkdir backup; touch backup/wrong; restic backup --host other --tag complete backup; \
                  restic backup --host lab --tag incomplete backup";
    sh(&standby, work, &format!("{restic} {others}"));
    let foreign = sh(&standby, work, &format!("{restic} holdfast backup list --host other"));
    change(
        "echo 2 >../ini; ln ../ini linked; echo RIFF5audio >open.wav; echo 2 >reused.wav; rm deleted; \
            echo 2 >../junk; echo 2 >../moved; mv ../moved .",
    );
    let changed = files();

    let restore = |answer: &str, options: &str| {
        format!("{restic} echo {answer} | holdfast backup restore --work-dir . {options}")
    };
    for (node, command, error) in [
        (&standby, restore("yes", ""), "active node"),
        (&active, restore("yes", &foreign[..8]), "not a complete backup"),
        (&active, restore("no", ""), "not confirmed"),
    ] {
        let output = try_sh(node, work, &command);
        assert!(
            !output.status.success() && text(&output.stderr).contains(error),
            "{output:?}"
        );
    }
    assert!(
        sh(&active, work, &restore("yes", "--dry-run"))
            .contains("Set aside 1 file that the backup lacks:\n       1  pbx/junk")
    );
    assert_eq!(files(), changed);

    sh(&active, work, &restore("yes", ""));
    assert_eq!(
        files().replace("../storage/", ""),
        "../ini:1\ndeleted:1\nlinked:2\nmoved:2\nopen.wav:RIFF5audio\nreused.before-restore-1.wav:2\nreused.wav:1\n"
    );
    sh(&active, work, "holdfast pbx stop");
    sh(&active, work, &restore("yes", "--delete-newer-recordings"));
    assert_eq!(files(), saved);
    assert_eq!(lab.status().unwrap()["intended"]["pbx_stopped"], true);
}

#[test]
fn a_restore_takes_only_the_selected_paths_and_keeps_what_it_replaces_until_that_is_discarded() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    let on_mount = |script: &str| sh(&active, &active.mnt(), script);
    let inbox = "var/spool/asterisk/voicemail/102";
    on_mount(&format!(
        "mkdir -p {inbox} db 'prompts [1]'; echo old | tee {inbox}/msg0 db/PG_VERSION db/table 'prompts [1]/a' 'prompts [1]/b'; \
         head -c 3M /dev/urandom >large"
    ));
    sh(&standby, work, &format!("{restic} restic init; {}", script()));
    on_mount(&format!(
        "echo new | tee {inbox}/msg0 {inbox}/msg1 db/table 'prompts [1]/a' 'prompts [1]/b' extra"
    ));
    let restore = |options: &str| {
        let command = format!("{restic} holdfast backup restore --yes --work-dir . {options}");
        let output = try_sh(&active, work, &command);
        (output.status.success(), text(&output.stdout) + &text(&output.stderr))
    };
    let new_files = || on_mount("grep -rlx new . | sed 's|^./||; s|restore/[^/]*|restore|' | LC_ALL=C sort");
    let before = new_files();
    for (options, error) in [("--only db/table", "is a database"), ("--except typo", "neither")] {
        let (has_succeeded, printed) = restore(options);
        assert!(
            !has_succeeded && printed.contains(error) && new_files() == before,
            "{printed}"
        );
    }

    let (has_succeeded, printed) = restore("--only 'prompts [1]' --except 'prompts [1]/b'");
    assert!(has_succeeded && printed.contains("Downloading 4 B"), "{printed}");
    let aside = ".holdfast-before-restore";
    assert_eq!(
        new_files(),
        format!("{aside}/prompts [1]/a\n{}", before.replace("prompts [1]/a\n", ""))
    );

    let (has_succeeded, printed) = restore("--except large");
    assert!(
        has_succeeded && printed.contains(&format!("2  ./{inbox} (left in place)")),
        "{printed}"
    );
    assert_eq!(
        on_mount(&format!("cat db/table {inbox}/* {aside}/*/db/* {aside}/*/extra")),
        "old\nnew\nnew\nold\nnew\nnew\n"
    );
    assert_eq!(on_mount(&format!("stat -c '%a %u' {aside}")), "700 0\n");
    wait_problem(&active, "restore-files-kept", &[]);
    let listing = format!("{restic} holdfast backup run; restic ls latest");
    assert!(!sh(&standby, work, &listing).contains(aside));

    assert!(
        !try_sh(&active, work, "holdfast backup discard </dev/null")
            .status
            .success()
    );
    sh(&active, work, "holdfast backup discard --yes");
    assert_eq!(new_files(), format!("{inbox}/msg0\n{inbox}/msg1\n"));
    assert!(!active.mnt().join(aside).exists());
}

#[test]
fn the_next_command_does_not_find_a_finished_restore_unfinished() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let active = ready(&lab);
    // The daemon reads the marker once a second, so the copy must last long enough for the daemon to see it.
    let fill = "mkdir many; for n in $(seq 300); do echo $n >many/$n; done";
    sh(&active, &active.mnt(), fill);
    sh(&active, work, &format!("{restic} restic init; {}", script()));
    for round in 0..6 {
        sh(&active, &active.mnt(), "rm -r many");
        let restore = format!("{restic} holdfast backup restore --yes --work-dir .; holdfast status --json || true");
        let printed = sh(&active, work, &restore);
        assert!(printed.contains("\"problems\""), "{printed}");
        assert!(!printed.contains("restore-unfinished"), "round {round}: {printed}");
    }
}
