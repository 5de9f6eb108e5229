//! PostgreSQL on the mount, run by the resource agent `ocf:heartbeat:pgsql` of the distribution.

use std::fs;
use std::process::Command;

use holdfast_tests::clock::wait_for;
use holdfast_tests::lab::{Lab, LabOptions, Node, cluster_status};
use holdfast_tests::process::{ProcessId, run_ok};
use holdfast_tests::workload::postgresql::{AS_POSTGRES, programs};
use rustix::process::Signal;

use crate::common::{PATIENCE, lab, packages, ready, seconds, wait_other, wait_problem};

fn unit() -> String {
    let bin = programs().unwrap();
    let bin = bin.display();
    format!(
        r#"
[[unit]]
name = "database"
ocf = "heartbeat:pgsql"
restarts = 1
[unit.parameters]
pgctl = "{bin}/pg_ctl"
psql = "{bin}/psql"
pgdata = "{{mnt}}/data"
pghost = "0.0.0.0"
pgport = 5433
"#
    )
}

/// Creates the database and then configures the unit, as an operator would.
fn install(lab: &Lab) {
    let active = ready(lab);
    let data = active.mnt().join("data");
    let mut install = Command::new("install");
    install.args(["--directory", "--owner=postgres", "--mode=700"]);
    run_ok(install.arg(&data), PATIENCE).unwrap();
    let mut initdb = Command::new(AS_POSTGRES[0]);
    initdb.args(&AS_POSTGRES[1..]).arg(programs().unwrap().join("initdb"));
    initdb.args(["--no-sync", "--locale=C"]).arg(&data).current_dir("/");
    run_ok(&mut initdb, seconds(120)).unwrap();
    // The nodes of a lab share /run and /dev/shm, so the server must keep nothing there.
    let settings = "unix_socket_directories = ''\ndynamic_shared_memory_type = mmap\nshared_buffers = 16MB\n";
    fs::write(data.join("postgresql.conf"), settings).unwrap();
    fs::write(data.join("pg_hba.conf"), "host all all all trust\n").unwrap();
    run_ok(Command::new("sync").arg("--file-system").arg(&data), PATIENCE).unwrap();
    lab.wait_all_up_to_date(PATIENCE).unwrap();

    lab.nodes().iter().for_each(|node| node.kill().unwrap());
    for node in lab.nodes() {
        let mut config: toml::Table = fs::read_to_string(node.files().config()).unwrap().parse().unwrap();
        let unit = unit().replace("{mnt}", node.mnt().to_str().unwrap());
        config.extend(unit.parse::<toml::Table>().unwrap());
        fs::write(node.files().config(), config.to_string()).unwrap();
        node.start().unwrap();
    }
}

fn sql(lab: &Lab, statement: &str) -> String {
    let mut psql = lab.client_command(programs().unwrap().join("psql")).unwrap();
    psql.args(["--host", &lab.vip().to_string(), "--port=5433", "--username=postgres"]);
    psql.args(["--no-align", "--tuples-only", "--command", statement]);
    run_ok(&mut psql, PATIENCE).unwrap().trim().to_owned()
}

/// Waits until the unit is healthy with a server other than `former`, and returns that server's process.
fn wait_server(node: &Node, former: Option<ProcessId>) -> ProcessId {
    let server = wait_for("a healthy database", seconds(90), || {
        let pid_file = fs::read_to_string(node.mnt().join("data/postmaster.pid"))?;
        let server = ProcessId::of(pid_file.lines().next().unwrap_or_default().parse()?);
        let view = cluster_status::of_node(node)?;
        let is_healthy = cluster_status::unit_is(&view, node.name(), "healthy");
        Ok(server.filter(|_| is_healthy && server != former && pid_file.contains("ready")))
    });
    server.unwrap()
}

#[test]
fn the_pgsql_agent_runs_postgresql_through_a_restart_and_two_failovers() {
    let root = packages::unpack(&["resource-agents"]).join("usr/lib/ocf");
    let lab = lab(LabOptions::default().env("OCF_ROOT", root.to_str().unwrap()));
    install(&lab);
    let first = ready(&lab);
    let server = wait_server(&first, None);
    sql(&lab, "CREATE TABLE calls (number int); INSERT INTO calls VALUES (1)");

    // A dead server is restarted in place once, and fails over the second time.
    server.signal(Signal::KILL).unwrap();
    let server = wait_server(&first, Some(server));
    wait_problem(&first, "unit-restarted", &["database"]);
    sql(&lab, "INSERT INTO calls VALUES (2)");
    server.signal(Signal::KILL).unwrap();
    let second = wait_other(&lab, &first);
    let server = wait_server(&second, Some(server));
    sql(&lab, "INSERT INTO calls VALUES (3)");

    // A node that learns of its successor kills the server, although the resource agent can no longer read the server's
    // pid file on the mount.
    lab.cut(second.name()).unwrap();
    let third = wait_other(&lab, &second);
    lab.heal().unwrap();
    wait_for("the server to be killed", PATIENCE, || {
        Ok((!server.alive()).then_some(()))
    })
    .unwrap();
    wait_server(&third, Some(server));
    assert_eq!(sql(&lab, "SELECT sum(number) FROM calls"), "6");
}
