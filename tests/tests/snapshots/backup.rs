//! The shipped restic job, from a cluster under load to a restore into a new cluster.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use super::{roles, sh, text, try_sh, without_agent};
use crate::applications::postgres::{sql, unit};
use crate::common::{PATIENCE, assert_same, lab, lab_for, ready, seconds, start, status, wait_problem};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node};
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::client::{Client, Endpoint};
use holdfast_tests::workload::{postgresql, service, verify};

const RECORDINGS: usize = 200;
/// Prints the name and the size of each recording.
const SIZES: &str = "find pbx/recordings -type f -printf '%p %s\\n'";

/// The absolute path of the shipped backup script.
pub(super) fn script() -> String {
    let path = fs::canonicalize("../deploy/backup/holdfast-backup").unwrap();
    path.display().to_string()
}

/// The settings that /etc/holdfast/backup.env holds on a server, as a line of shell.
pub(super) fn settings(directory: &Path) -> String {
    let directory = directory.display();
    format!(
        "export RESTIC_REPOSITORY={directory}/repository RESTIC_CACHE_DIR={directory}/cache RESTIC_PASSWORD=test \
         HOLDFAST_BACKUP_KEEP='--keep-last 1';"
    )
}

/// Runs the backup script on all three nodes at once, as their systemd timers do.
fn back_up_from_all(lab: &Lab, directory: &Path) {
    let begin = |node: &Node| {
        let (node, directory) = (node.clone(), directory.to_owned());
        start(move || try_sh(&node, &directory, &format!("{} {}", settings(&directory), script())))
    };
    for job in lab.nodes().iter().map(begin).collect::<Vec<_>>() {
        let output = job.within(seconds(200)).unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
}

pub(super) fn tags(node: &Node, directory: &Path) -> Vec<String> {
    let listed = sh(
        node,
        directory,
        &format!("{} restic snapshots --json", settings(directory)),
    );
    let listed: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
    listed.iter().map(|it| it["tags"][0].as_str().unwrap().into()).collect()
}

/// Returns the restic option that backdates a backup by this many days.
pub(super) fn days_ago(days: u32) -> String {
    format!("--time \"$(date -d '{days} days ago' '+%F %T')\"")
}

fn sizes(listing: &str) -> Vec<(&str, usize)> {
    let lines = listing.lines().map(|line| line.rsplit_once(' ').unwrap());
    lines.map(|(name, size)| (name, size.parse().unwrap())).collect()
}

#[test]
fn a_backup_under_pgbench_and_200_recordings_restores_into_a_new_cluster() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let units = service::units(Path::new(env!("CARGO_BIN_EXE_holdfast-demo")), RECORDINGS as u32).unwrap();
    let options = LabOptions {
        units,
        log_mib: 256,
        ..LabOptions::default()
    };
    let old = lab_for(options, seconds(600));
    let table = "CREATE TABLE demo (number bigint PRIMARY KEY, at timestamptz DEFAULT now())";
    sql(&Endpoint::of(&old), seconds(120), table);
    let active = ready(&old);
    sh(&active, work, &format!("{restic} restic init"));
    let pgbench = |arguments: &[&str]| {
        let program = postgresql::programs().unwrap().join("pgbench");
        let mut command = old.client_command(program).unwrap();
        command.args(["-h", &old.vip().to_string(), "-U", "postgres"]);
        command.args(arguments).arg("postgres");
        command
    };
    run_ok(&mut pgbench(&["-i", "-s", "1"]), seconds(180)).unwrap();
    let mut load = pgbench(&["-c", "4", "-T", "600"])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let client = Client::start(Endpoint::of(&old));
    let history = |lab: &Lab| -> u64 {
        let count = sql(&Endpoint::of(lab), seconds(120), "SELECT count(*) FROM pgbench_history");
        count.trim().parse().unwrap()
    };
    let under_load = wait_for("the load", seconds(120), || {
        let recordings = sh(&active, &active.mnt(), SIZES).lines().count();
        Ok((recordings >= RECORDINGS && client.acks().len() >= 50 && history(&old) >= 200).then_some(()))
    });
    under_load.unwrap();

    let (acks, transactions, recorded) = (client.acks(), history(&old), sh(&active, &active.mnt(), SIZES));
    back_up_from_all(&old, work);
    assert!(load.try_wait().unwrap().is_none(), "pgbench ended during the backup");
    assert_eq!(ready(&old).name(), active.name());
    load.kill().and_then(|()| load.wait()).unwrap();
    client.stop();
    assert_eq!(tags(&active, work), ["complete"]);
    sh(&active, work, "holdfast pbx stop");
    let restore = format!("{restic} restic restore latest --tag complete --target restored");
    sh(&active, work, &restore);
    // Recordings only grow, so each restored one must be the beginning of the live one.
    let restored = work.join("restored/backup");
    for (name, size) in sizes(&recorded) {
        let (live, saved) = (fs::read(active.mnt().join(name)), fs::read(restored.join(name)));
        let (live, saved) = (live.unwrap(), saved.unwrap());
        assert!(saved.len() >= size && live.starts_with(&saved), "{name}");
    }
    drop(old);

    let options = LabOptions {
        units: unit(),
        log_mib: 256,
        ..LabOptions::default()
    };
    let new = lab_for(options, seconds(600));
    sql(&Endpoint::of(&new), seconds(120), "SELECT 1");
    let active = ready(&new);
    sh(
        &active,
        work,
        &format!("{restic} holdfast backup restore --yes --work-dir ."),
    );
    assert!(history(&new) >= transactions);
    verify::transactions(&Endpoint::of(&new), &acks).into_result().unwrap();
    let is_balanced = "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history) \
                       AND (SELECT sum(bbalance) FROM pgbench_branches) = (SELECT sum(delta) FROM pgbench_history)";
    assert_eq!(sql(&Endpoint::of(&new), PATIENCE, is_balanced).trim(), "t");
    verify::amcheck(&new).unwrap();
    sh(
        &active,
        &active.mnt(),
        &format!("diff -r pbx {}/pbx", restored.display()),
    );
    assert_same(&new);
}

