//! Kills PostgreSQL on the mount repeatedly: the postmaster alone, all its processes, or the whole node. No committed
//! transaction may be lost or partly present, and PostgreSQL's own checking tools must find no error. `HOLDFAST_CYCLES`
//! sets the number of crashes.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::common::watch::TEST_LIMIT;
use crate::common::{PATIENCE, assert_same, lab_for, ready, seconds, wait_other};
use holdfast_tests::clock::{pause, wait_for};
use holdfast_tests::lab::{LabOptions, Node};
use holdfast_tests::process::{ProcessId, run_ok, wait_child};
use holdfast_tests::workload::postgresql::{self, AS_POSTGRES};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

const CYCLES: u64 = 10;
/// The number of clients that commit concurrently. Their commits share syncs, and they all update the same row.
const CLIENTS: usize = 4;
const TOOL: Duration = Duration::from_secs(120);
/// The number of transactions that each client offers to a server. The server is killed long before it has run them
/// all.
const OFFERED: u64 = 200_000;

fn program(name: &str) -> PathBuf {
    postgresql::programs().unwrap().join(name)
}

fn as_postgres(program: &Path) -> Command {
    let [setpriv, options @ ..] = AS_POSTGRES;
    let mut command = Command::new(setpriv);
    command.args(options).arg(program).current_dir("/");
    command
}

/// A PostgreSQL server whose data is on a node's mount and whose socket is outside the mount.
pub(crate) struct Server {
    process: Child,
    sockets: PathBuf,
}

impl Server {
    pub(crate) fn start(node: &Node, sockets: &Path) -> Self {
        Self::of(node, &node.mnt().join("postgresql/data"), sockets)
    }

    fn of(node: &Node, data: &Path, sockets: &Path) -> Self {
        // Remove the lock files of a killed server. Another process may have its pid by now.
        drop(fs::remove_file(data.join("postmaster.pid")));
        drop(fs::remove_file(sockets.join(".s.PGSQL.5432.lock")));
        // A test can change this setting later, which it could not if the setting were on the command line.
        fs::write(data.join("postgresql.auto.conf"), "checkpoint_timeout = 30s\n").unwrap();
        let mut command = node.command("unshare").unwrap();
        let [setpriv, options @ ..] = AS_POSTGRES;
        command.args(["--ipc", "--", setpriv]).args(options);
        command.arg(program("postgres")).arg("-D").arg(data);
        for setting in [
            "listen_addresses=",
            "dynamic_shared_memory_type=sysv",
            "shared_buffers=16MB",
            "max_wal_size=32MB",
            "log_min_messages=fatal",
        ] {
            command.args(["-c", setting]);
        }
        command
            .arg("-c")
            .arg(format!("unix_socket_directories={}", sockets.display()));
        command.current_dir("/").stdout(Stdio::null()).stderr(Stdio::piped());
        let mut server = Self {
            process: command.spawn().unwrap(),
            sockets: sockets.to_owned(),
        };
        // Forward the server's errors through `eprintln!`. They then appear only if this test fails, and do not hide
        // the failure of another test.
        let said = BufReader::new(server.process.stderr.take().unwrap());
        std::thread::spawn(move || said.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}")));
        wait_for("PostgreSQL to recover", PATIENCE * 2, || Ok(server.try_sql("SELECT 1"))).unwrap();
        server
    }

    fn psql(&self) -> Command {
        let mut command = as_postgres(&program("psql"));
        command.args(["-qAtX", "-v", "ON_ERROR_STOP=1", "-d", "postgres", "-h"]);
        command.arg(&self.sockets);
        command
    }

    pub(crate) fn try_sql(&self, statement: &str) -> Option<String> {
        let said = run_ok(self.psql().args(["-c", statement]), TOOL).ok()?;
        Some(said.trim().to_owned())
    }

    pub(crate) fn sql(&self, statement: &str) -> String {
        let said = run_ok(self.psql().args(["-c", statement]), TOOL);
        said.unwrap_or_else(|error| panic!("{statement}: {error:#}"))
            .trim()
            .to_owned()
    }

