//! Runs real programs other than PostgreSQL with their data on the mount, through unplanned failovers.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::{PATIENCE, assert_same, lab, ready, seconds, start, wait_other};
use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::LabOptions;
use holdfast_tests::process::{ProcessId, run_ok, wait_child};
use holdfast_tests::workload::client::Endpoint;
use holdfast_tests::workload::messages::{self, Publisher};
use rustix::process::Signal;

const FAILOVERS: u64 = 3;

#[test]
fn every_message_that_nats_acknowledged_is_there_once_after_three_failovers() {
    let lab = lab(LabOptions {
        units: messages::UNIT.to_owned(),
        ..LabOptions::default()
    });
    ready(&lab);
    let endpoint = Endpoint::of(&lab);
    messages::make_stream(&endpoint).unwrap();
    let publisher = Publisher::start(endpoint.clone(), Duration::ZERO);
    for failover in 0..FAILOVERS {
        let active = ready(&lab);
        let wait_for_more = |what: &str| {
            let from = publisher.count();
            let more = wait_for("messages acknowledged", seconds(60), || {
                Ok((publisher.count() >= from + 100).then_some(()))
            });
            more.unwrap_or_else(|error| panic!("{what} {failover}: {error:#}\n{}", lab.log_tails(30)));
        };
        wait_for_more("before killing the server");
        // NATS acknowledges before it syncs, so the next server must find everything that the killed one has written.
        let server = fs::read_to_string(active.dir().join("nats.pid")).unwrap();
        let server = ProcessId::of(server.trim().parse().unwrap()).expect("it runs");
        assert!(server.signal(Signal::KILL).unwrap());
        wait_for_more("before failover");
        active.kill().unwrap();
        wait_other(&lab, &active);
        active.start().unwrap();
    }
    let from = publisher.count();
    let more = wait_for("messages acknowledged at the end", seconds(60), || {
        Ok((publisher.count() >= from + 100).then_some(()))
    });
    more.unwrap_or_else(|error| panic!("{error:#}\n{}", lab.log_tails(30)));
    let acknowledged = publisher.stop().unwrap();
    messages::verify(&endpoint, acknowledged).unwrap();
    assert_same(&lab);
}

/// A script that stores each number in its own transaction, and prints the number when the commit has returned.
const SQLITE: &str = r"
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=30)
print('mode', database.execute('PRAGMA journal_mode=' + sys.argv[2]).fetchone()[0], flush=True)
database.execute('PRAGMA synchronous=FULL')
database.execute('CREATE TABLE IF NOT EXISTS numbers (number INTEGER PRIMARY KEY, filler TEXT)')
number = database.execute('SELECT coalesce(max(number), 0) FROM numbers').fetchone()[0]
while True:
    number += 1
    database.execute('BEGIN IMMEDIATE')
    database.execute('INSERT INTO numbers VALUES (?, ?)', (number, 'x' * (number % 3000)))
    database.execute('COMMIT')
    print(number, flush=True)
";

const EXAMINE_SQLITE: &str = r"
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], timeout=30)
print(database.execute('PRAGMA integrity_check').fetchone()[0])
print(*database.execute('SELECT count(*), coalesce(max(number), 0) FROM numbers').fetchone())
";

/// A script that commits and prints numbers with LMDB. LMDB uses shared mappings for reads and for its lock file, and
/// in the mode `writemap` also for writes.
const LMDB: &str = r"
import lmdb, sys
database = lmdb.open(sys.argv[1], map_size=1 << 28, writemap=sys.argv[2] == 'writemap')
print('mode', sys.argv[2], flush=True)
number = database.stat()['entries']
while True:
    number += 1
    with database.begin(write=True) as transaction:
        transaction.put(b'%09d' % number, b'x' * (number % 3000))
    print(number, flush=True)
";

const EXAMINE_LMDB: &str = r"
import lmdb, sys
last = 0
with lmdb.open(sys.argv[1], map_size=1 << 28).begin() as transaction:
    for number, (key, value) in enumerate(transaction.cursor(), 1):
        assert (key, value) == (b'%09d' % number, b'x' * (number % 3000)), key
        last = number
print('ok', last, last)
";

/// A child process that commits numbers, and the last number that it has printed. Dropping it kills the process.
struct Inserter {
    child: Child,
    acknowledged: Arc<AtomicU64>,
}

impl Inserter {
    fn start(program: &str, database: PathBuf, mode: &'static str) -> Self {
        let mut child = Command::new("/usr/bin/python3")
            .args(["-c", program])
            .arg(database)
            .arg(mode)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let output = child.stdout.take().unwrap();
        let acknowledged = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&acknowledged);
        std::thread::spawn(move || {
            let mut lines = BufReader::new(output).lines().map_while(Result::ok);
            assert_eq!(lines.next().as_deref(), Some(format!("mode {mode}").as_str()));
            for line in lines {
                count.store(line.parse().expect("a number"), Ordering::SeqCst);
            }
        });
        Self { child, acknowledged }
    }
}

impl Drop for Inserter {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(wait_child(&mut self.child, PATIENCE));
    }
}

#[test]
fn sqlite_loses_no_commit_in_wal_or_rollback_mode() {
    no_commit_is_lost(SQLITE, EXAMINE_SQLITE, ["wal", "delete"]);
}

#[test]
fn lmdb_loses_no_commit_whether_it_writes_by_calls_or_by_mapping() {
    no_commit_is_lost(LMDB, EXAMINE_LMDB, ["write", "writemap"]);
}