#[test]
fn one_file_can_be_restored_and_a_backup_whose_snapshot_ended_is_not_marked_complete() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    sh(&active, work, &format!("{restic} restic init"));
    sh(&active, &active.mnt(), "mkdir -p prompts; echo second >prompts/welcome");
    back_up_from_all(&lab, work);
    assert_eq!(tags(&active, work), ["complete"], "only one node makes a backup");

    // This wrapper deletes the snapshot just after restic has read it, and before the job marks the backup as complete.
    let real = sh(&standby, work, "command -v restic");
    let wrapper = format!(
        "#!/bin/sh\n{} \"$@\" || exit\n[ $1 != backup ] || holdfast snapshot delete backup\n",
        real.trim()
    );
    fs::write(work.join("restic"), wrapper).unwrap();
    sh(&active, &active.mnt(), "echo third >prompts/welcome");
    // Use the node that made the last backup, because the other nodes skip the job for five minutes after it.
    let status = lab.status().unwrap();
    let last = lab.node(status["backups"][0]["node"].as_str().unwrap());
    let failed = try_sh(
        last,
        work,
        &format!("chmod +x restic; {restic} PATH=$PWD:$PATH {}", script()),
    );
    assert!(!failed.status.success());
    assert_eq!(tags(&active, work), ["complete", "incomplete"]);

    let restore = "restic restore latest --tag complete --target restored --include /backup/prompts/welcome";
    sh(&active, work, &format!("{restic} {restore}"));
    assert_eq!(sh(&active, work, "cat restored/backup/prompts/welcome"), "second\n");
}

#[test]
fn a_dead_nodes_lock_does_not_block_the_takeover_and_the_failed_prune_is_reported() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let lab = lab(without_agent());
    let (active, victim) = roles(&lab);
    assert_eq!(sh(&victim, work, "uname -n").trim(), victim.name());
    sh(&active, &active.mnt(), &format!("{restic} restic init"));
    let job = format!("{restic} {}", script());
    sh(&victim, work, &format!("{job} {}", days_ago(5)));
    sh(&active, &active.mnt(), "head -c 5M /dev/urandom >data");
    let until_locked = "until ls repository/locks | grep -qx '[0-9a-f]*'; do sleep 0.1; done";
    sh(
        &victim,
        work,
        &format!("{job} --limit-upload 10 >/dev/null 2>&1 & {until_locked}"),
    );
    victim.kill().unwrap();
    assert!(
        !try_sh(&active, work, &format!("{restic} holdfast backup run"))
            .status
            .success()
    );
    assert_eq!(tags(&active, work), ["complete"; 2]);
    wait_problem(&active, "backup-prune-failed", &["!", "restic forget"]);
}

