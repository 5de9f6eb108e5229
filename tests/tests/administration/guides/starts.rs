//! The PBX's service is enabled, and starts only where and when Holdfast allows it. This site has no binds.

use super::ordinary::wait_ok;
use super::*;

const UNITS: &str = r#"
[[unit]]
name = "pbx"
systemd = "pbx.service"
version_command = ["/bin/cat", "/etc/pbx-version"]
local_data = ["/root/attempts"]
"#;
/// Notes every attempt outside the data, and gives the service a timer that `systemctl enable` would enable too.
const PREPARE: &str = r"cd /etc/systemd/system; echo 1 >/etc/pbx-version; touch /root/attempts
printf 'Also=pbx.timer\n[Service]\nExecStartPre=/bin/sh -c \047echo >>/root/attempts\047\n' >>pbx.service
printf '[Timer]\nOnActiveSec=1d\n[Install]\nWantedBy=timers.target\n' >pbx.timer; systemctl daemon-reload";
const BY_HAND: &str = "systemctl start pbx";
const AUTOMATIC: &str =
    "DPKG_MAINTSCRIPT_NAME=postinst deb-systemd-invoke start pbx.service; systemctl isolate multi-user.target";

#[track_caller]
fn starts_nothing(node: &Machine, command: &str) {
    sh(
        node,
        &format!(": >/root/attempts; {command}; sleep 2; test ! -s /root/attempts"),
    );
}

#[test]
fn an_enabled_service_starts_only_when_holdfast_allows_it() {
    let machines = Machines::boot_empty(ADDRESSES, VIP).unwrap();
    let [n1, n2, n3] = install(&machines);
    for machine in machines.all() {
        sh(machine, PREPARE);
    }
    set_up(&machines, QUICK_SETUP, "");
    start_single_server(n1);
    write(n1, "/root/units.toml", UNITS);
    sh(
        n1,
        &format!("holdfast migrate /var/lib/pbx --units /root/units.toml --vip {VIP}/24 --yes"),
    );
    for machine in machines.all() {
        wait_output(machine, "systemctl is-enabled pbx pbx.timer", "enabled\ndisabled");
        wait_output(machine, "systemctl show --property WantedBy pbx", "multi-user.target");
        starts_nothing(machine, AUTOMATIC);
    }
    wait_ok(n1);
    assert!(!sh(n1, "holdfast events").contains("skipped"));
    starts_nothing(n2, BY_HAND);
    wait_output(n1, "holdfast events", "because the active node is n1");

    orders_and_versions_forbid_starts(n1);

    // Only a start by hand on the node that has made a stop ends it.
    sh(n1, "systemctl stop pbx; sleep 1");
    starts_nothing(n1, AUTOMATIC);
    sh(n1, "holdfast node drain n3; holdfast switchover n2 || true; sync");
    machines.power_cycle("n1").unwrap();
    wait_output(n1, "holdfast status | grep ^n1", "standby");
    sh(n1, "test ! -s /root/attempts");
    starts_nothing(n1, AUTOMATIC);
    starts_nothing(n3, BY_HAND);
    sh(n2, "test ! -s /root/attempts; holdfast node undrain n3");
    starts_nothing(n1, BY_HAND);
    wait_ok(n2);

    sh(n3, "systemctl is-enabled pbx");
    sh(n3, "dpkg --remove holdfast");
    refused(n3, "systemctl is-enabled pbx", "disabled");
}

fn orders_and_versions_forbid_starts(node: &Machine) {
    let any = format!("{AUTOMATIC}; {BY_HAND}; {BY_HAND} --job-mode ignore-dependencies");
    sh(node, "holdfast pbx stop");
    starts_nothing(node, &any);
    sh(node, "holdfast maintenance on; sleep 1");
    starts_nothing(node, AUTOMATIC);
    sh(
        node,
        &format!("{BY_HAND}; systemctl is-active pbx; holdfast pbx start; holdfast maintenance off"),
    );

    // The procedure keeps the PBX down while it waits for this writer, and is then undone.
    sh(
        node,
        "mkdir /srv/busy; systemd-run --unit writer sh -c 'exec sleep 1h 3>/srv/busy/file'",
    );
    let procedure = Terminal::start(node, "holdfast migrate --add /srv/busy --yes", "");
    procedure.wait("Making the final pass");
    starts_nothing(node, BY_HAND);
    procedure.finish(1);
    wait_ok(node);

    starts_nothing(
        node,
        "echo 2 >/etc/pbx-version; DPKG_MAINTSCRIPT_NAME=postinst systemctl restart pbx",
    );
    starts_nothing(node, &format!("echo 0 >/etc/pbx-version; {any}"));
    sh(
        node,
        "echo 1 >/etc/pbx-version; timeout 60 sh -c 'until holdfast pbx accept 1; do sleep 1; done'",
    );
    wait_ok(node);
}
