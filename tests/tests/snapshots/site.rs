//! The loss of all three nodes: `holdfast backup setup` before it, and restores afterwards.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::LabOptions;
use holdfast_tests::lab::options::find_binaries;
use holdfast_tests::process::run_ok;
use holdfast_tests::workload::client::Endpoint;
use holdfast_tests::workload::postgresql;

use super::{sh, without_agent};
use crate::applications::postgres::{sql, unit};
use crate::common::{DROP_COPIED_MOUNTS, PATIENCE, lab_for, ready, seconds, status};

const RESTORE: &str = "holdfast backup restore --repository $PWD/repository --password-file password";

/// Runs a script on a machine that has no daemon and no network. Its mounts and processes end with the script.
fn on_bare_server(work: &Path, script: &str) -> String {
    let path = format!(
        "{}:{}:/usr/bin:/usr/sbin",
        find_binaries(None).unwrap().display(),
        postgresql::programs().unwrap().display()
    );
    let mut command = Command::new("unshare");
    command.args([
        "--net",
        "--mount",
        "--pid",
        "--fork",
        "--mount-proc",
        "sh",
        "-c",
        &format!("{DROP_COPIED_MOUNTS}; (set -e; {script}) 2>&1; echo exit $?"),
    ]);
    let output = run_ok(
        command
            .current_dir(work)
            .env("PATH", path)
            .env("RESTIC_CACHE_DIR", work.join("cache")),
        // restic alone waits for about two minutes before it gives up on a missing pack.
        seconds(400),
    )
    .unwrap();
    assert!(output.ends_with("exit 0\n"), "{script}\n{output}");
    output
}