#[test]
fn a_job_prunes_only_old_backups_of_its_own_file_system() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, restic) = (work.path(), settings(work.path()));
    let run = |node: &Node, command: &str| sh(node, work, &format!("{restic} {command}"));
    let list = |node: &Node| run(node, "holdfast backup list");
    let lost = lab(without_agent());
    let (active, standby) = roles(&lost);
    sh(&active, &active.mnt(), "echo calls >data");
    // Create a backup as the job of an earlier release does, without a tag for the file system.
    let untagged = format!("cd ..; restic backup --host lab --tag complete {} backup", days_ago(9));
    fs::write(work.join("untagged"), untagged).unwrap();
    run(
        &standby,
        "restic init; holdfast snapshot run --name backup sh $PWD/untagged",
    );
    run(
        &standby,
        &format!("holdfast backup run --keep upgrade -- {}", days_ago(8)),
    );
    for days in [4, 1] {
        run(&standby, &format!("holdfast backup run -- {}", days_ago(days)));
    }
    let listed = list(&standby);
    assert!(
        listed.lines().count() == 2 && listed.contains("kept as upgrade"),
        "{listed}"
    );
    run(
        &standby,
        &format!(
            "holdfast backup release upgrade; holdfast backup run -- {}",
            days_ago(3)
        ),
    );
    // The last backup is the newest, although its date is earlier.
    let left = list(&standby);
    let (recent, last_good) = left.trim().split_once('\n').unwrap();
    assert!(left.lines().count() == 2 && listed.contains(recent), "{left}");
    assert!(sh(&standby, work, "holdfast events").contains("backup release upgrade"));
    drop(lost);

    let new = lab(without_agent());
    let (active, standby) = roles(&new);
    run(&standby, &script());
    assert!(list(&active).contains(&last_good[..8]));
    let restore = format!("{restic} holdfast backup restore --yes --work-dir .");
    let asked = try_sh(&active, work, &restore);
    assert!(
        !asked.status.success() && text(&asked.stderr).contains(&last_good[..8]),
        "{asked:?}"
    );
    sh(&active, work, &format!("{restore} {}", &last_good[..8]));
    assert_eq!(sh(&active, &active.mnt(), "cat data"), "calls\n");

    // restic exits with 0 when it cannot save a tag.
    let real = run(&standby, "command -v restic");
    fs::write(
        work.join("restic"),
        format!("#!/bin/sh\n[ $1 = tag ] || exec {} \"$@\"\n", real.trim()),
    )
    .unwrap();
    let untaggable = format!("chmod +x restic; {restic} PATH=$PWD:$PATH holdfast backup run");
    assert!(!try_sh(&standby, work, &untaggable).status.success());
    wait_problem(&active, "backup-failed", &["!"]);
}

#[test]
fn health_degrades_until_backups_start_succeed_and_are_recent() {
    let lab = lab(without_agent());
    let (active, standby) = roles(&lab);
    let run = |node: &Node, script: &str| try_sh(node, &node.dir(), script).status.success();
    let wait_gone = |id: &str| wait_for(id, PATIENCE, || Ok((!status(&active).contains(id)).then_some(()))).unwrap();
    wait_gone("[backup-");
    assert!(run(&standby, "touch backup.env"));
    wait_problem(&active, "backup-overdue", &["!", "none has ever succeeded"]);
    assert!(!run(&active, "holdfast health"));

    // The same failure is reported again after it was cleared.
    for _ in 0..2 {
        assert!(run(&active, "holdfast clear"));
        wait_gone("[backup-failed]");
        assert!(!run(&active, &script()));
        wait_problem(&active, "backup-failed", &["!", "cannot start"]);
    }
    let succeed = "holdfast snapshot run --name backup --once-per-cluster true";
    assert!(run(&standby, succeed));
    wait_gone("[backup-overdue]");
    assert!(status(&active).contains("cannot start"));
    assert!(run(&active, &format!("{} {}", settings(&active.dir()), script())));
    wait_gone("[backup-failed]");

    // The snapshot's name is in use, so the job fails before it starts to make the backup.
    let blocked = format!(
        "holdfast snapshot create backup; {} {}",
        settings(&standby.dir()),
        script()
    );
    assert!(!run(&standby, &blocked));
    wait_problem(&active, "backup-failed", &["!", "already has a snapshot named backup"]);
    standby.kill().unwrap();
    standby.start().unwrap();
    wait_problem(&standby, "backup-failed", &["!", "already has a snapshot named backup"]);

    assert!(run(&standby, &format!("{succeed}; holdfast backup expect 1s")));
    wait_problem(&active, "backup-overdue", &["!", "in the last"]);
    assert!(run(&active, "holdfast backup expect never"));
    wait_gone("[backup-");
}
