//! A unit is its processes, whatever systemd reports about its service.

use super::ordinary::wait_ok;
use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
user = "nobody"
binds = ["/var/lib/pbx"]
stop_timeout_ms = 3000
"#;

/// Like a SysV script, this stop leaves a process, which also ignores SIGTERM.
const CARELESS_PBX: &str = r#"
[Service]
KillMode=process
ExecStart=/bin/sh -c '(trap "" TERM; exec sleep 1001) & exec sleep infinity'
[Install]
WantedBy=multi-user.target
"#;

const START_DAEMON: &str = "setsid --fork setpriv --reuid nobody sleep 1002 </dev/null 2>&1";

/// Returns the arguments of the test's `sleep` processes on this machine.
fn sleepers(machine: &Machine) -> String {
    sh(
        machine,
        "ps -C sleep -o args= | grep --only-matching '100.$' | sort | xargs",
    )
}

#[test]
fn what_a_stop_leaves_and_what_a_shell_starts_ends_with_its_unit() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, _] = install(&machines);
    for machine in machines.all() {
        write(machine, "/etc/systemd/system/pbx.service", CARELESS_PBX);
        sh(machine, "systemctl daemon-reload");
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    sh(n1, "systemd-run --uid nobody sleep 1003");
    sh(n1, &format!("{START_DAEMON} >/var/lib/pbx/log"));
    sh(
        n1,
        &format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    wait_ok(n1);
    assert_eq!(sleepers(n1), "1001 1003");

    sh(n1, &format!("{START_DAEMON} >/dev/null; holdfast pbx restart pbx"));
    assert_eq!(sleepers(n1), "1001 1003");
    sh(n1, &format!("{START_DAEMON} >/dev/null; holdfast switchover n2"));
    assert_eq!([n1, n2].map(sleepers), ["1003", "1001"]);

    sh(n1, &format!("{START_DAEMON} >/dev/null"));
    wait_output(n1, "holdfast status || true", "unit-stray");
    wait_output(n1, "pgrep --full '^sleep 1002' || echo ended", "ended");
    assert_eq!(sleepers(n1), "1003");
}