fn no_commit_is_lost(store: &str, examine: &'static str, modes: [&'static str; 2]) {
    let lab = lab(LabOptions::default());
    for mode in modes {
        let name = format!("{mode}.db");
        for _ in 0..2 {
            let active = ready(&lab);
            let inserter = Inserter::start(store, active.mnt().join(&name), mode);
            let acknowledged = || match inserter.acknowledged.load(Ordering::SeqCst) {
                0 => None,
                last => Some(last),
            };
            let more = wait_for("the first commit", seconds(60), || Ok(acknowledged())).and_then(|first| {
                wait_for("commits", seconds(60), || {
                    Ok(acknowledged().filter(|last| *last >= first + 50))
                })
            });
            more.unwrap_or_else(|error| panic!("{mode}: {error:#}\n{}", lab.log_tails(20)));
            active.kill().unwrap();
            let next = wait_other(&lab, &active);
            let acknowledged = inserter.acknowledged.load(Ordering::SeqCst);
            drop(inserter);
            let database = next.mnt().join(&name);
            let examined = start(move || {
                run_ok(
                    Command::new("/usr/bin/python3").args(["-c", examine]).arg(database),
                    PATIENCE,
                )
            });
            let said = examined.within(PATIENCE).expect("the database answers").unwrap();
            let words: Vec<&str> = said.split_whitespace().collect();
            let [integrity, count, last] = words[..] else {
                panic!("{mode}: {said}");
            };
            let (count, last): (u64, u64) = (count.parse().unwrap(), last.parse().unwrap());
            assert_eq!((integrity, count), ("ok", last), "{mode}, {acknowledged} acknowledged");
            assert!(
                last >= acknowledged,
                "{mode}: {last} rows of {acknowledged} acknowledged"
            );
            active.start().unwrap();
        }
    }
    assert_same(&lab);
}

/// Runs a script in a directory of the class `default` and in one of the class `logs`. Returns both outputs.
fn in_log_directories(script: &'static str) -> [String; 2] {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let said = ["log", "pbx/log"].map(|directory| {
        let directory = active.mnt().join(directory);
        let ran = start(move || {
            fs::create_dir_all(&directory)?;
            run_ok(Command::new("sh").args(["-euc", script]).arg(&directory), PATIENCE)
        });
        ran.within(PATIENCE).expect("logrotate ends").unwrap()
    });
    assert_same(&lab);
    said
}

/// logrotate renames the log while a program keeps writing to it.
#[test]
fn logrotate_keeps_every_line() {
    let script = r#"
        cd "$0"; umask 022
        (n=0; while [ $n -lt 3000 ]; do n=$((n+1)); echo "line $n" >> moved.log; done) &
        writer=$!
        printf '"%s/moved.log" {\n rotate 1000\n nocreate\n missingok\n size 1\n nodateext\n su root root\n}\n' "$0" > rotate.conf
        while kill -0 $writer 2>/dev/null; do logrotate -s "$0/state" -f rotate.conf; done
        wait $writer; cat moved.log* | sort -u | wc -l; ls moved.log.* | wc -l
    "#;
    for said in in_log_directories(script) {
        let numbers: Vec<u64> = said.split_whitespace().map(|word| word.parse().unwrap()).collect();
        assert_eq!(numbers[0], 3000, "lines are missing: {said}");
        assert!(numbers[1] > 1, "nothing was rotated: {said}");
    }
}

/// logrotate copies and truncates the log while a program keeps it open.
#[test]
fn logrotate_cuts_a_log_that_is_held_open() {
    // The script writes nothing while logrotate runs. On any file system, `copytruncate` loses what is written between
    // the copy and the truncation.
    let script = r#"
        cd "$0"; umask 022; exec 3>> held.log
        printf '"%s/held.log" {\n rotate 1000\n copytruncate\n size 1\n nodateext\n su root root\n}\n' "$0" > rotate.conf
        n=0
        while [ $n -lt 400 ]; do
            n=$((n+1)); echo "line $n" >&3
            [ $((n % 50)) != 7 ] || logrotate -s "$0/state" -f rotate.conf
        done
        seq -f 'line %g' 400 > wanted; cat $(ls -v -r held.log*) | cmp - wanted; ls held.log.* | wc -l
    "#;
    for said in in_log_directories(script) {
        assert_eq!(said.trim(), "8");
    }
}

/// Containers use bind mounts of directories. Such a mount works only until its node stops being active, and then
/// returns errors instead of hanging.
#[test]
fn a_bind_mount_of_a_directory_ends_with_the_role() {
    let lab = lab(LabOptions::default());
    let active = ready(&lab);
    let directory = active.mnt().join("container");
    let script = r#"
        mkdir "$0"; echo before > "$0/file"; mkdir "$1"; mount --bind "$0" "$1"
        cat "$1/file"; echo more >> "$1/file"; cat "$0/file" | wc -l; echo ready
        read go_on
        cat "$1/file" 2>&1; umount "$1"
    "#;
    let bound = active.dir().join("bound");
    let mut child = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-c", script])
        .args([&directory, &bound])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for right in ["before", "2", "ready"] {
        assert_eq!(lines.next().unwrap().unwrap(), right);
    }
    active.kill().unwrap();
    let next = wait_other(&lab, &active);
    drop(child.stdin.take());
    let said = start(move || lines.next().unwrap().unwrap());
    let said = said
        .within(PATIENCE)
        .expect("a bind mount of a role that is over answers");
    assert!(said.contains("not connected") || said.contains("aborted"), "{said}");
    assert!(wait_child(&mut child, PATIENCE).unwrap());
    drop(child.wait());
    assert_eq!(
        crate::common::content(&next.mnt().join("container/file")),
        b"before\nmore\n"
    );
    fs::remove_dir(active.dir().join("bound")).unwrap();
    assert_same(&lab);
}