    fn client(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = as_postgres(&program(name));
        command.arg("-h").arg(&self.sockets).args(arguments);
        command
    }

    fn tool(&self, name: &str, arguments: &[&str]) -> String {
        run_ok(&mut self.client(name, arguments), TOOL).unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Starts pgbench, which runs until this server ends.
    fn benchmark(&self) -> Child {
        let mut command = self.client("pgbench", &["-n", "-c", "2", "-T", "600", "postgres"]);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    }

    /// Stops the server gracefully.
    fn stop(mut self) {
        let stopped = Command::new("kill")
            .args(["-INT", &self.process.id().to_string()])
            .status();
        assert!(stopped.unwrap().success() && wait_child(&mut self.process, seconds(60)).unwrap());
    }

    /// Crashes the server: either as `pg_ctl stop -m immediate` does, or with SIGKILL to the postmaster alone or to all
    /// its processes.
    pub(crate) fn crash(mut self, how: Crash) {
        let server = self.process.id().to_string();
        let listed = Command::new("pgrep").args(["-P", &server]).output().unwrap();
        let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
        let family: Vec<_> = listed
            .lines()
            .filter_map(|pid| ProcessId::of(pid.parse().ok()?))
            .collect();
        match how {
            Crash::Immediate => drop(Command::new("kill").args(["-QUIT", &server]).status()),
            Crash::Server => {}
            Crash::Family => drop(Command::new("pkill").args(["-KILL", "-P", &server]).status()),
        }
        if !matches!(how, Crash::Immediate) {
            self.process.kill().unwrap();
        }
        assert!(wait_child(&mut self.process, PATIENCE).unwrap(), "the server goes");
        // A busy backend notices late that the postmaster is gone, and keeps writing until then. A new server must not
        // start meanwhile. It would normally detect the backend through shared memory, but here each server has its own
        // IPC namespace.
        let gone = wait_for("the server's family to go", PATIENCE, || {
            Ok(family.iter().all(|process| !process.alive()).then_some(()))
        });
        gone.unwrap();
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Crash {
    Immediate,
    Server,
    Family,
}

/// The number of each client's last transaction.
type Numbers = [u64; CLIENTS];

struct Committers(Vec<Committer>);

impl Committers {
    fn start(server: &Server, after: Numbers) -> Self {
        let clients = after.into_iter().enumerate();
        Self(
            clients
                .map(|(client, after)| Committer::start(server, client, after))
                .collect(),
        )
    }

    fn last(&self) -> Numbers {
        std::array::from_fn(|client| self.0[client].last())
    }

    fn end(self) -> Numbers {
        let ended: Vec<u64> = self.0.into_iter().map(Committer::end).collect();
        ended.try_into().expect("one number each")
    }
}

/// A client that commits numbered transactions until the server ends, and tracks the last acknowledged number.
struct Committer {
    process: Child,
    last: Arc<AtomicU64>,
    reader: std::thread::JoinHandle<()>,
}

impl Committer {
    fn start(server: &Server, client: usize, after: u64) -> Self {
        let mut command = server.psql();
        let pipes = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = pipes.spawn().unwrap();
        let (mut statements, answers) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        std::thread::spawn(move || {
            for number in after + 1..after + OFFERED {
                // Each transaction changes three tables, one of them in a separate tablespace, so that a partial one
                // can be detected.
                let transaction = format!(
                    "BEGIN; INSERT INTO one VALUES ({client}, {number}, repeat(md5('{number}'), 20)); \
                     UPDATE counter SET value = value + 1; INSERT INTO other VALUES ({client}, {number}); COMMIT;\n\\echo {number}\n"
                );
                if statements.write_all(transaction.as_bytes()).is_err() {
                    return;
                }
            }
        });
        let last = Arc::new(AtomicU64::new(after));
        let into = Arc::clone(&last);
        let reader = std::thread::spawn(move || {
            for line in BufReader::new(answers).lines().map_while(Result::ok) {
                if let Ok(number) = line.parse() {
                    into.store(number, Ordering::SeqCst);
                }
            }
        });
        Self { process, last, reader }
    }

    fn last(&self) -> u64 {
        self.last.load(Ordering::SeqCst)
    }

    fn end(mut self) -> u64 {
        assert!(
            wait_child(&mut self.process, PATIENCE).unwrap(),
            "psql ends with its server"
        );
        self.reader.join().unwrap();
        self.last.load(Ordering::SeqCst)
    }
}

/// Asserts that every acknowledged transaction is present and that none is partial. Returns each client's last number.
fn verify(server: &Server, acknowledged: Numbers) -> Numbers {
    let halves = server.sql(
        "SELECT count(*) FROM one FULL JOIN other USING (client, number) WHERE one.text IS NULL OR other.here IS NULL",
    );
    let counted = server.sql("SELECT (SELECT value FROM counter) - count(*) FROM one");
    assert_eq!(
        [halves.as_str(), counted.as_str()],
        ["0", "0"],
        "a transaction is half there"
    );
    // Each pgbench transaction adds the same amount to all four tables.
    let sums = server.sql(
        "SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers), \
         (SELECT sum(bbalance) FROM pgbench_branches), (SELECT coalesce(sum(delta), 0) FROM pgbench_history)",
    );
    let sums: Vec<_> = sums.split('|').collect();
    assert!(
        sums.windows(2).all(|pair| pair[0] == pair[1]),
        "pgbench's sums differ: {sums:?}"
    );
    std::array::from_fn(|client| {
        let row = server.sql(&format!(
            "SELECT count(*), coalesce(max(number), 0), coalesce(bool_and(text = repeat(md5(number::text), 20)), true) \
             FROM one WHERE client = {client}"
        ));
        let fields: Vec<_> = row.split('|').collect();
        let [rows, last, sound] = fields[..] else {
            panic!("three columns: {row}")
        };
        assert!(rows == last && sound == "t", "client {client}: {row}");
        let number: u64 = last.parse().unwrap();
        assert!(
            number >= acknowledged[client],
            "client {client}: {} was acknowledged, and {number} is the last",
            acknowledged[client]
        );
        number
    })
}

pub(crate) fn initialise(active: &Node) {
    let directory = active.mnt().join("postgresql");
    fs::create_dir(&directory).unwrap();
    let (user, group) = postgresql::postgres_ids().unwrap();
    std::os::unix::fs::chown(&directory, Some(user), Some(group)).unwrap();
    let mut initdb = as_postgres(&program("initdb"));
    initdb.args([
        "--auth=trust",
        "--locale=C",
        "--encoding=UTF8",
        "--data-checksums",
        "-D",
    ]);
    run_ok(initdb.arg(directory.join("data")), TOOL).unwrap();
}

/// Points the tablespace links to this node's mount. The links are absolute, and in a lab each node has a different
/// mount path. On real servers the path is the same.
fn point_tablespace(node: &Node) {
    let links = node.mnt().join("postgresql/data/pg_tblspc");
    for link in fs::read_dir(links).unwrap().map(|entry| entry.unwrap().path()) {
        fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink(node.mnt().join("postgresql/space"), link).unwrap();
    }
}

#[test]
fn postgresql_loses_no_commit_and_tears_none_however_often_it_is_killed() {
    let cycles = std::env::var("HOLDFAST_CYCLES").map_or(CYCLES, |count| count.parse().expect("a number"));
    let seed: u64 =
        std::env::var("HOLDFAST_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("seed {seed}, {cycles} cycles");
    let mut random = StdRng::seed_from_u64(seed);
    let sockets = TempDir::new_in("/var/tmp").unwrap();
    fs::set_permissions(sockets.path(), Permissions::from_mode(0o777)).unwrap();
    // A cycle takes one or two seconds, or ten if it kills the node.
    let lab = lab_for(LabOptions::default(), TEST_LIMIT.max(seconds(30 * cycles)));
    let mut active = ready(&lab);
    initialise(&active);
    let mut server = Server::start(&active, sockets.path());
    let space = active.mnt().join("postgresql/space");
    run_ok(as_postgres(Path::new("mkdir")).arg(&space), TOOL).unwrap();
    server.sql(&format!("CREATE TABLESPACE space LOCATION '{}'", space.display()));
    server.sql("CREATE TABLE one (client int, number bigint, text text, PRIMARY KEY (client, number))");
    server.sql("CREATE TABLE counter (value bigint)");
    server.sql("INSERT INTO counter VALUES (0)");
    server.sql(
        "CREATE TABLE other (client int, number bigint, here bool DEFAULT true, \
         PRIMARY KEY (client, number) USING INDEX TABLESPACE space) TABLESPACE space",
    );
    server.tool("pgbench", &["-q", "-i", "-s", "1", "postgres"]);

    let mut last = Numbers::default();
    for cycle in 0..cycles {
        println!("cycle {cycle}: {} transactions", last.iter().sum::<u64>());
        let committers = Committers::start(&server, last);
        let benchmark = server.benchmark();
        let some = wait_for("commits", PATIENCE, || {
            let all = committers
                .last()
                .into_iter()
                .zip(last)
                .all(|(now, last)| now >= last + 10);
            Ok(all.then_some(()))
        });
        some.unwrap_or_else(|error| panic!("cycle {cycle}: {error:#}\n{}", lab.log_tails(30)));
        // Some crashes happen during a table rewrite, and some during a checkpoint.
        let beside = ["VACUUM FULL one", "VACUUM FULL other", "CHECKPOINT", "SELECT 1"][random.random_range(0..4)];
        let beside = server
            .psql()
            .args(["-c", beside])
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        pause(Duration::from_millis(random.random_range(0..300)));
        if cycle % 5 == 4 {
            active.kill().unwrap();
            let mut server_gone = server;
            drop(wait_child(&mut server_gone.process, PATIENCE));
            let acknowledged = committers.end();
            reap(beside);
            reap(benchmark);
            let former = active;
            active = wait_other(&lab, &former);
            former.start().unwrap();
            point_tablespace(&active);
            server = Server::start(&active, sockets.path());
            last = verify(&server, acknowledged);
            lab.wait_all_up_to_date(PATIENCE).unwrap();
        } else {
            let how = [Crash::Immediate, Crash::Server, Crash::Family][random.random_range(0..3)];
            server.crash(how);
            let acknowledged = committers.end();
            reap(beside);
            reap(benchmark);
            server = Server::start(&active, sockets.path());
            last = verify(&server, acknowledged);
        }
        // Check the indexes as the crashes have left them, because the final `VACUUM FULL` rebuilds them.
        if cycle % 10 == 9 || cycle + 1 == cycles {
            server.tool("pg_amcheck", &["--install-missing", "--heapallindexed", "--all"]);
        }
    }
    println!("{} transactions", last.iter().sum::<u64>());

    let transactions = server.sql("SELECT count(*) FROM pgbench_history");
    assert_ne!(transactions, "0", "pgbench did nothing");
    server.sql("VACUUM FULL");
    server.tool("pg_amcheck", &["--install-missing", "--heapallindexed", "--all"]);
    let directory = active.mnt().join("postgresql");
    let [backup, moved] = ["backup", "backup-space"].map(|name| directory.join(name));
    let mapping = format!("{}={}", directory.join("space").display(), moved.display());
    let benchmark = server.benchmark();
    server.tool(
        "pg_basebackup",
        &["-D", backup.to_str().unwrap(), "-c", "fast", "-T", &mapping],
    );
    server.stop();
    reap(benchmark);
    run_ok(as_postgres(&program("pg_verifybackup")).arg(&backup), TOOL).unwrap();
    // The backup was taken under load, and must contain one consistent state.
    let restored = Server::of(&active, &backup, sockets.path());
    verify(&restored, last);
    restored.stop();
    let mut checksums = as_postgres(&program("pg_checksums"));
    let said = run_ok(
        checksums
            .args(["--check", "-D"])
            .arg(active.mnt().join("postgresql/data")),
        TOOL,
    )
    .unwrap();
    assert!(said.contains("Bad checksums:  0"), "{said}");
    assert_same(&lab);
}

fn reap(mut process: Child) {
    drop(wait_child(&mut process, PATIENCE));
}