#[test]
fn a_fourth_machine_serves_the_database_without_the_deleted_recordings() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let work = work.path();
    fs::set_permissions(work, fs::Permissions::from_mode(0o755)).unwrap();
    let old = lab_for(
        LabOptions {
            units: unit(),
            log_mib: 256,
            ..LabOptions::default()
        },
        seconds(900),
    );
    sql(&Endpoint::of(&old), seconds(120), "SELECT 1");
    let (active, vip) = (ready(&old), old.vip().to_string());
    let pgbench = |arguments: &[&str]| {
        let mut command = old
            .client_command(postgresql::programs().unwrap().join("pgbench"))
            .unwrap();
        command
            .args(["-h", &vip, "-U", "postgres"])
            .args(arguments)
            .arg("postgres");
        command
    };
    run_ok(&mut pgbench(&["-i"]), seconds(180)).unwrap();
    let mut load = pgbench(&["-c", "2", "-R", "50", "-T", "900"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let count = || {
        sql(&Endpoint::of(&old), PATIENCE, "SELECT count(*) FROM pgbench_history")
            .trim()
            .parse::<u64>()
            .unwrap()
    };
    let before = wait_for("the load", PATIENCE, || Ok(Some(count()).filter(|it| *it > 50))).unwrap();
    let (config, calls) = (active.files().config(), active.mnt().join("pbx/recordings"));
    let run = |script: &str| {
        sh(
            &active,
            work,
            &format!("set -e; config={config:?} calls={calls:?}; export RESTIC_CACHE_DIR=$PWD/cache; {script}"),
        )
    };
    run(
        "mkdir -p archive $calls; printf '[archive]\nurl = \"%s\"\n' $PWD/archive >>$config; holdfast config apply
        for name in kept purged running; do echo $name >$calls/$name.wav; done",
    );
    assert!(
        run("holdfast backup setup $PWD/repository --every 15m; cp ${config%/*}/backup.password password")
            .contains("Keep these")
    );
    assert!(status(&active).contains("would lose the changes of the last"));
    run("echo more >>$calls/running.wav; holdfast recordings purge --yes $calls/purged.wav $calls/running.wav");
    assert!(run(&format!("{RESTORE} --only pbx --work-dir . --dry-run")).contains("since the backup: 2 recordings"));
    assert!(load.try_wait().unwrap().is_none());
    old.nodes().iter().for_each(|node| node.kill().unwrap());
    load.kill().and_then(|()| load.wait()).unwrap();
    drop(old);

    let damaged = "cp -a repository damaged; mount --bind damaged repository; truncate -s 100 $(ls -S damaged/data/*/* | head -1)";
    for (fault, words) in [
        ("echo wrong >wrong; mount --bind wrong password", "its password"),
        ("mount -t tmpfs -o size=1m none data", "too small"),
        (damaged, "cannot be read whole"),
    ] {
        let output = on_bare_server(
            work,
            &format!("mkdir -p data; {fault}; {RESTORE} --to data && exit 1; test -z \"$(ls -A data)\""),
        );
        assert!(output.contains(words), "{output}");
    }
    // While the archive is unavailable, the database is restored, and the recordings are left for a later run.
    let output = on_bare_server(work, &format!("mount -t tmpfs none archive; ! {RESTORE} --to data"));
    assert!(
        output.contains(&vip) && output.contains("--without-archive"),
        "{output}"
    );
    // A repeated restore reports that the database was removed since the last run. In an empty directory, it starts
    // over.
    let output = on_bare_server(work, &format!("rm -r data/postgresql/data; ! {RESTORE} --to data"));
    assert!(output.contains("has gone"), "{output}");
    on_bare_server(
        work,
        &format!("rm -r data; mount -t tmpfs none archive; ! {RESTORE} --to data"),
    );
    let query = format!(
        "SELECT count(*) >= {before} AND sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) FROM pgbench_history"
    );
    on_bare_server(
        work,
        &format!(
            "ip link set lo up; export PGDATA=data/postgresql/data PGHOST=127.0.0.1 PGUSER=postgres; rm $PGDATA/postmaster.pid
            setpriv --reuid $(stat -c %u $PGDATA) pg_ctl start -o \"-h 127.0.0.1 -k ''\"
            test $(psql -Atc '{query}') = t; pg_amcheck --all --install-missing
            echo new >data/pbx/recordings/new.wav; {RESTORE} --to data; test \"$(cat data/pbx/recordings/* | xargs)\" = 'kept new'"
        ),
    );

    let new = lab_for(without_agent(), seconds(600));
    let active = ready(&new);
    sh(
        &active,
        work,
        "yes | RESTIC_CACHE_DIR=$PWD/cache holdfast backup setup $PWD/repository --password-file password",
    );
    assert_eq!(sh(&active, &active.mnt(), "ls pbx/recordings").trim(), "kept.wav");
}

#[test]
fn a_renamed_and_purged_recording_stays_deleted_without_a_cluster_or_an_archive() {
    let work = tempfile::tempdir_in("/var/tmp").unwrap();
    let (work, lab) = (work.path(), lab_for(without_agent(), seconds(600)));
    let active = ready(&lab);
    let (config, calls) = (active.files().config(), active.mnt().join("pbx/recordings"));
    let script = format!(
        "set -e; config={config:?} calls={calls:?}; export RESTIC_CACHE_DIR=$PWD/cache
        mkdir -p $calls; echo audio >$calls/first.wav; cp -p $calls/first.wav $calls/copy.wav
        holdfast backup setup $PWD/repository; cp ${{config%/*}}/backup.password password; ls repository/snapshots >older
        mv $calls/first.wav $calls/last.wav; holdfast recordings purge --yes $calls/last.wav
        ls repository/data/*/* >packs"
    );
    sh(&active, work, &script);
    let standby = lab.others(active.name())[0];
    let config = standby.files().config();
    sh(
        standby,
        work,
        &format!("RESTIC_CACHE_DIR=$PWD/cache holdfast backup run --config {config:?} --keep later"),
    );
    drop(lab);
    on_bare_server(
        work,
        &format!("{RESTORE} $(cat older) --to data; test $(ls data/pbx/recordings) = copy.wav"),
    );
    let without_lists = r#"export RESTIC_REPOSITORY=$PWD/repository RESTIC_PASSWORD_FILE=$PWD/password
        flags=$(restic snapshots --json | jq -r 'last | "--host \(.hostname) --tag \(.tags | join(","))"')
        restic restore latest --target copy; (cd copy; rm holdfast-site/deletions holdfast-site/identities
        echo '{"configuration": "[", "recordings": ["pbx/recordings"]}' >holdfast-site/site.json; restic backup $flags *)"#;
    let output = on_bare_server(
        work,
        &format!(
            "{without_lists}
        {RESTORE} $(cat older) --to second; test $(ls second/pbx/recordings) = copy.wav
        {RESTORE} --without-archive --to third; test $(ls third/pbx/recordings) = copy.wav; restic forget latest"
        ),
    );
    assert!(
        output.contains("no list of deletions") && output.contains("no list of identities"),
        "{output}"
    );
    let damage = "rm -r cache $(ls repository/data/*/* | grep -vxFf packs)";
    let output = on_bare_server(work, &format!("{damage}; {RESTORE} $(cat older) --to other"));
    assert!(output.contains("WARNING: the later backup"), "{output}");
}
