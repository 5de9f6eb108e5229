//! Every crash of a service is an event and counts, although systemd restarts the service before any check can see it down.

use super::ordinary::wait_ok;
use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
binds = ["/var/lib/pbx"]
health_command = ["/usr/bin/test", "-e", "/run/pbx/ready"]
health_every_ms = 500
health_grace_ms = 0
start_timeout_ms = 600000
"#;

/// This PBX needs longer than three checks to be ready, and dies in its start while `/var/lib/pbx/broken` exists.
const RESTARTING_PBX: &str = r#"
[Unit]
StartLimitIntervalSec=0
[Service]
Restart=on-failure
RestartSec=0.2
RuntimeDirectory=pbx
ExecStart=/bin/sh -ec 'if [ -e /var/lib/pbx/broken ]; then echo "cannot read pbx.conf" >&2; exit 3; fi; \
    hostname >>/var/lib/pbx/starts; sleep 3; touch /run/pbx/ready; exec sleep infinity'
[Install]
WantedBy=multi-user.target
"#;

const CRASH: &str = "kill -KILL $(systemctl show --value --property MainPID pbx)";

fn starts(node: &Machine) -> usize {
    sh(node, "cat /var/lib/pbx/starts").lines().count()
}

fn wait_crash_events(node: &Machine, count: usize) {
    let event = "unit-restarted  *on n., unit pbx has crashed: pbx.service was ended by signal 9";
    let command = format!("echo \"<$(holdfast events | grep --count '{event}')>\"");
    wait_output(node, &command, &format!("<{count}>"));
}

/// Kills the PBX, and waits until it is ready again after exactly one start.
fn crash_and_recover(node: &Machine) {
    let before = starts(node);
    sh(node, &format!("rm /run/pbx/ready; {CRASH}"));
    wait_output(node, "ls /run/pbx/ready", "ready");
    assert_eq!(starts(node), before + 1);
}

/// The broken PBX visits each node, and the file can be removed only on the one that is active at the moment.
fn repair(machines: &Machines) {
    wait_for("the repair", PATIENCE, || {
        let mut nodes = machines.all().iter();
        Ok(nodes.find_map(|node| node.try_run("rm /var/lib/pbx/broken").ok()))
    })
    .unwrap();
    sh(&machines.all()[0], "holdfast clear; holdfast wait");
}

#[test]
fn crashes_count_whoever_restarts_the_service_and_its_error_is_shown() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, _, n3] = install(&machines);
    for machine in machines.all() {
        write(machine, "/etc/systemd/system/pbx.service", RESTARTING_PBX);
        sh(machine, "systemctl daemon-reload");
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    let migrate = format!("holdfast migrate --units /root/units.toml --vip {VIP}/24 --yes");
    sh(n1, "sleep 1; touch /var/lib/pbx/broken");
    refused(n1, &migrate, "exited with code 3; last output: cannot read pbx.conf");
    repair(&machines);
    // The daemon may have completed the procedure meanwhile.
    sh(n1, "holdfast procedure continue || true");
    let node = active(&machines);
    wait_ok(node);

    // Neither a crash during maintenance nor a restart by hand uses the one restart of the budget.
    sh(node, "holdfast maintenance on");
    crash_and_recover(node);
    wait_crash_events(node, 1);
    sh(node, "holdfast maintenance off; systemctl restart pbx; holdfast wait");
    crash_and_recover(node);
    wait_crash_events(node, 2);
    wait_ok(node);
    assert!(sh(node, "holdfast status").contains("has crashed"));
    sh(node, CRASH);
    let next = machines.wait_active_other_than(node.name()).unwrap();
    wait_crash_events(node, 3);

    // The start timeout is longer than this test waits for anything.
    sh(
        next,
        "holdfast clear; holdfast wait; holdfast pbx stop; touch /var/lib/pbx/broken",
    );
    refused(n3, "holdfast pbx start", "cannot read pbx.conf");
    wait_output(n3, "holdfast status || true", "cannot read pbx.conf");
    repair(&machines);

    let node = active(&machines);
    // With this signal, the agent leaves the PBX running.
    sh(
        node,
        "cd /run/systemd/system; mkdir vip-agent.service.d; printf '[Service]\nKillSignal=SIGUSR2\n' >vip-agent.service.d/test.conf
        systemctl daemon-reload; systemctl stop vip-agent",
    );
    crash_and_recover(node);
}
